//! Limits the memory that the gossip states of other nodes take.
//!
//! Changes beyond a limit are dropped and counted, and the rest of their message is accepted. To reject
//! the whole message would cut this node off from peers that know other nodes.

use crate::states::{State, States};
use crate::wire::gossip_message::{NodeDelta, Value};
use crate::wire::keys::{KeyKind, OTHER_KEYS_MAX};

/// Removes the changes beyond the memory limits from a delta, and returns them.
pub(super) fn drop_excess(delta: &mut Vec<NodeDelta>, states: &States) -> Vec<NodeDelta> {
    let mut all = states.bytes();
    let is_excess = |changes: &mut NodeDelta| {
        let present = states.of_name(&changes.node.node);
        let kept = values_after(changes, present.filter(|_| changes.from > 0));
        let before = present.map_or(0, State::bytes);
        let after: usize = kept.clone().map(Value::bytes).sum();
        let all_max = match after <= SMALL_STATE_BYTES_MAX {
            true => STATES_BYTES_MAX + SMALL_STATES_RESERVE,
            false => STATES_BYTES_MAX,
        };
        let has_room = after <= before || after <= RUN_BYTES_MAX && all - before + after <= all_max;
        let unknown = kept.filter(|value| KeyKind::parse(&value.key) == Some(KeyKind::Other));
        let fits = has_room && unknown.count() <= OTHER_KEYS_MAX;
        if fits {
            all = all - before + after;
        }
        !fits
    };
    delta.extract_if(.., is_excess).collect()
}

/// Returns the values that a state will have after these changes.
fn values_after<'a>(
    changes: &'a NodeDelta,
    state: Option<&'a State>,
) -> impl Iterator<Item = &'a Value> + Clone {
    let mut changed: Vec<_> = changes.values.iter().map(|value| &value.key).collect();
    changed.sort_unstable();
    let present = state.into_iter().flat_map(State::values);
    let unchanged = present.filter(move |value| changed.binary_search(&&value.key).is_err());
    unchanged.chain(&changes.values)
}

/// The most memory for the states of all other nodes. It holds about 25 nodes with full checkpoints.
const STATES_BYTES_MAX: usize = 128 << 20;

/// Further memory for small states, so that the checkpoints of some nodes keep no other node out. A
/// node without a checkpoint and descriptions needs about 2 KiB.
const SMALL_STATES_RESERVE: usize = 32 << 20;
const SMALL_STATE_BYTES_MAX: usize = 16 << 10;

/// The most memory for the state of one incarnation. An honest node needs less, including signatures.
pub(super) const RUN_BYTES_MAX: usize = 6 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::run;
    use crate::wire::keys::bucket_key;

    /// The whole state of an incarnation, of about this size.
    fn state(n: u8, incarnation: u64, kibibytes: usize) -> NodeDelta {
        let value = Value {
            key: bucket_key(0),
            value: "x".repeat((kibibytes << 10) - 200),
            version: 1,
        };
        NodeDelta {
            node: run(n, incarnation),
            from: 0,
            values: vec![value],
            version: 1,
        }
    }

    /// Returns states that leave about 2 MiB free.
    fn nearly_full() -> States {
        let mut states = States::new(run(1, 1));
        (100..121).for_each(|n| states.apply(state(n, 1, 6 << 10)));
        states
    }

    fn refused(mut delta: Vec<NodeDelta>, states: &States) -> Vec<String> {
        let excess = drop_excess(&mut delta, states).into_iter();
        excess
            .map(|changes| changes.node.node.to_string())
            .collect()
    }

    #[test]
    fn states_take_bounded_memory_and_earlier_parts_of_a_message_have_priority() {
        let delta = vec![state(2, 1, 1_500), state(3, 1, 1_500), state(4, 1, 500)];
        assert_eq!(refused(delta, &nearly_full()), ["n3"]);
        let too_large = vec![state(2, 1, 7 << 10)];
        assert_eq!(refused(too_large, &States::new(run(1, 1))), ["n2"]);
    }

    #[test]
    fn large_states_keep_out_neither_a_small_one_nor_their_own_next_incarnation() {
        let delta = vec![
            state(2, 1, 2_048),
            state(3, 1, 20),
            state(4, 1, 16),
            state(100, 2, 6 << 10),
        ];
        assert_eq!(refused(delta, &nearly_full()), ["n3"]);
    }
}
