use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_identity::{NodeId, NodeRun};
use tokio::task::yield_now;

use crate::event::EventSink;
use crate::links::Links;
use crate::view::View;
use crate::view::difference::difference;
use crate::view::node_view::NodeView;
use crate::view::watch_filter::WatchFilter;

/// Tells the event sink what has changed among the peers that are live or [held](Links).
pub(crate) struct SinkFeed {
    sink: EventSink,
    /// The peers as the sink knows them.
    known: Arc<BTreeMap<NodeId, Arc<NodeView>>>,
    /// The known peers that are down.
    held: BTreeSet<NodeRun>,
}

impl SinkFeed {
    pub(crate) fn new(sink: EventSink) -> Self {
        Self {
            sink,
            known: Arc::default(),
            held: BTreeSet::new(),
        }
    }

    /// Brings the sink up to date with the next view, and with the peers that are held beside it.
    pub(crate) async fn advance(
        &mut self,
        next: &View,
        held: Vec<Arc<NodeView>>,
        links: Option<&dyn Links>,
    ) {
        let runs = held.iter().map(|peer| peer.run.clone()).collect();
        let held_before = std::mem::replace(&mut self.held, runs);
        let mut known = Arc::clone(&next.remote);
        for peer in held {
            Arc::make_mut(&mut known).insert(peer.run.node.clone(), peer);
        }
        let view_with = |remote| View {
            remote,
            ..next.clone()
        };
        let before = view_with(std::mem::replace(&mut self.known, Arc::clone(&known)));
        let events = difference(&before, &view_with(known), &WatchFilter::Everything);
        let mut events = events.into_iter().peekable();
        while events.peek().is_some() {
            (self.sink)(events.by_ref().take(EVENTS_AT_ONCE_MAX).collect());
            if events.peek().is_some() {
                yield_now().await;
            }
        }
        let Some(links) = links else {
            return;
        };
        for run in self.held.difference(&held_before) {
            links.held(run);
        }
        let is_live = |run: &&NodeRun| {
            next.remote
                .get(&run.node)
                .is_some_and(|live| live.run == **run)
        };
        for run in held_before.iter().filter(is_live) {
            links.returned(run);
        }
    }
}

/// The most events that the sink gets before other tasks run: a few hundred microseconds of work.
const EVENTS_AT_ONCE_MAX: usize = 512;
