//! Reads the gossip state of other nodes.

use chitchat::{Chitchat, ChitchatId, NodeState};
use tidings_identity::{Incarnation, NodeId, NodeRun, Revocations};

use crate::peers::Peers;
use crate::peers::peer::{ObservedNode, Peer};
use crate::wire::keys::{CERTIFICATE_KEY, CHECKPOINT_KEY, is_of_checkpoint};
use crate::wire::signed_record::{shown_validity, text};

/// Returns the newest incarnation of each other node in the gossip state.
pub(crate) fn observe_nodes(
    chitchat: &Chitchat,
    peers: &Peers,
    revoked: Option<&Revocations>,
) -> Vec<ObservedNode> {
    let local_id = chitchat.self_chitchat_id();
    let mut newest: Vec<(&ChitchatId, &NodeState)> = Vec::new();
    for (id, state) in chitchat
        .node_states()
        .iter()
        .filter(|(id, _)| *id != local_id)
    {
        match newest.last_mut() {
            // States are sorted by name, incarnation and address.
            Some(last) if last.0.node_id == id.node_id => *last = (id, state),
            _ => newest.push((id, state)),
        }
    }
    let observe = |(id, state): (&ChitchatId, &NodeState)| {
        let known = peers.get(&id.node_id);
        let run = node_run(id, known)?;
        let known = known.filter(|peer| peer.run == run);
        let is_revoked = revoked.is_some_and(|revoked| is_revoked(revoked, &run.node, state));
        Some(observe_state(run, state, known, is_revoked))
    };
    newest.into_iter().filter_map(observe).collect()
}

pub(crate) fn chitchat_id(run: &NodeRun) -> ChitchatId {
    ChitchatId::new(run.node.as_str(), run.incarnation.get(), run.addr)
}

/// Converts a chitchat id. Returns `None` if the name is no valid node name: such a node cannot
/// have a certificate, so the view never shows it.
fn node_run(id: &ChitchatId, known: Option<&Peer>) -> Option<NodeRun> {
    let known = known.map(|peer| peer.run.node.clone());
    let node = known.or_else(|| NodeId::parse(&id.node_id).ok())?;
    let incarnation = Incarnation::new(id.generation_id);
    Some(NodeRun::new(node, incarnation, id.gossip_advertise_addr))
}

/// Copies the values of a state that were not read yet. Its buckets are left out unless they are needed.
fn observe_state(
    run: NodeRun,
    state: &NodeState,
    known: Option<&Peer>,
    is_revoked: bool,
) -> ObservedNode {
    let read = known.map_or(0, |peer| peer.version);
    let version = state.max_version();
    let checkpoint = state.get_versioned(CHECKPOINT_KEY);
    let number = checkpoint.map(|value| text(&value.value));
    let buckets_read = known.map_or((number != Some("")).then_some(0), |peer| {
        peer.wants_buckets(number)
    });
    let buckets_read = buckets_read.filter(|read| *read < version);
    let mut observed = ObservedNode {
        run,
        heartbeat: state.heartbeat().into(),
        is_revoked,
        version,
        changes: Vec::new(),
        has_buckets: buckets_read.is_some(),
    };
    if read >= version && buckets_read.is_none() {
        return observed;
    }
    let values = state.key_values_including_deleted();
    let unread = values.filter(|(key, value)| match is_of_checkpoint(key) {
        true => buckets_read.is_some_and(|read| value.version > read),
        false => value.version > read,
    });
    let unread = unread.map(|(key, value)| (key.into(), text(&value.value).into()));
    observed.changes = unread.collect();
    observed
}

fn is_revoked(revoked: &Revocations, node: &NodeId, state: &NodeState) -> bool {
    if revoked.revoked_at(node).is_none() {
        return false;
    }
    let value = state.get(CERTIFICATE_KEY);
    let validity = value.and_then(|value| shown_validity(text(value)));
    validity.is_none_or(|validity| revoked.is_revoked(node, validity.not_before()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_an_invalid_name_is_not_shown() {
        let id = |name: &str| ChitchatId::new(name, 3, ([10, 0, 0, 1], 1).into());
        assert_eq!(node_run(&id("Not A Node"), None), None);
        let run = node_run(&id("n1"), None).unwrap();
        assert_eq!((run.node.as_str(), run.incarnation.get()), ("n1", 3));
    }
}
