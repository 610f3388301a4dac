use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The room for the memberships that all peers together have sent: [`BYTES_MAX`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Room(Arc<AtomicUsize>);

/// The bytes that one peer's memberships take of the room, until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    room: Room,
    bytes: usize,
}

impl Room {
    pub(crate) fn reserve_nothing(&self) -> Reservation {
        Reservation {
            room: self.clone(),
            bytes: 0,
        }
    }
}

impl Reservation {
    /// Changes the reserved bytes. Returns false, and changes nothing, if there is no room for more.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let resize = |taken: usize| {
            let taken = taken - self.bytes + bytes;
            (bytes <= self.bytes || taken <= BYTES_MAX).then_some(taken)
        };
        let is_resized = self.room.0.fetch_update(Relaxed, Relaxed, resize).is_ok();
        if is_resized {
            self.bytes = bytes;
        }
        is_resized
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// It holds about 35 nodes that are at their limit.
const BYTES_MAX: usize = 128 << 20;
