use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidings::access::Access;

/// Slots for HTTP requests that last long, because they watch or wait. They may use half of the
/// connections, so that connections stay free for other requests. Another quarter is reserved for
/// identities that hold few slots, so that one identity cannot shut out the others. A further long
/// request is refused, as is one beyond [`PER_USER_MAX`] of a user with a signed token.
#[derive(Debug, Clone)]
pub(crate) struct LongRequestSlots {
    connections: usize,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Debug, Default)]
struct Taken {
    total: usize,
    by_identity: HashMap<String, usize>,
}

/// A slot, which is free again when it is dropped.
#[derive(Debug)]
pub(crate) struct LongRequestSlot {
    identity: String,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many requests are watching or waiting: they may use only half of the HTTP connections (http_connections_max), and a user with a signed token only {PER_USER_MAX}"
)]
pub(crate) struct TooManyLongRequests;

const PER_USER_MAX: usize = 32;

impl LongRequestSlots {
    /// Allows long requests on a part of this number of connections.
    pub(crate) fn among(connections: usize) -> Self {
        let taken = Arc::default();
        Self { connections, taken }
    }

    /// Takes a slot for the identity that has this access.
    pub(crate) fn acquire(&self, access: &Access) -> Result<LongRequestSlot, TooManyLongRequests> {
        let identity = access.name().to_owned();
        let mut taken = self.taken.lock();
        let held = taken.by_identity.get(&identity).copied().unwrap_or(0);
        let (half, quarter) = (self.connections / 2, self.connections / 4);
        let is_user_at_limit = access.user().is_some() && held >= PER_USER_MAX;
        if is_user_at_limit || taken.total >= half && held >= half + quarter - taken.total {
            return Err(TooManyLongRequests);
        }
        taken.total += 1;
        taken.by_identity.insert(identity.clone(), held + 1);
        let taken = Arc::clone(&self.taken);
        Ok(LongRequestSlot { identity, taken })
    }
}

impl Drop for LongRequestSlot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.total -= 1;
        match taken.by_identity.get_mut(&self.identity) {
            Some(held @ 2..) => *held -= 1,
            _ => _ = taken.by_identity.remove(&self.identity),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_that_takes_every_slot_does_not_shut_out_others() {
        let slots = LongRequestSlots::among(32);
        let take_all = |name| {
            let access = Access::everything(name);
            std::iter::from_fn(|| slots.acquire(&access).ok()).collect::<Vec<_>>()
        };
        let all = ["a", "b", "c", "d", "e", "f"].map(take_all);
        assert_eq!(all.each_ref().map(Vec::len), [16, 4, 2, 1, 1, 0]);
        drop(all);
        assert!(slots.taken.lock().by_identity.is_empty());
        assert_eq!(take_all("f").len(), 16);
    }
}
