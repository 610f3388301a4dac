//! The tasks that let gossip take over from [announcements](super). They only
//! save memory and traffic: no message ever waits for them. Also the barrier, as release 0.4 has it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeRun;
use tidings_membership::{Membership, View};
use tidings_transport::{AskError, CHANGES_VERSION, LinkInfo, Transport};
use tokio::time::{Instant, sleep, sleep_until};

use super::announcer::{Announcer, Mark};
use super::early_routes::{EarlyRoutes, Unsettled};
use crate::core::questions::node_questions::{NodeQuestions, ask_until_answered};
use crate::core::questions::{Body, Yes};

/// Asks a node to reply `Yes` once its routes have the asker's gossip state up to this version. After
/// a while it replies `NotYet`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RoutesQuery {
    pub(crate) version: u64,
}

impl Body for RoutesQuery {
    const KIND: u8 = 0;
}

/// Asks a node for a version of its gossip state that includes all its present subscriptions.
#[derive(Serialize, Deserialize)]
pub(crate) struct VersionQuery;

#[derive(Serialize, Deserialize)]
struct VersionReply(u64);

impl Body for VersionQuery {
    const KIND: u8 = 12;
}

impl Body for VersionReply {
    const KIND: u8 = 11;
}

impl VersionQuery {
    /// Returns none if the node stops first.
    pub(crate) fn reply(membership: &Membership) -> impl Future<Output = Option<Bytes>> + use<> {
        let written = membership.written();
        async { Some(VersionReply(written.await?).encode()) }
    }
}

#[derive(Clone)]
pub(crate) struct GossipTakeover {
    pub(crate) announcer: Arc<Announcer>,
    pub(crate) early_routes: Arc<EarlyRoutes>,
    pub(crate) membership: Membership,
    pub(crate) transport: Transport,
    /// The gossip interval, which is the longest time for which a node of release 0.4 gathers changes.
    pub(crate) interval: Duration,
    pub(crate) hold: Duration,
}

impl GossipTakeover {
    pub(crate) async fn run(self) {
        tokio::join!(self.settle_early_routes(), self.collect_confirmations(),);
    }

    /// Ends the early routes that gossip has not replaced within an interval.
    async fn settle_early_routes(&self) {
        let early_routes = &self.early_routes;
        let mut asked = BTreeSet::new();
        let mut open = FuturesUnordered::new();
        let mut due = None;
        loop {
            tokio::select! {
                () = early_routes.added.notified(), if due.is_none() => {}
                Some(run) = open.next() => drop(asked.remove(&run)),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    for routes in early_routes.unsettled() {
                        let run = (routes.handle.node.clone(), routes.handle.incarnation);
                        if asked.insert(run.clone()) {
                            open.push(async move {
                                self.settle(&routes).await;
                                run
                            });
                        }
                    }
                    due = None;
                    continue;
                }
            }
            due.get_or_insert_with(|| Instant::now() + self.interval);
        }
    }

    /// Makes one attempt to end these routes. It fails while their peer is down.
    async fn settle(&self, routes: &Unsettled) {
        let (node, run) = (&routes.handle.node, routes.handle.incarnation);
        let reply = self.transport.ask(node, run, VersionQuery.encode()).await;
        if reply == Err(AskError::NoLink) {
            // A new peer may come back on another link, and would not announce its subscriptions again.
            let newest = self.membership.view().run(node);
            let is_gone =
                routes.handle.peer.is_forgotten() || newest.is_some_and(|(newest, _)| newest > run);
            let hold = if is_gone { Duration::ZERO } else { self.hold };
            return self.early_routes.link_down(node, run, hold);
        }
        let Some(VersionReply(version)) = Body::decode(&reply.unwrap_or_default()) else {
            return;
        };
        let is_shown = |view: &View| view.has(node, run, version);
        let mut views = self.membership.node_views();
        let view = views.wait_for(|view| is_shown(view) || view.run(node) != Some((run, true)));
        if view.await.is_ok_and(|view| is_shown(&view)) {
            self.early_routes.settle(routes);
        }
    }

    /// Finds out which subscriptions the peers have from gossip, so that a session's first message to
    /// a peer does not wait behind thousands of announced subscriptions. Stops the announcer once no
    /// peer needs it.
    async fn collect_confirmations(&self) {
        let announcer = &self.announcer;
        let mut open = NodeQuestions::default();
        loop {
            while !announcer.is_active() {
                open.retain(|_| false);
                announcer.activated.notified().await;
            }
            let view = self.membership.view();
            let runs = view.nodes().into_iter().map(|node| node.run);
            let older: Vec<_> = runs.filter(|run| is_of_release_0_4(&view, run)).collect();
            drop(view);
            open.retain(|run| older.contains(run));
            for run in older {
                if !open.has(&run) && announcer.may_lack_many(&self.transport.peer(&run.node)) {
                    open.add(run.clone(), self.clone().confirm(run));
                }
            }
            let mut pause = std::pin::pin!(sleep(self.interval * CONFIRMATION_INTERVALS));
            loop {
                tokio::select! {
                    Some(_) = open.next() => {}
                    () = &mut pause => break,
                }
            }
            let is_older = |link: &LinkInfo| {
                (1..CHANGES_VERSION).contains(&self.transport.peer(&link.peer).version())
            };
            announcer.deactivate_unless(|| self.transport.links().iter().any(is_older));
        }
    }

    /// Waits until a peer has the present subscriptions, which need not be announced to it afterwards.
    async fn confirm(self, run: NodeRun) {
        let peer = self.transport.peer(&run.node);
        let mark = Mark::new(&peer, self.announcer.newest());
        confirm_checkpoint(&self.membership, &self.transport, &run).await;
        self.announcer.confirm(&peer, mark);
    }
}

/// Whether this incarnation is live, and learns subscriptions only from gossip.
pub(crate) fn is_of_release_0_4(view: &View, run: &NodeRun) -> bool {
    view.run(&run.node) == Some((run.incarnation, true))
        && view.last_change(&run.node, run.incarnation).is_none()
}

/// Asks a node until it confirms that its routes have a checkpoint with the present subscriptions.
pub(crate) async fn confirm_checkpoint(
    membership: &Membership,
    transport: &Transport,
    run: &NodeRun,
) {
    let Some(version) = membership.written().await else {
        return std::future::pending().await;
    };
    let is_yes = |reply: &[u8]| Yes::decode(reply).is_some();
    ask_until_answered(transport, run, &RoutesQuery { version }, is_yes).await;
}

/// Confirmations are this much rarer than a busy node's updates, so that they add little to their cost.
const CONFIRMATION_INTERVALS: u32 = 4;
