//! Follows the cluster for one client, over any gateway.
//!
//! Nothing is queued. The next difference is computed when the client has taken the last one.
//! So a client that does not read costs nothing, and a slow client gets more changes at once.
//! Each client has one difference at a time, and at most 500 of its events as text.

use std::iter::Flatten;
use std::time::Duration;

use tidings::Node;
use tidings::access::Access;
use tidings::view::{Event, Joins, Watch, WatchFilter};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::api::{LiveNode, WatchAnswer};
use crate::callers::long_answers::LongAnswerPool;

/// A watch for one client: first a snapshot, then the changes.
pub(crate) struct WatchFeed {
    long_answers: LongAnswerPool,
    /// `None` while another thread computes the next changes.
    watch: Option<Watch>,
    /// The live nodes and the memberships that the snapshot has not sent yet. `None` after it.
    snapshot: Option<(Vec<LiveNode>, Flatten<Joins>)>,
    /// Changes that are not sent yet.
    events: std::vec::IntoIter<Event>,
    /// The earliest time for the next look at the view.
    look_at: Instant,
    shows_nodes: bool,
}

impl WatchFeed {
    /// Watches this part of the cluster, beginning with a snapshot.
    pub(crate) fn new(node: &Node, watched: WatchFilter, long_answers: LongAnswerPool) -> Self {
        let (view, watch) = node.watch_only(watched.clone());
        let members = Joins::new(&view, watched).flatten();
        Self {
            long_answers,
            snapshot: Some((LiveNode::all(view.nodes()), members)),
            watch: Some(watch),
            events: Vec::new().into_iter(),
            look_at: Instant::now(),
            shows_nodes: true,
        }
    }

    /// Watches this part of the cluster without a snapshot.
    pub(crate) fn changes(node: &Node, watched: WatchFilter, long_answers: LongAnswerPool) -> Self {
        Self {
            snapshot: None,
            ..Self::new(node, watched, long_answers)
        }
    }

    /// Leaves out the nodes and their events if the client is a user with a signed token.
    pub(crate) fn seen_by(mut self, access: &Access) -> Self {
        self.shows_nodes = access.user().is_none();
        self
    }

    /// Returns the next answers to send, or an empty list at `beat_at`,
    /// when a heartbeat is due. Returns `None` when the node has stopped.
    pub(crate) async fn next(&mut self, beat_at: Instant) -> Option<Vec<WatchAnswer>> {
        if let Some((nodes, members)) = self.snapshot.take() {
            let nodes = if self.shows_nodes { nodes } else { Vec::new() };
            return Some(vec![self.snapshot(nodes, members).await?]);
        }
        loop {
            let answers = self.events.by_ref().filter_map(WatchAnswer::of);
            let shown = answers.filter(|answer| self.shows_nodes || is_about_a_member(answer));
            let answers: Vec<_> = shown.take(EVENTS_MAX).collect();
            if !answers.is_empty() {
                return Some(answers);
            }
            match timeout_at(beat_at, self.changed()).await {
                Ok(true) => self.look().await?,
                Ok(false) => return None,
                Err(_) => return Some(Vec::new()),
            }
        }
    }

    /// Builds the next part of the snapshot.
    async fn snapshot(
        &mut self,
        nodes: Vec<LiveNode>,
        mut members: Flatten<Joins>,
    ) -> Option<WatchAnswer> {
        let build = move || {
            let events = members.by_ref().take(MEMBERS_MAX);
            let joined = events.filter_map(|event| match WatchAnswer::of(event) {
                Some(WatchAnswer::Joined(membership)) => Some(membership),
                _ => None,
            });
            let part: Vec<_> = joined.collect();
            let more = part.len() == MEMBERS_MAX;
            let snapshot = WatchAnswer::Snapshot {
                nodes,
                members: part,
                more,
            };
            (snapshot, more.then_some((Vec::new(), members)))
        };
        let (snapshot, rest) = self.long_answers.build_when_free(build).await.ok()?;
        self.snapshot = rest;
        Some(snapshot)
    }

    /// Waits for a newer view. Returns false when the node has stopped.
    async fn changed(&mut self) -> bool {
        // During a burst, this collects many changes into one answer.
        sleep_until(self.look_at).await;
        match &mut self.watch {
            Some(watch) => watch.changed().await,
            None => false,
        }
    }

    /// Computes the changes since the last look.
    async fn look(&mut self) -> Option<()> {
        let mut watch = self.watch.take()?;
        let build = move || {
            let events = watch.try_next();
            (watch, events)
        };
        let (watch, events) = self.long_answers.build_when_free(build).await.ok()?;
        self.watch = Some(watch);
        self.events = events.into_iter();
        self.look_at = Instant::now() + PACE;
        Some(())
    }
}

fn is_about_a_member(answer: &WatchAnswer) -> bool {
    matches!(
        answer,
        WatchAnswer::Joined(_) | WatchAnswer::Updated(_) | WatchAnswer::Left { .. }
    )
}

/// The maximum number of memberships in one part of the snapshot.
const MEMBERS_MAX: usize = 1_000;
/// The maximum number of events in one answer.
const EVENTS_MAX: usize = 500;
/// The minimum time between two looks at the view.
const PACE: Duration = Duration::from_millis(10);
