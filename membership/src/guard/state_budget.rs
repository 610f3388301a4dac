use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chitchat::{ChitchatId, NodeState};

use crate::wire::gossip_message::{DigestEntry, GossipMessage, NodeDelta, Value};
use crate::wire::keys::{KeyKind, OTHER_KEYS_MAX};

/// Limits the memory that the gossip state of other nodes takes.
///
/// The digest has at most 65,000 bytes. The state of an incarnation takes at most 6 MiB, that of a
/// node 24 MiB, and all together 128 MiB. Content beyond the limits is dropped and counted, and the
/// rest of the message is accepted. To reject the whole message would cut this node off from peers
/// that know other nodes.
#[derive(Debug, Default)]
pub(crate) struct StateBudget {
    measured: BTreeMap<ChitchatId, MeasuredState>,
}

/// The size of an incarnation's state at a version.
#[derive(Debug, Clone, Copy, Default)]
struct MeasuredState {
    version: u64,
    bytes: usize,
}

impl StateBudget {
    /// Drops the parts of a message beyond the memory limits, and returns how many there were. Also
    /// drops changes of unknown nodes, because chitchat ignores them. Adds each state without room to `refused`.
    pub(crate) fn filter(
        &mut self,
        message: &mut GossipMessage,
        local_id: &ChitchatId,
        states: &BTreeMap<ChitchatId, NodeState>,
        refused: &mut BTreeSet<ChitchatId>,
    ) -> u64 {
        let before = message.digest.len();
        drop_unknown_nodes(&mut message.digest, states);
        let mut dropped = before - message.digest.len();
        if message.delta.is_empty() {
            return dropped as u64;
        }
        let mut bytes = self.bytes(local_id, states);
        let digest = &message.digest;
        message.delta.retain(|changes| {
            let state = states.get(&changes.node);
            let named = || digest.binary_search_by_key(&&changes.node, |entry| &entry.node);
            if state.is_none() && named().is_err() {
                return false;
            }
            let more = added_bytes(changes, state);
            let fits = |bytes: usize, most| bytes.saturating_add_signed(more) <= most;
            let is_small = more <= 0
                || fits(self.of_run(&changes.node), RUN_BYTES_MAX)
                    && fits(self.of_node(&changes.node), NODE_BYTES_MAX)
                    && fits(bytes, STATES_BYTES_MAX);
            let is_accepted = is_small && !has_too_many_keys(changes, state);
            if is_accepted {
                bytes = bytes.saturating_add_signed(more);
            } else {
                dropped += 1;
                refused.insert(changes.node.clone());
            }
            is_accepted
        });
        dropped as u64
    }

    /// The size of an incarnation's state when it was last measured.
    fn of_run(&self, run: &ChitchatId) -> usize {
        self.measured.get(run).map_or(0, |measured| measured.bytes)
    }

    /// The size of all incarnations of a node when they were last measured.
    fn of_node(&self, node: &ChitchatId) -> usize {
        let first = ChitchatId::new(node.node_id.clone(), 0, ([0; 4], 0).into());
        let from_first = self.measured.range(first..);
        let of_name = from_first.take_while(|(measured, _)| measured.node_id == node.node_id);
        of_name.map(|(_, measured)| measured.bytes).sum()
    }

    /// Measures the states that have changed, and returns the size of all other nodes' states.
    fn bytes(&mut self, local_id: &ChitchatId, states: &BTreeMap<ChitchatId, NodeState>) -> usize {
        let others = || states.iter().filter(|(node, _)| *node != local_id);
        // Both maps have the same order. Comparing the addresses of their names saves a cache miss for each.
        let is_same = |(known, (node, _)): (&ChitchatId, (&ChitchatId, _))| {
            Arc::ptr_eq(&known.node_id, &node.node_id) && known.generation_id == node.generation_id
        };
        if self.measured.len() != others().count()
            || !self.measured.keys().zip(others()).all(is_same)
        {
            let mut known = std::mem::take(&mut self.measured);
            let keep = |(node, _): (&ChitchatId, _)| {
                (node.clone(), known.remove(node).unwrap_or_default())
            };
            self.measured = others().map(keep).collect();
        }
        for (measured, (_, state)) in self.measured.values_mut().zip(others()) {
            // The version changes with every change of a state. A state that
            // was reset has a lower one.
            if measured.version != state.max_version() {
                let values = state.key_values_including_deleted();
                let sizes = values.map(|(key, value)| value_bytes(key, &value.value));
                measured.bytes = sizes.sum();
                measured.version = state.max_version();
            }
        }
        self.measured.values().map(|measured| measured.bytes).sum()
    }
}

/// Drops entries of unknown nodes that would make this node's own digest too long.
fn drop_unknown_nodes(digest: &mut Vec<DigestEntry>, states: &BTreeMap<ChitchatId, NodeState>) {
    if digest.is_empty() {
        return;
    }
    let mut bytes: usize = states.keys().map(DigestEntry::bytes).sum();
    digest.retain(|entry| {
        if states.contains_key(&entry.node) {
            return true;
        }
        let after = bytes + DigestEntry::bytes(&entry.node);
        let fits = after <= DIGEST_BYTES_MAX;
        if fits {
            bytes = after;
        }
        fits
    });
}

/// Whether a node would have too many unknown keys.
fn has_too_many_keys(changes: &NodeDelta, state: Option<&NodeState>) -> bool {
    let is_other = |key: &str| KeyKind::parse(key) == Some(KeyKind::Other);
    let has = |key: &str| state.is_some_and(|state| state.get_versioned(key).is_some());
    let is_new = |value: &&Value| is_other(&value.key) && !has(&value.key);
    let new = changes.values.iter().filter(is_new).count();
    let known = state
        .into_iter()
        .flat_map(NodeState::key_values_including_deleted);
    new > 0 && known.filter(|(key, _)| is_other(key)).count() + new > OTHER_KEYS_MAX
}

/// The bytes that these changes would add.
fn added_bytes(changes: &NodeDelta, state: Option<&NodeState>) -> isize {
    let added = changes.values.iter().map(|value| {
        let old = state.and_then(|state| state.get_versioned(&value.key));
        let old = old.map_or(0, |old| value_bytes(&value.key, &old.value));
        value_bytes(&value.key, &value.value) as isize - old as isize
    });
    added.sum()
}

/// The approximate size of a value in memory.
pub(crate) fn value_bytes(key: &str, value: &str) -> usize {
    VALUE_BYTES + key.len() + value.len()
}

/// The memory that a value takes besides its key and text.
const VALUE_BYTES: usize = 128;

/// The longest digest of a node, in bytes. It lists all known incarnations and is part of each Syn
/// and SynAck. chitchat assumes that other content fits beside it.
pub(crate) const DIGEST_BYTES_MAX: usize = 65_000;

/// The most memory for the states of all other nodes. It holds about 25 nodes with full states.
const STATES_BYTES_MAX: usize = 128 << 20;

/// The most memory for the state of one incarnation. An honest node
/// needs less, including signatures.
pub(crate) const RUN_BYTES_MAX: usize = 6 << 20;

/// The most memory for all incarnations of one node. Old ones do not
/// grow and are forgotten in time.
const NODE_BYTES_MAX: usize = 24 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BUCKET_BYTES_MAX;
    use crate::gossip::test_node::node;
    use crate::wire::keys::bucket_key;

    fn full(index: usize, version: u64) -> Value {
        Value {
            key: bucket_key(index),
            value: "x".repeat(BUCKET_BYTES_MAX),
            version,
        }
    }

    /// A delta that fills this many buckets of each node.
    fn message(of: &[(u8, usize)]) -> GossipMessage {
        let changes = |&(n, buckets): &(u8, usize)| NodeDelta {
            node: node(n, 1),
            from: 0,
            values: (0..buckets).map(|b| full(b, (b + 1) as u64)).collect(),
            version: buckets as u64,
        };
        GossipMessage::ack(of.iter().map(changes).collect())
    }

    #[test]
    fn state_of_peers_takes_bounded_memory() {
        let (mut budget, local_id) = (StateBudget::default(), node(1, 1));
        let fitting = STATES_BYTES_MAX / value_bytes(&bucket_key(100), &full(0, 0).value);
        // Leaves room for ten buckets. Node 100 has none yet.
        let each = RUN_BYTES_MAX / value_bytes(&bucket_key(100), &full(0, 0).value) - 10;
        let mut buckets = vec![each; (fitting - 10) / each];
        buckets.push((fitting - 10) % each);
        let mut states: BTreeMap<_, _> = (2..)
            .zip(buckets)
            .map(|(n, buckets)| {
                let mut state = NodeState::for_test();
                for bucket in 0..buckets {
                    state.set(bucket_key(bucket), full(0, 0).value);
                }
                (node(n, 1), state)
            })
            .collect();
        states.insert(node(100, 1), NodeState::for_test());
        let mut fits = |of: &[(u8, usize)]| {
            let mut message = message(of);
            let dropped = budget.filter(&mut message, &local_id, &states, &mut BTreeSet::new());
            let fits = message
                .delta
                .iter()
                .map(|changes| changes.values.len())
                .collect::<Vec<_>>();
            (fits, dropped)
        };
        assert_eq!(fits(&[(100, 10)]), (vec![10], 0));
        assert_eq!(fits(&[(100, 14)]), (vec![], 1));
        // Earlier parts of a message have priority.
        assert_eq!(
            fits(&[(100, 8), (101, 1), (2, 1), (3, 8)]),
            (vec![8, 1, 8], 0)
        );
        let state = &states[&node(2, 1)];
        let mut more = message(&[(100, 8), (2, 0), (3, 1)]);
        more.delta[1].values = (1_000..1_006)
            .map(|b| full(b, state.max_version() + 1))
            .collect();
        assert_eq!(
            budget.filter(&mut more, &local_id, &states, &mut BTreeSet::new()),
            1
        );
        assert_eq!(more.delta.len(), 2);
    }

    #[test]
    fn many_runs_of_a_node_get_no_more_memory_than_a_few() {
        let (mut budget, local_id) = (StateBudget::default(), node(1, 1));
        let most = RUN_BYTES_MAX / value_bytes(&bucket_key(100), &full(0, 0).value);
        let mut states = BTreeMap::new();
        let mut fits = |incarnation, buckets| {
            let run = node(2, incarnation);
            let changes = NodeDelta {
                node: run.clone(),
                from: 0,
                values: (0..buckets).map(|b| full(b, (b + 1) as u64)).collect(),
                version: buckets as u64,
            };
            states.insert(run.clone(), NodeState::for_test());
            let dropped = budget.filter(
                &mut GossipMessage::ack(vec![changes]),
                &local_id,
                &states,
                &mut BTreeSet::new(),
            );
            if dropped == 0 {
                let state = states.get_mut(&run).unwrap();
                for bucket in 0..buckets {
                    state.set(bucket_key(bucket), full(0, 0).value);
                }
            }
            dropped == 0
        };
        assert!(!fits(1, most + 1));
        assert!((2..6).all(|incarnation| fits(incarnation, most)));
        assert!(!fits(6, most), "five are more than all may have");
        assert!(fits(7, 1));
    }
}
