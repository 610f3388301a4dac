use std::collections::VecDeque;
use std::io::IoSliceMut;
use std::task::{Context, Waker};

use quinn::udp::RecvMeta;

/// Packets from tunnels and relays that wait for QUIC, up to 4 MiB. A full queue drops further
/// packets, as a UDP socket does, and their senders repeat them.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    batches: VecDeque<(RecvMeta, Vec<u8>)>,
    bytes: usize,
    reader: Option<Waker>,
}

impl Arrivals {
    pub(super) fn push(&mut self, meta: RecvMeta, packets: Vec<u8>) {
        if self.bytes + cost(&packets) > BYTES_MAX {
            return;
        }
        self.bytes += cost(&packets);
        let len = packets.len();
        self.batches.push_back((RecvMeta { len, ..meta }, packets));
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    /// Returns whether packets wait. Otherwise the next one wakes the caller.
    pub(super) fn has_packets(&mut self, cx: &Context<'_>) -> bool {
        let is_known = |reader: &Waker| reader.will_wake(cx.waker());
        if self.batches.is_empty() && !self.reader.as_ref().is_some_and(is_known) {
            self.reader = Some(cx.waker().clone());
        }
        !self.batches.is_empty()
    }

    /// Moves a batch into each buffer. Returns the number of buffers that it has filled.
    pub(super) fn take(&mut self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let count = self.batches.len().min(buffers.len()).min(metas.len());
        let targets = buffers.iter_mut().zip(metas);
        for ((meta, packets), (buffer, target)) in self.batches.drain(..count).zip(targets) {
            self.bytes -= cost(&packets);
            // A UDP socket also truncates what is too long. QUIC cannot decrypt that.
            let len = meta.len.min(buffer.len());
            buffer[..len].copy_from_slice(&packets[..len]);
            *target = RecvMeta { len, ..meta };
        }
        count
    }
}

fn cost(packets: &[u8]) -> usize {
    packets.len() + size_of::<(RecvMeta, Vec<u8>)>()
}

const BYTES_MAX: usize = 4 << 20;
