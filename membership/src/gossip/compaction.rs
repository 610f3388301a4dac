//! Drops the keys that past checkpoints have left in this node's gossip state.
//!
//! An empty bucket still has a key and a signature. Once such keys take more memory than the rest of the
//! state, the node writes the rest again. Peers see from the checksum that these values are the whole state.
//!
//! Release 0.4 never drops a key, and would find such a state incomplete for good. So a node compacts
//! only while it knows no such peer, and restores the dropped keys when one appears.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_identity::SignError;
use tokio::time::Instant;

use crate::bucket::name_table::NameTable;
use crate::record_signer::RecordSigner;
use crate::states::State;
use crate::wire::gossip_message::Value;
use crate::wire::keys::{BUCKET_PREFIX, CHECKPOINT_KEY, NAMES_PREFIX, is_of_checkpoint};
use crate::wire::signed_record::text;

/// The compactions of one incarnation.
#[derive(Debug)]
pub(crate) struct Compaction {
    /// At most one entry for each bucket and each page of names.
    dropped: BTreeSet<String>,
    next_at: Instant,
}

impl Compaction {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            dropped: BTreeSet::new(),
            next_at: now + INTERVAL,
        }
    }

    /// Compacts the state if that is due and worth its cost. Returns whether it has.
    pub(super) async fn run(
        &mut self,
        state: &mut State,
        signer: &RecordSigner,
        now: Instant,
    ) -> Result<bool, SignError> {
        if now < self.next_at {
            return Ok(false);
        }
        self.next_at = now + INTERVAL;
        let is_withdrawn = state.text(CHECKPOINT_KEY) == Some("");
        let is_unused = |value: &Value| match is_withdrawn {
            true => is_of_checkpoint(&value.key),
            false => value.key.starts_with(BUCKET_PREFIX) && text(&value.value).is_empty(),
        };
        let unused = state.values().iter().filter(|value| is_unused(value));
        if 2 * unused.clone().map(Value::bytes).sum::<usize>() <= state.bytes() {
            return Ok(false);
        }
        self.dropped.extend(unused.map(|value| value.key.clone()));
        *state = signer.rewritten(state, |value| !is_unused(value)).await?;
        Ok(true)
    }

    /// Returns the dropped keys that the state still lacks, each with a text without content.
    pub(super) fn restore(&mut self, state: &State) -> Vec<(String, String)> {
        let dropped = std::mem::take(&mut self.dropped).into_iter();
        let missing = dropped.filter(|key| state.get(key).is_none());
        let with_text = |key: String| match key.starts_with(NAMES_PREFIX) {
            true => (key, NameTable::default().page(0)),
            false => (key, String::new()),
        };
        missing.map(with_text).collect()
    }
}

/// A compaction costs each peer a signature check for every remaining value.
const INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::TestNode;
    use crate::wire::keys::{bucket_key, names_key};

    fn keys(state: &State) -> Vec<String> {
        let values = state.values().iter();
        values.map(|value| value.key.clone()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn peer_drops_the_unused_keys_too_and_release_0_4_gets_them_back() {
        let mut node = TestNode::start(1, 1);
        let mut peer = TestNode::start(2, 1);
        node.set(&names_key(0), "AQ");
        (0..50).for_each(|index| node.set(&bucket_key(index), ""));
        node.set(&bucket_key(7), "members");
        node.set(CHECKPOINT_KEY, "1");
        peer.fetch(&mut node);
        let before = node.exchange.states.local.clone();

        let now = Instant::now();
        let mut compaction = Compaction::new(now);
        let state = &mut node.exchange.states.local;
        let compacted = compaction.run(state, &node.record_signer, now + INTERVAL);
        assert!(compacted.await.unwrap());
        assert_eq!(state.values().len(), before.values().len() - 49);
        peer.fetch(&mut node);
        assert_eq!(peer.state_of(&node.run), node.state_of(&node.run));

        for (key, text) in compaction.restore(&node.exchange.states.local) {
            node.set(&key, &text);
        }
        let restored = &node.exchange.states.local;
        assert_eq!(keys(restored), keys(&before));
        assert_eq!(restored.text(&bucket_key(7)), Some("members"));
    }
}
