use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::gateway::ClientAddr;
use tidings::monitoring::LinkInfo;
use tidings::view::{Incarnation, NodeSummary};
use tidings::{Node, NodeId};

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Node")]
#[non_exhaustive]
pub struct NodeAnswer {
    /// The node's name.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The address for its peers, or `None` for a node without certificates, which runs alone.
    pub addr: Option<SocketAddr>,
    /// Whether the answering node considers it up.
    pub live: bool,
    /// Whether it is the answering node itself.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// The addresses for its clients, as it announces them.
    pub clients: Vec<ClientAddr>,
    /// Whether it is sending its clients to other nodes, because it will leave.
    pub draining: bool,
    /// The link to it. `None` for the answering node
    /// itself, and for a node that it keeps no link to.
    pub link: Option<LinkAnswer>,
    /// Why the answering node has seeds, but no live peer. `None` if it has peers or
    /// no seeds, and for all other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<String>,
    /// Whether its certificate is revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
}

/// The link between the answering node and one of its peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Link")]
pub struct LinkAnswer {
    /// Whether the link is up. If not, it is being dialled.
    pub up: bool,
    /// Whether the peer is down, and broadcasts are held for its return.
    pub held: bool,
    /// Set if the peer is live, but has had no working link for some seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingLinkAnswer>,
    /// The path of the link, if it is up: `direct`, `TCP`, or `via` and the name of a relay.
    pub path: Option<String>,
    /// The estimated round-trip time in microseconds, if the link is up.
    pub round_trip_us: Option<u64>,
    /// The source address of the peer's packets, if the link is up.
    pub remote: Option<SocketAddr>,
    /// Whether the answering node dialled, if the link is up.
    pub dialled: Option<bool>,
    /// The number of frames that wait to be sent.
    pub queued_frames: u64,
    /// The bytes of those frames.
    pub queued_bytes: usize,
    /// Frames to the peer that the answering node dropped since it started.
    pub dropped_frames: u64,
    /// Frames from the peer that were lost on the way since the answering node started.
    pub lost_frames: u64,
    /// Frames from the peer that the peer itself dropped, as it reports.
    pub dropped_frames_there: u64,
    /// Frames to the peer that were lost on the way, as it reports.
    pub lost_frames_there: u64,
    /// How often an unknown number of frames from the peer may have been lost.
    pub unknown_gaps: u64,
}

/// The lack of a link to a live peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct MissingLinkAnswer {
    /// For how many seconds nothing has got to the peer.
    pub seconds: u64,
    /// The likely cause, for people.
    pub cause: String,
}

/// The answer of a node that is ready for clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadyAnswer {
    /// Always `ready`.
    #[schemars(extend("const" = "ready"))]
    pub status: String,
    /// Whether the node has seeds, but no live peer.
    pub alone: bool,
}

impl ReadyAnswer {
    /// Returns the answer of this node.
    pub fn of(node: &Node) -> Self {
        Self {
            status: "ready".to_owned(),
            alone: node.alone().is_some(),
        }
    }
}

impl NodeAnswer {
    /// Returns all nodes that this node knows.
    pub fn all(node: &Node) -> Vec<Self> {
        let links = node.links().into_iter();
        let mut links: BTreeMap<_, _> = links.map(|link| (link.peer.clone(), link)).collect();
        let answer = |summary: NodeSummary| Self {
            revoked: is_revoked(node, &summary),
            link: links.remove(&summary.run.node).map(Into::into),
            alone: summary.is_self.then(|| node.alone()).flatten(),
            clients: summary.listeners.addrs().to_vec(),
            draining: summary.listeners.is_draining(),
            addr: (!summary.is_self || node.addr().is_some()).then_some(summary.run.addr),
            node: summary.run.node,
            incarnation: summary.run.incarnation,
            live: summary.live,
            is_self: summary.is_self,
        };
        node.nodes().into_iter().map(answer).collect()
    }
}

/// Returns the peers that have neither left nor been revoked, including those that are down.
pub fn remaining_peers(node: &Node) -> Vec<NodeSummary> {
    let mut peers = node.nodes();
    peers.retain(|peer| !peer.is_self && !peer.left && !is_revoked(node, peer));
    peers
}

fn is_revoked(node: &Node, summary: &NodeSummary) -> bool {
    let issued_by = match (summary.is_self, summary.live) {
        (true, _) => node.certificate().map(|validity| validity.not_before()),
        (false, true) => None,
        // Use the start of the node's run. If the cluster admitted a run that began after
        // the revocation, that run must have a new certificate.
        (false, false) => Some(Duration::from_secs(summary.run.incarnation.get() / 1_000)),
    };
    let known = node.revocations().zip(issued_by);
    known.is_some_and(|(known, at)| known.is_revoked(&summary.run.node, at))
}

impl From<LinkInfo> for LinkAnswer {
    fn from(link: LinkInfo) -> Self {
        let up = link.up.as_ref();
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        Self {
            up: up.is_some(),
            held: link.is_held,
            missing: link.missing.map(|missing| MissingLinkAnswer {
                seconds: missing.duration.as_secs(),
                cause: missing.cause,
            }),
            path: up.map(|up| up.path.to_string()),
            round_trip_us: up.map(|up| micros(up.round_trip)),
            remote: up.map(|up| up.remote),
            dialled: up.map(|up| up.dialled),
            queued_frames: link.queued_frames,
            queued_bytes: link.queued_bytes,
            dropped_frames: link.dropped_frames,
            lost_frames: link.lost_frames,
            dropped_frames_there: link.dropped_frames_there,
            lost_frames_there: link.lost_frames_there,
            unknown_gaps: link.unknown_gaps,
        }
    }
}
