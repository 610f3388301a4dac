//! The kept messages that were just published on this node, and may still be on their way to peers.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_membership::{Scope, Topic};
use tokio::time::Instant;

/// The last [`WRITES_MAX`] writes. An older one is dropped.
#[derive(Debug, Default)]
pub(super) struct RecentWrites(VecDeque<(Instant, KeptWrite)>);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeptWrite {
    /// Counts the writes of a node from 1.
    pub(crate) number: u64,
    pub(super) scope: Scope,
    pub(super) topic: Topic,
    /// The time by which the messages of a topic replace each other.
    pub(super) set_us: u64,
}

impl RecentWrites {
    pub(super) fn add(&mut self, scope: Scope, topic: Topic, set_us: u64) {
        let number = self.0.front().map_or(1, |(_, last)| last.number + 1);
        self.0.truncate(WRITES_MAX - 1);
        self.0.push_front((
            Instant::now(),
            KeptWrite {
                number,
                scope,
                topic,
                set_us,
            },
        ));
    }

    /// Returns the writes after a number, the newest first, up to so many encoded bytes.
    pub(super) fn after(&self, number: u64, bytes_max: usize) -> Vec<KeptWrite> {
        let mut bytes = 0;
        let writes = self.0.iter().take_while(|(at, write)| {
            bytes += write.scope.as_str().len() + write.topic.as_str().len() + 24;
            write.number > number && bytes <= bytes_max && at.elapsed() < AGE_MAX
        });
        writes.map(|(_, write)| write.clone()).collect()
    }
}

const WRITES_MAX: usize = 256;
const AGE_MAX: Duration = Duration::from_secs(10);
