//! Joins relayed packets that were read one by one. Many network devices deliver no batches, and a
//! relay would then spend most of its time on a system call for each packet.

use std::io::IoSliceMut;

use quinn::udp::RecvMeta;

use crate::wire::relay::RelayHeader;

/// Appends each batch of relayed packets to the one before it, if they are alike. It then has length 0.
pub(super) fn join(buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) {
    let mut batches = metas.iter_mut().zip(buffers);
    let Some((mut meta, mut buffer)) = batches.next() else {
        return;
    };
    for (next_meta, next_buffer) in batches {
        let (packets, len) = (&next_buffer[..next_meta.len], meta.len + next_meta.len);
        let fits = len <= buffer.len().min(BATCH_BYTES_MAX);
        if fits && RelayHeader::read(packets).is_some() && continues(meta, next_meta) {
            buffer[meta.len..len].copy_from_slice(packets);
            (meta.len, next_meta.len) = (len, 0);
        } else {
            (meta, buffer) = (next_meta, next_buffer);
        }
    }
}

/// Short packets stay alone, because a relay that is out of budget still forwards those.
fn continues(first: &RecvMeta, next: &RecvMeta) -> bool {
    let kind = |meta: &RecvMeta| (meta.addr, meta.dst_ip, meta.ecn, meta.stride);
    kind(first) == kind(next)
        && first.stride >= FULL_PACKET_BYTES_MIN
        && first.len.is_multiple_of(first.stride)
}

/// Linux sends less than 64 KiB with one system call.
const BATCH_BYTES_MAX: usize = 65_000;
/// Every path of QUIC carries packets of this size.
const FULL_PACKET_BYTES_MIN: usize = 1_200;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The sender, the first byte of each packet, their size and their total size.
    type Batch = (u16, u8, usize, usize);

    /// Returns the packets with their senders, and the sizes of the batches that they form.
    fn read(batches: &[Batch], is_joined: bool) -> (Vec<(u16, Vec<u8>)>, Vec<usize>) {
        let (mut memory, mut metas) = (Vec::new(), Vec::new());
        for (number, &(port, first, stride, len)) in (0..).zip(batches) {
            let mut bytes = vec![number; 100_000];
            bytes.iter_mut().step_by(stride).for_each(|at| *at = first);
            memory.push(bytes);
            metas.push(RecvMeta {
                addr: ([10, 0, 0, 1], port).into(),
                len,
                stride,
                ..RecvMeta::default()
            });
        }
        let mut buffers: Vec<_> = memory.iter_mut().map(|at| IoSliceMut::new(at)).collect();
        if is_joined {
            join(&mut buffers, &mut metas);
        }
        let packets = metas.iter().zip(&buffers).flat_map(|(meta, buffer)| {
            let packets = buffer[..meta.len].chunks(meta.stride);
            packets.map(|packet| (meta.addr.port(), packet.to_vec()))
        });
        let sizes = metas.iter().map(|meta| meta.len).filter(|len| *len > 0);
        (packets.collect(), sizes.collect())
    }

    #[test]
    fn only_full_relayed_packets_are_joined_up_to_one_system_call() {
        let sizes = |batch, times| read(&vec![batch; times], true).1;
        assert_eq!(sizes((1, 1, 6_000, 6_000), 12), [60_000, 12_000]);
        assert_eq!(sizes((1, 1, 50, 50), 2), [50, 50]);
        assert_eq!(sizes((1, 0x40, 1_400, 1_400), 2), [1_400, 1_400]);
    }

    fn batch() -> impl Strategy<Value = Batch> {
        let first = prop_oneof![Just(1), Just(2), Just(0x40)];
        (1..3u16, first, 1_399..1_401usize, 1..4usize, 0..2usize).prop_map(
            |(port, first, stride, count, cut)| (port, first, stride, count * stride - cut),
        )
    }

    proptest! {
        #[test]
        fn joining_keeps_packets_senders_and_order(batches in prop::collection::vec(batch(), 0..12)) {
            prop_assert_eq!(read(&batches, true).0, read(&batches, false).0);
        }
    }
}
