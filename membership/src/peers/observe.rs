//! Reads the gossip state of other nodes.

use tidings_identity::{NodeId, Revocations};

use crate::engine::state::State;
use crate::exchange::Exchange;
use crate::peers::Peers;
use crate::peers::peer::{ObservedNode, Peer};
use crate::wire::keys::{CERTIFICATE_KEY, CHECKPOINT_KEY, is_of_checkpoint};
use crate::wire::signed_record::{shown_validity, text};

/// Returns what is new in the state of another node, if there is one.
pub(crate) fn observe_node(
    exchange: &Exchange,
    name: &NodeId,
    peers: &Peers,
    revoked: Option<&Revocations>,
) -> Option<ObservedNode> {
    let state = exchange.engine.of_name(name)?;
    let known = peers
        .get(name.as_str())
        .filter(|peer| peer.run == *state.run);
    Some(ObservedNode {
        heartbeat: exchange.guard.heartbeat(state.run),
        is_revoked: revoked.is_some_and(|revoked| is_revoked(revoked, state)),
        ..observe_state(state, known, peers.has_change_streams)
    })
}

/// Copies the values of a state that were not read yet. Its buckets are left out unless they are needed.
fn observe_state(state: State<'_>, known: Option<&Peer>, has_change_streams: bool) -> ObservedNode {
    let read = known.map_or(0, |peer| peer.version);
    let version = state.version();
    // A change stream is fresher than any checkpoint, and its members count towards the limit for peers.
    let awaits_stream = has_change_streams && !known.is_some_and(|peer| peer.lacks_stream);
    let number = state.text(CHECKPOINT_KEY).filter(|_| !awaits_stream);
    let buckets_read = number
        .and_then(|text| text.parse().ok())
        .and_then(|number| known.map_or(Some(0), |peer| peer.wants_buckets(number)));
    let buckets_read = buckets_read.filter(|read| *read < version);
    let mut observed = ObservedNode {
        run: state.run.clone(),
        heartbeat: 0,
        is_revoked: false,
        version,
        rewritten_at: 0,
        bytes: state.bytes(),
        changes: Vec::new(),
        has_buckets: buckets_read.is_some(),
    };
    if read >= version && buckets_read.is_none() {
        return observed;
    }
    // A node writes its certificate only before all other values.
    observed.rewritten_at = state.version_of(CERTIFICATE_KEY).unwrap_or(0);
    let unread = state
        .values()
        .filter(|value| match is_of_checkpoint(value.key) {
            true => buckets_read.is_some_and(|read| value.version > read),
            false => value.version > read,
        });
    let unread = unread.map(|value| (value.key.into(), text(value.value).into()));
    observed.changes = unread.collect();
    observed
}

fn is_revoked(revoked: &Revocations, state: State<'_>) -> bool {
    let node = &state.run.node;
    if revoked.revoked_at(node).is_none() {
        return false;
    }
    let validity = state.text(CERTIFICATE_KEY).and_then(shown_validity);
    validity.is_none_or(|validity| revoked.is_revoked(node, validity.not_before()))
}
