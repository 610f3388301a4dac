//! Reads the gossip state of other nodes.

use chitchat::{Chitchat, ChitchatId, NodeState};
use tidings_identity::{Incarnation, NodeId, NodeRun, Revocations};

use crate::peers::Peers;
use crate::peers::peer::{ObservedNode, Peer};
use crate::wire::keys::CERTIFICATE_KEY;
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
        Some(ObservedNode {
            is_revoked,
            run,
            heartbeat: state.heartbeat().into(),
            version: state.max_version(),
            changes: changes(state, known.map_or(0, |peer| peer.version)),
        })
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

/// Returns the keys and values that changed after the known version.
fn changes(state: &NodeState, known: u64) -> Vec<(String, String)> {
    if known >= state.max_version() {
        return Vec::new();
    }
    let values = state.key_values_including_deleted();
    values
        .filter(|(_, value)| value.version > known && !value.is_deleted())
        .map(|(key, value)| (key.into(), text(&value.value).into()))
        .collect()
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
