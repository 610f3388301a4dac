use std::collections::BTreeSet;
use std::sync::Arc;

use tidings_identity::NodeRun;
use tokio::task::yield_now;

use crate::event::{Event, EventSink};
use crate::links::Links;
use crate::members::{Difference, Members};
use crate::view::difference::{changed_nodes, member_events};
use crate::view::node_view::NodeView;
use crate::view::{NodeSummary, Nodes};

/// Tells the event sink what has changed among the peers that get messages: those that are live or
/// [held](Links), and new ones whose members have arrived before their gossip.
pub(crate) struct SinkFeed {
    sink: EventSink,
    /// The peers as the sink knows them.
    known: Nodes,
    /// The known peers that are down.
    held: BTreeSet<NodeRun>,
}

impl SinkFeed {
    pub(crate) fn new(sink: EventSink) -> Self {
        Self {
            sink,
            known: Nodes::new(),
            held: BTreeSet::new(),
        }
    }

    pub(crate) fn known(&self) -> Nodes {
        self.known.clone()
    }

    /// Returns the known peers that are down.
    pub(crate) fn held(&self) -> Nodes {
        let held = self.held.iter().filter_map(|run| self.known.get(&run.node));
        held.map(|peer| (peer.run.node.clone(), Arc::clone(peer)))
            .collect()
    }

    /// Whether the sink knows this incarnation.
    pub(crate) fn has(&self, run: &NodeRun) -> bool {
        self.known
            .get(&run.node)
            .is_some_and(|known| known.run == *run)
    }

    /// Brings the sink up to date with these peers. `gone` says which of the others have left.
    pub(crate) async fn advance(&mut self, next: Nodes, gone: &[NodeSummary]) {
        let before = std::mem::replace(&mut self.known, next.clone());
        let nobody = Members::default();
        for (old, new) in changed_nodes(&before, &next) {
            if let Some((old, new)) = old.zip(new).filter(|(old, new)| old.run == new.run) {
                self.tell(&new.run, &old.members, &new.members).await;
                continue;
            }
            if let Some(old) = old {
                self.tell(&old.run, &old.members, &nobody).await;
                let left = new.is_none() && NodeSummary::has_left(gone, &old.run.node);
                let run = old.run.clone();
                (self.sink)(vec![Event::NodeDown { run, left }]);
            }
            if let Some(new) = new {
                let run = new.run.clone();
                (self.sink)(vec![Event::NodeUp { run }]);
                self.tell(&new.run, &nobody, &new.members).await;
            }
        }
    }

    /// Brings the sink up to date with the members of one peer. Returns false, and does nothing, if the
    /// sink does not know that incarnation.
    pub(crate) async fn advance_peer(&mut self, next: &Arc<NodeView>) -> bool {
        let known = self.known.get_mut(&next.run.node);
        let Some(known) = known.filter(|known| known.run == next.run) else {
            return false;
        };
        let before = std::mem::replace(known, Arc::clone(next));
        self.tell(&next.run, &before.members, &next.members).await;
        true
    }

    /// Tells the links which peers are held from now on, and which are `live` again.
    pub(crate) fn set_held(&mut self, held: BTreeSet<NodeRun>, live: &Nodes, links: &dyn Links) {
        let before = std::mem::replace(&mut self.held, held);
        for run in self.held.difference(&before) {
            links.held(run);
        }
        let is_live = |run: &&NodeRun| live.get(&run.node).is_some_and(|live| live.run == **run);
        for run in before.iter().filter(is_live) {
            links.returned(run);
        }
    }

    /// Reports joins before leaves, so that a topic keeps its route while one member replaces another.
    async fn tell(&mut self, run: &NodeRun, old: &Members, new: &Members) {
        let mut leaves = Vec::new();
        let differences = old.differences(new, |_| true);
        let others = differences.filter(|difference| {
            leaves.extend(difference.new.is_none().then_some(*difference));
            difference.new.is_some()
        });
        self.tell_in_parts(run, others).await;
        self.tell_in_parts(run, leaves.into_iter()).await;
    }

    async fn tell_in_parts(
        &mut self,
        run: &NodeRun,
        differences: impl Iterator<Item = Difference<'_>>,
    ) {
        let mut events = Vec::new();
        for difference in differences {
            events.extend(member_events(&run.node, difference));
            if events.len() + 1 >= EVENTS_AT_ONCE_MAX {
                let next = Vec::with_capacity(EVENTS_AT_ONCE_MAX);
                (self.sink)(std::mem::replace(&mut events, next));
                yield_now().await;
            }
        }
        if !events.is_empty() {
            (self.sink)(events);
        }
    }
}

/// The most events that the sink gets before other tasks run: a few hundred microseconds of work.
const EVENTS_AT_ONCE_MAX: usize = 512;
