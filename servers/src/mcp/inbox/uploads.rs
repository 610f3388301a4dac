//! The arguments of long messages, which another node sends in parts for the agent of an inbox.

use std::collections::HashMap;
use std::time::Duration;

use tidings::gateway::BudgetShare;
use tokio::time::Instant;

/// The unfinished uploads to one inbox, by the number of their call. There are at most
/// [`UPLOADS_MAX`], within the node's memory budget. A further one is refused.
#[derive(Debug)]
pub(crate) struct Uploads {
    /// The parts so far, and when the last one came.
    open: HashMap<u64, (Vec<u8>, Instant)>,
    held: BudgetShare,
}

impl Uploads {
    pub(crate) fn new(held: BudgetShare) -> Self {
        let open = HashMap::new();
        Self { open, held }
    }

    /// Adds a part. Returns false, and forgets the upload, if it would have more than `bytes_max`
    /// bytes, or if there is no room.
    pub(crate) fn add(&mut self, call: u64, part: &[u8], bytes_max: usize) -> bool {
        let is_alive =
            |own: &u64, (_, at): &mut (_, Instant)| *own == call || at.elapsed() < PAUSE_MAX;
        self.open.retain(is_alive);
        let mut parts = self
            .open
            .remove(&call)
            .map_or(Vec::new(), |(parts, _)| parts);
        let has_room = parts.len() + part.len() <= bytes_max
            && self.open.len() < UPLOADS_MAX
            && self.held.admits(part.len());
        if has_room {
            parts.extend_from_slice(part);
            self.open.insert(call, (parts, Instant::now()));
        }
        self.count();
        has_room
    }

    /// Returns the parts of this call.
    pub(crate) fn take(&mut self, call: u64) -> Vec<u8> {
        let upload = self.open.remove(&call);
        self.count();
        upload.map_or(Vec::new(), |(parts, _)| parts)
    }

    fn count(&mut self) {
        let bytes = self.open.values().map(|(parts, _)| parts.capacity());
        self.held.set(bytes.sum());
    }
}

const UPLOADS_MAX: usize = 64;
/// After this time without a part, an upload counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(60);
