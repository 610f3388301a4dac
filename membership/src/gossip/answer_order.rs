//! Chooses the states for an answer that cannot hold all that a peer lacks.
//!
//! chitchat would choose the same ones on every node, so a joining node would receive each state from
//! all its peers. Here a node begins with its own state, and has an order of its own for the others.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use chitchat::{Chitchat, ChitchatId, NodeState};

use crate::pipe::GOSSIP_BYTES_MAX;
use crate::wire::blocks::{self, BLOCK_BYTES_MAX, BLOCKS_MAX};
use crate::wire::gossip_message::DigestEntry;

/// Changes a peer's digest so that it asks only for the first states, which fill the answer.
pub(super) fn narrow_request(digest: &mut Vec<DigestEntry>, chitchat: &Chitchat) {
    let local_id = chitchat.self_chitchat_id();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut requested = requested(digest, chitchat);
    requested.sort_by_cached_key(|(state, _)| {
        let node = state.chitchat_id();
        (node != local_id, hasher.hash_one((local_id, node)))
    });
    for (state, _) in &requested[states_that_fill_a_message(&requested)..] {
        let (node, version) = (state.chitchat_id(), state.max_version());
        match position(digest, node) {
            Ok(at) => digest[at].version = version,
            Err(at) => digest.insert(at, DigestEntry::new(node, version)),
        }
    }
}

/// Returns the states that chitchat would send, each with the version that the peer has.
fn requested<'a>(digest: &[DigestEntry], chitchat: &'a Chitchat) -> Vec<(&'a NodeState, u64)> {
    let fading: Vec<_> = chitchat.scheduled_for_deletion_nodes().collect();
    let states = chitchat.node_states().iter().filter_map(|(node, state)| {
        let known = position(digest, node).map_or(0, |at| digest[at].version);
        (known < state.max_version() && !fading.contains(&node)).then_some((state, known))
    });
    states.collect()
}

/// Measures the values as they are compressed, because only a long answer makes the peer ask for more.
fn states_that_fill_a_message(requested: &[(&NodeState, u64)]) -> usize {
    let (mut plain, mut packed) = (Vec::new(), Vec::new());
    let mut blocks = 0;
    // Nothing follows the last state, so its size does not matter.
    for (count, (state, known)) in (1..requested.len()).zip(requested) {
        let values = state.key_values_including_deleted();
        for (_, value) in values.filter(|(_, value)| value.version > *known) {
            plain.extend(value.value.as_bytes());
            while plain.len() >= BLOCK_BYTES_MAX {
                blocks::pack(plain.drain(..BLOCK_BYTES_MAX).as_slice(), &mut packed);
                blocks += 1;
            }
            if packed.len() >= GOSSIP_BYTES_MAX || blocks >= BLOCKS_MAX {
                return count;
            }
        }
    }
    requested.len()
}

fn position(digest: &[DigestEntry], node: &ChitchatId) -> Result<usize, usize> {
    digest.binary_search_by_key(&node, |entry| &entry.node)
}
