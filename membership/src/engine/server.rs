//! Stores states in chitchat, and lets it apply and compute deltas.
//!
//! chitchat answers a Syn with its whole digest and a delta in one message, and panics if the digest
//! alone fills that message. So it never gets a Syn. A peer's digest reaches it as a SynAck, whose answer is
//! a delta without a digest. The [`exchange`](crate::exchange) adds this node's digest, a page at a time.

use std::collections::BTreeMap;
use std::iter::empty;

use chitchat::{
    ChitchatMessage, DeletionStatus, Deserializable, NodeState, Serializable, VersionedValue,
};
use tidings_identity::{NodeId, NodeRun};

use crate::engine::instance::{Alias, Instance, NAME, NOWHERE};
use crate::wire::gossip_message::{NodeDelta, Value};

/// The states of all nodes, by their aliases.
pub(super) struct Server {
    states: Instance,
    /// Plays the peer that asks for a delta, because only an instance of chitchat can make a digest.
    /// Its states have versions, but no values.
    peer: Instance,
}

impl Server {
    /// Starts with only an empty state of this node.
    pub(super) async fn start() -> Self {
        Self {
            states: Instance::start().await,
            peer: Instance::start().await,
        }
    }

    /// Returns the number of states, including the emptied ones.
    pub(super) fn len(&self) -> usize {
        self.states.chitchat().node_states().len()
    }

    pub(super) fn state(&self, alias: Alias) -> &NodeState {
        let state = self.states.chitchat().node_state(&self.states.id(alias));
        state.expect("each alias has a state")
    }

    /// Adds a value to this node's state.
    pub(super) fn write(&mut self, key: &str, value: &str) {
        self.states.chitchat_mut().self_node_state().set(key, value);
    }

    /// Creates a state, or replaces it with values of later versions, which are sorted by version.
    pub(super) fn reset(&mut self, alias: Alias, values: Vec<Value>) {
        let id = self.states.id(alias);
        let version = values.last().map_or(0, |value| value.version);
        let values = values.into_iter().map(|value| {
            let versioned = VersionedValue {
                value: value.value,
                version: value.version,
                status: DeletionStatus::Set,
            };
            (value.key, versioned)
        });
        self.states
            .chitchat_mut()
            .reset_node_state_if_update(&id, values, version, 0);
    }

    /// Drops all values of a state, and sets its version to 0, so that no delta includes it.
    pub(super) fn empty(&mut self, alias: Alias) {
        let id = self.states.id(alias);
        // chitchat accepts the lower version only together with a later garbage collection.
        self.states
            .chitchat_mut()
            .reset_node_state_if_update(&id, empty(), 0, 1);
    }

    /// Moves a state here from another instance. Its versions continue.
    pub(super) fn take_over(&mut self, alias: Alias, from: &mut Self) {
        let id = self.states.id(alias);
        let state = from.state(alias);
        let values = state.key_values_including_deleted();
        let values = values.map(|(key, value)| (key.to_owned(), value.clone()));
        self.states
            .chitchat_mut()
            .reset_node_state_if_update(&id, values, state.max_version(), 0);
        from.empty(alias);
    }

    /// Lets chitchat apply changes that continue a state.
    pub(super) async fn apply(&mut self, alias: Alias, changes: NodeDelta) {
        let name = NodeId::parse(NAME).expect("it is a label");
        let node = NodeRun::new(name, alias.into(), NOWHERE);
        let bytes = NodeDelta { node, ..changes }.write_for_engine();
        let delta = Deserializable::deserialize(&mut &*bytes).expect("it has chitchat's format");
        self.states.deliver(ChitchatMessage::Ack { delta }).await;
    }

    /// Returns chitchat's delta for a peer that wants only the states in `known`, and has each up to the given
    /// version.
    pub(super) async fn delta(
        &mut self,
        known: &BTreeMap<Alias, u64>,
    ) -> impl Iterator<Item = (Alias, NodeDelta)> + use<> {
        // List every state, because chitchat would send all states that the digest omits.
        let peer = self.peer.chitchat_mut();
        for (id, state) in self.states.chitchat().node_states() {
            let version = known.get(&id.generation_id).copied();
            let version = version.unwrap_or(state.max_version());
            let listed = peer.node_state(id).map(NodeState::monotonic_property);
            let (collected, listed) = listed.unwrap_or_default();
            if listed != version {
                // A later garbage collection lets the version fall. It has no effect on the delta,
                // because nothing is ever deleted from a state that is in use.
                peer.reset_node_state_if_update(id, empty(), version, collected + 1);
            }
        }
        let Some(ChitchatMessage::Syn { digest, .. }) = self.peer.syn().await else {
            unreachable!("chitchat begins with a Syn");
        };
        let delta = Default::default();
        let syn_ack = ChitchatMessage::SynAck { digest, delta };
        let Some(ChitchatMessage::Ack { delta }) = self.states.deliver(syn_ack).await else {
            unreachable!("chitchat answers a SynAck with an Ack");
        };
        let delta = NodeDelta::read_from_engine(&delta.serialize_to_vec()).into_iter();
        delta.map(|changes| (changes.node.incarnation.get(), changes))
    }
}
