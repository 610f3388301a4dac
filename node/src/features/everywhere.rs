//! The subscription barrier: waits until all other nodes have this node's
//! subscriptions in their routes.
//!
//! The node writes its subscriptions to its gossip state, at some version. It asks each live node
//! to answer once the routes there include the state up to this version. The state itself still
//! travels by gossip. A question that is lost with its link is repeated. The view decides which
//! nodes have to confirm: all that are live in it, in their present incarnations.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_identity::NodeRun;
use tidings_membership::View;
use tidings_transport::Transport;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::core::questions::node_questions::{NodeQuestions, ask_until_answered};
use crate::core::questions::{Body, Yes};

/// Some live nodes have not confirmed that their routes have all subscriptions. They may have them
/// already, and get them in any case if they can be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the subscriptions are not confirmed by {}", listed(lacking))]
pub struct NotEverywhere {
    /// The nodes that have confirmed, by name.
    pub reached: Vec<NodeRun>,
    /// The nodes that have not, by name.
    pub lacking: Vec<UnconfirmedNode>,
}

/// A node that has not confirmed the subscriptions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnconfirmedNode {
    /// The node and its incarnation.
    pub run: NodeRun,
    /// The reason, as far as this node knows it.
    pub why: UnconfirmedReason,
}

/// Why a node has not confirmed the subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnconfirmedReason {
    /// This node has not announced the subscriptions yet.
    Untold,
    /// There is no link to that node.
    NoLink,
    /// There is a link, but no answer has arrived in time.
    NoAnswer,
}

impl fmt::Display for UnconfirmedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Untold => "not told yet",
            Self::NoLink => "no link",
            Self::NoAnswer => "no answer in time",
        })
    }
}

/// Returns the names of nodes, with their reasons.
fn listed(lacking: &[UnconfirmedNode]) -> String {
    let nodes = lacking.iter();
    let nodes = nodes.map(|UnconfirmedNode { run, why }| format!("{} ({why})", run.node));
    nodes.collect::<Vec<_>>().join(", ")
}

/// Waits until all live nodes have the written state, but no longer than `limit`.
pub(crate) async fn everywhere(
    written: impl Future<Output = Option<u64>>,
    views: watch::Receiver<Arc<View>>,
    transport: Option<Transport>,
    limit: Duration,
) -> Result<Vec<NodeRun>, NotEverywhere> {
    let Some(transport) = transport else {
        return Ok(Vec::new());
    };
    let mut barrier = Barrier {
        transport,
        views,
        version: None,
        open: NodeQuestions::default(),
        reached: BTreeSet::new(),
    };
    match timeout(limit, barrier.all(written)).await {
        Ok(true) => Ok(barrier.reached.into_iter().collect()),
        _ => Err(barrier.give_up()),
    }
}

/// One wait for all live nodes.
struct Barrier {
    transport: Transport,
    views: watch::Receiver<Arc<View>>,
    /// The first version of this node's gossip state that includes the subscriptions.
    version: Option<u64>,
    open: NodeQuestions<()>,
    reached: BTreeSet<NodeRun>,
}

impl Barrier {
    /// Returns true once all live nodes have confirmed, and false if they no longer can.
    async fn all(&mut self, written: impl Future<Output = Option<u64>>) -> bool {
        self.version = written.await;
        let Some(version) = self.version else {
            return false;
        };
        loop {
            self.follow_view(version);
            tokio::select! {
                answer = self.open.next() => match answer {
                    Some((run, ())) => {
                        self.reached.insert(run);
                    }
                    None => return true,
                },
                changed = self.views.changed() => if changed.is_err() {
                    return false;
                },
            }
        }
    }

    /// Asks the nodes that are new in the view, and forgets those that are gone. A node that comes
    /// back has to confirm again.
    fn follow_view(&mut self, version: u64) {
        let live = self.live();
        self.open.retain(|run| live.contains(run));
        self.reached.retain(|run| live.contains(run));
        for run in live {
            if !self.reached.contains(&run) && !self.open.has(&run) {
                let confirmation = confirm(self.transport.clone(), run.clone(), version);
                self.open.add(run, confirmation);
            }
        }
    }

    fn live(&mut self) -> BTreeSet<NodeRun> {
        let view = self.views.borrow_and_update();
        let nodes = view.nodes().into_iter();
        let live = nodes.filter(|node| node.live && !node.is_self);
        live.map(|node| node.run).collect()
    }

    fn give_up(mut self) -> NotEverywhere {
        let links = self.transport.links();
        let is_linked = |run: &NodeRun| {
            let up = links.iter().filter(|link| link.peer == run.node);
            up.filter_map(|link| link.up.as_ref())
                .any(|up| up.incarnation == run.incarnation)
        };
        let is_told = self.version.is_some();
        let live = self.live();
        let lacking = live.iter().filter(|run| !self.reached.contains(run));
        let lacking = lacking.map(|run| UnconfirmedNode {
            run: run.clone(),
            why: match is_linked(run) {
                _ if !is_told => UnconfirmedReason::Untold,
                false => UnconfirmedReason::NoLink,
                true => UnconfirmedReason::NoAnswer,
            },
        });
        let lacking = lacking.collect();
        let reached = self.reached.into_iter();
        NotEverywhere {
            reached: reached.filter(|run| live.contains(run)).collect(),
            lacking,
        }
    }
}

/// Asks a node to reply `Yes` once its routes have the asker's gossip state up to this version. After
/// a while it replies `NotYet`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RoutesQuery {
    pub(crate) version: u64,
}

impl Body for RoutesQuery {
    const KIND: u8 = 0;
}

/// Asks a node until it confirms that its routes have this node's state up to `version`.
pub(crate) async fn confirm(transport: Transport, run: NodeRun, version: u64) {
    let is_yes = |reply: &[u8]| Yes::decode(reply).is_some();
    ask_until_answered(&transport, &run, &RoutesQuery { version }, is_yes).await;
}
