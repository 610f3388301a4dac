//! The release of a claim by an operator.

use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidings_identity::{NodeId, NodeRun};
use tidings_transport::Transport;
use tokio::time::timeout;

use super::listing::describe;
use super::service::Claims;
use super::ticket::Name;
use super::wire::{ReleaseQuery, ReleaseReply};
use crate::core::questions::Body;
use crate::core::questions::node_questions::ask_until_answered;
use crate::features::everywhere::barriers::live_peers;

/// The result of a forced release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct ForcedRelease {
    /// Whether the claim had a holder, or waited for the TTL of a claimant whose node is down.
    pub released: bool,
    /// The live nodes that have not confirmed the release.
    pub unanswered: Vec<NodeId>,
}

pub(crate) async fn force(
    claims: &Claims,
    transport: Option<&Transport>,
    name: Name,
) -> ForcedRelease {
    let view = claims.membership.view();
    let info = name
        .line()
        .and_then(|line| describe(&view, &name.scope, &line, name.topic.clone()));
    let query = ReleaseQuery {
        fence: info.and_then(|info| info.holder?.fence),
        name,
    };
    let peers = live_peers(&view);
    drop(view);
    let ask = async |run: &NodeRun| {
        let asking = ask_until_answered(transport?, run, &query, |_| true);
        ReleaseReply::decode(&timeout(ANSWER_WAIT, asking).await.ok()?)
    };
    let mut result = ForcedRelease {
        released: claims.force_release(&query).was_blocked,
        unanswered: Vec::new(),
    };
    for (run, reply) in peers.iter().zip(join_all(peers.iter().map(ask)).await) {
        match reply {
            Some(reply) => result.released |= reply.was_blocked,
            None => result.unanswered.push(run.node.clone()),
        }
    }
    result
}

const ANSWER_WAIT: Duration = Duration::from_secs(5);
