//! The tasks that let gossip take over from [announcements](crate::core::announcements). They only
//! save memory and traffic: no message ever waits for them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tidings_membership::{Membership, View};
use tidings_transport::{AskError, Transport};
use tokio::time::{Instant, sleep, sleep_until};

use super::everywhere::rounds::{confirm_subscriptions, live_peers};
use crate::core::announcements::early_routes::Unsettled;
use crate::core::broker::Broker;
use crate::core::questions::Body;
use crate::core::questions::node_questions::NodeQuestions;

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
        let written = membership.written_on_schedule();
        async { Some(VersionReply(written.await?).encode()) }
    }
}

#[derive(Clone)]
pub(crate) struct GossipTakeover {
    pub(crate) broker: Arc<Broker>,
    pub(crate) membership: Membership,
    pub(crate) transport: Transport,
    /// The gossip interval, which is the longest time for which a node gathers changes.
    pub(crate) interval: Duration,
    pub(crate) hold: Duration,
}

impl GossipTakeover {
    pub(crate) async fn run(self) {
        tokio::join!(
            self.settle_early_routes(),
            self.collect_confirmations(),
            self.hurry_for_older_peers(),
        );
    }

    /// Ends the early routes that gossip has not replaced within an interval.
    async fn settle_early_routes(&self) {
        let early_routes = &self.broker.early_routes;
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
            return self.broker.early_routes.link_down(node, run, hold);
        }
        let Some(VersionReply(version)) = Body::decode(&reply.unwrap_or_default()) else {
            return;
        };
        let is_shown = |view: &View| view.has(node, run, version);
        let mut views = self.membership.peer_views();
        let view = views.wait_for(|view| is_shown(view) || view.run(node) != Some((run, true)));
        if view.await.is_ok_and(|view| is_shown(&view)) {
            self.broker.early_routes.settle(routes);
        }
    }

    /// Finds out which subscriptions the peers have from gossip, so that a session's first message to
    /// a peer does not wait behind thousands of announced subscriptions.
    async fn collect_confirmations(&self) {
        let announcer = &self.broker.announcer;
        let mut open = NodeQuestions::default();
        loop {
            let number = announcer.newest();
            let live = live_peers(&self.membership.view());
            open.retain(|run| live.contains(run));
            for run in live {
                if !open.has(&run) && announcer.may_lack_many(&self.transport.peer(&run.node)) {
                    let written = self.membership.written_on_schedule();
                    let (announcer, transport) = (Arc::clone(announcer), self.transport.clone());
                    open.add(run.clone(), async move {
                        if let Some(version) = written.await {
                            confirm_subscriptions(&announcer, transport, run, number, version)
                                .await;
                        }
                    });
                }
            }
            let mut pause = std::pin::pin!(sleep(self.interval * CONFIRMATION_INTERVALS));
            loop {
                tokio::select! {
                    Some(_) = open.next() => {}
                    () = &mut pause => break,
                }
            }
            announcer.wait_for_many().await;
        }
    }

    async fn hurry_for_older_peers(&self) {
        loop {
            self.broker.announcer.needs_gossip.notified().await;
            self.membership.written().await;
        }
    }
}

/// Confirmations are this much rarer than a busy node's updates, so that they add little to their cost.
const CONFIRMATION_INTERVALS: u32 = 4;
