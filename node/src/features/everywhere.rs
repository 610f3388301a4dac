//! The subscription barrier: waits until all other nodes have this node's
//! subscriptions in their routes.
//!
//! The node asks each live node to answer once the routes there include its last change. The changes
//! themselves travel in their own stream. A question that is lost with its link is repeated. The view decides which
//! nodes have to confirm: all that are live in it, in their present incarnations.

pub(crate) mod barriers;

use std::sync::Arc;
use std::time::Duration;

use derive_more::Display;
use itertools::Itertools;
use tidings_identity::NodeRun;
use tidings_membership::View;
use tidings_transport::Transport;
use tokio::sync::watch;
use tokio::time::timeout;

use self::barriers::{Barriers, Status, live_peers};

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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[non_exhaustive]
pub enum UnconfirmedReason {
    /// This node has not sent the subscriptions yet. It no longer occurs, because they leave at once.
    #[display("not told yet")]
    Untold,
    /// There is no link to that node.
    #[display("no link")]
    NoLink,
    /// There is a link, but no answer has arrived in time.
    #[display("no answer in time")]
    NoAnswer,
}

/// Returns the names of nodes, with their reasons.
fn listed(lacking: &[UnconfirmedNode]) -> String {
    let describe = |node: &UnconfirmedNode| format!("{} ({})", node.run.node, node.why);
    lacking.iter().map(describe).join(", ")
}

/// Waits until all live nodes have the present subscriptions, but no longer than `limit`.
pub(crate) fn everywhere(
    barriers: &Barriers,
    views: watch::Receiver<Arc<View>>,
    transport: Option<Transport>,
    limit: Duration,
) -> impl Future<Output = Result<Vec<NodeRun>, NotEverywhere>> + use<> {
    let (ticket, mut status) = barriers.take_ticket();
    async move {
        let Some(transport) = transport else {
            return Ok(Vec::new());
        };
        let is_over = |status: &Status| status.complete() >= ticket || status.has_stopped;
        if let Ok(Ok(status)) = timeout(limit, status.wait_for(is_over)).await
            && status.complete() >= ticket
        {
            return Ok(status.confirmed.keys().cloned().collect());
        }
        let live = live_peers(&views.borrow());
        let status = status.borrow();
        let has_confirmed = |run: &NodeRun| status.confirmed.get(run) >= Some(&ticket);
        let (reached, lacking): (Vec<_>, Vec<_>) = live.into_iter().partition(has_confirmed);
        let lacking = lacking.into_iter().map(|run| {
            let why = match transport.is_linked(&run) {
                false => UnconfirmedReason::NoLink,
                true => UnconfirmedReason::NoAnswer,
            };
            UnconfirmedNode { run, why }
        });
        let lacking = lacking.collect();
        Err(NotEverywhere { reached, lacking })
    }
}
