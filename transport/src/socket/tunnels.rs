use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidings_identity::NodeId;
use tokio::sync::Notify;

use super::route::Route;

/// The open TCP tunnels, up to 16 for each peer. A further one is refused. Only one of them carries
/// the link, and the others end soon.
#[derive(Debug, Default)]
pub(crate) struct Tunnels(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<u32, Arc<Tunnel>>,
    last_id: u32,
}

/// The sending end of a tunnel.
#[derive(Debug)]
pub(crate) struct Tunnel {
    pub(crate) id: u32,
    peer: NodeId,
    remote: SocketAddr,
    /// Packets that wait for TCP, each behind its length, up to 256 KiB. A full queue drops further
    /// packets, so QUIC slows down to the speed of TCP.
    outgoing: Mutex<Vec<u8>>,
    filled: Notify,
}

impl Tunnels {
    /// Returns `None` if the peer has too many tunnels.
    pub(crate) fn open(&self, peer: NodeId, remote: SocketAddr) -> Option<Arc<Tunnel>> {
        let mut state = self.0.lock();
        let of_peer = state.open.values().filter(|tunnel| tunnel.peer == peer);
        if of_peer.count() >= PER_PEER_MAX {
            return None;
        }
        let mut ids = (1..Route::NUMBERS).map(|step| (state.last_id + step) % Route::NUMBERS);
        let id = ids.find(|id| !state.open.contains_key(id))?;
        let tunnel = Arc::new(Tunnel {
            id,
            peer,
            remote,
            outgoing: Mutex::default(),
            filled: Notify::new(),
        });
        state.last_id = id;
        state.open.insert(id, Arc::clone(&tunnel));
        Some(tunnel)
    }

    pub(crate) fn close(&self, id: u32) {
        self.0.lock().open.remove(&id);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().open.is_empty()
    }

    pub(super) fn remote(&self, id: u32) -> Option<SocketAddr> {
        Some(self.0.lock().open.get(&id)?.remote)
    }

    pub(super) fn send<'a>(&self, id: u32, packets: impl Iterator<Item = &'a [u8]>) {
        let Some(tunnel) = self.0.lock().open.get(&id).cloned() else {
            return;
        };
        let mut outgoing = tunnel.outgoing.lock();
        for packet in packets {
            if let Ok(length) = u16::try_from(packet.len())
                && outgoing.len() + packet.len() <= OUTGOING_BYTES_MAX
            {
                outgoing.extend_from_slice(&length.to_be_bytes());
                outgoing.extend_from_slice(packet);
            }
        }
        tunnel.filled.notify_one();
    }
}

impl Tunnel {
    /// Waits for packets, and returns them as they go into the stream.
    pub(crate) async fn next(&self) -> Vec<u8> {
        self.filled.notified().await;
        std::mem::take(&mut self.outgoing.lock())
    }
}

const PER_PEER_MAX: usize = 16;
const OUTGOING_BYTES_MAX: usize = 256 << 10;
