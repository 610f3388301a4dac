//! Drops what the transport knows of peers that have left, so that short-lived nodes cost no memory.
//!
//! An incarnation that has left never returns, and the next one numbers its links and frames anew. The same
//! holds for a node that was neither kept nor linked. A peer that has merely gone silent may return, so its
//! records stay.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::{Departure, Links, State};

impl State {
    /// Records that the last known incarnation of a peer has left.
    pub(super) fn record_departure(&mut self, peer: &NodeId) {
        let departure = Departure {
            run: self.mesh.last_run(peer),
            at: Instant::now(),
        };
        self.departed.insert(peer.clone(), departure);
    }
}

impl Links {
    pub(crate) fn drop_departed(&self, now: Instant) {
        let state = &mut *self.state.lock();
        state.departed.retain(|name, departure| {
            if state.mesh.last_run(name) != departure.run {
                return false;
            }
            if now < departure.at + KEPT_FOR || !state.mesh.is_idle(name) {
                return true;
            }
            if let Some(peer) = state.peers.get(name) {
                self.busy.remove(peer);
                // A node that returns under this name would get a new record, and frames sent through
                // the old handle would be lost. So the record stays while anybody has that handle.
                if Arc::strong_count(peer) > 1 {
                    peer.has_departed.store(true, SeqCst);
                    return true;
                }
            }
            state.mesh.remove(name);
            state.peers.remove(name);
            state.lost.remove(name);
            state.moving.remove(name);
            self.socket.hops.lock().forget(name);
            self.gossip_inbox.forget(name);
            false
        });
    }
}

/// A node that restarts within this time is dialled on its last path first.
const KEPT_FOR: Duration = Duration::from_secs(5);
