use std::sync::Arc;

use tidings_identity::NodeRun;
use tokio::time::Instant;

use crate::members::Members;
use crate::names::client_listeners::ClientListeners;
use crate::view::topic_records::TopicRecords;

/// One node in a view: its incarnation and its members.
///
/// A clone shares everything with the original until one of them changes.
#[derive(Debug, Clone)]
pub(crate) struct NodeView {
    pub(crate) run: NodeRun,
    /// The version of the gossip state that this shows completely. 0 for this node itself.
    pub(crate) version: u64,
    /// When this version or the last change was first shown. `None` for this node itself.
    pub(crate) shown_since: Option<Instant>,
    /// The number of the last change that the members include.
    pub(crate) last_change: u64,
    pub(crate) members: Members,
    /// The topics that this node describes.
    pub(crate) records: Arc<TopicRecords>,
    /// The client listeners of this node.
    pub(crate) listeners: Arc<ClientListeners>,
    /// The optional features that this node lacks, separated by spaces.
    pub(crate) lacks: Arc<str>,
}

impl NodeView {
    /// Creates a node without members.
    pub(crate) fn new(run: NodeRun) -> Self {
        Self {
            run,
            version: 0,
            shown_since: None,
            last_change: 0,
            members: Members::default(),
            records: Arc::default(),
            listeners: Arc::default(),
            lacks: Arc::default(),
        }
    }

    pub(crate) fn without_members(&self) -> Self {
        Self {
            members: Members::default(),
            last_change: 0,
            ..self.clone()
        }
    }
}

/// Compares by identity, so that a map of nodes finds the changed ones without reading their members.
impl PartialEq for NodeView {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

#[cfg(test)]
impl NodeView {
    /// Creates the first incarnation of a node without members.
    pub(crate) fn named(name: &str) -> Self {
        let addr = ([10, 0, 0, 1], 1).into();
        Self::new(NodeRun::new(name.parse().unwrap(), 1.into(), addr))
    }

    pub(crate) fn join(
        &mut self,
        scope: &crate::Scope,
        pattern: &crate::Pattern,
        entry: crate::members::entry::MemberEntry,
    ) {
        self.members.apply(crate::members::entry::Change {
            topic: crate::members::entry::TopicKey::new(scope, pattern),
            member: entry.member,
            profile: Some(entry.profile),
        });
    }
}
