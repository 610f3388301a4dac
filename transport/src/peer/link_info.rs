use std::net::SocketAddr;
use std::time::Duration;

use derive_more::Display;
use tidings_identity::{Incarnation, NodeId};

use crate::LinkNumber;

/// The state of one peer: its link, the frames that wait for it, and the frames that were lost.
///
/// The numbers are read one after another, so they may not match exactly. The counts begin anew if a peer has
/// left the cluster for more than a few seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkInfo {
    /// The peer's name.
    pub peer: NodeId,
    /// The link to the peer, or `None` while there is none.
    pub up: Option<LinkUp>,
    /// Whether membership calls the peer down, and frames are held for its return.
    pub is_held: bool,
    /// Set if the peer is live, but has had no working link for five seconds or more.
    pub missing: Option<MissingLink>,
    /// The number of frames that wait to be handed to QUIC, on all lanes.
    pub queued_frames: u64,
    /// The size of those frames in bytes, with their lengths.
    pub queued_bytes: usize,
    /// The number of frames to the peer that this node dropped, for any reason.
    pub dropped_frames: u64,
    /// The number of frames from the peer that were lost on the way.
    pub lost_frames: u64,
    /// The number of frames that the peer dropped instead of sending them here, as it reports. They
    /// are part of its `dropped_frames`.
    pub dropped_frames_there: u64,
    /// The number of frames to the peer that were lost on the way, as it reports:
    /// its `lost_frames`.
    pub lost_frames_there: u64,
    /// How often an unknown number of frames from the peer may have been missing. Each time the peer
    /// died or seemed to, or it took this node for dead.
    pub unknown_gaps: u64,
    /// The frames between the present incarnations of the two nodes.
    pub carried: Carried,
}

/// The lack of a link to a peer that membership calls live. Frames for the peer wait meanwhile.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingLink {
    /// For how long no packet has got to the peer.
    pub duration: Duration,
    /// The likely cause, for people.
    pub cause: String,
}

/// Frames between the present incarnations of two nodes. When no frames are under way, the other
/// node has `received` or `lost` everything that this one has `sent`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Carried {
    /// The number of frames handed to QUIC.
    pub sent: u64,
    /// The number of frames received.
    pub received: u64,
    /// The number of frames from the peer that were lost with links.
    pub lost: u64,
}

/// A link that is up.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkUp {
    /// The number of the link within its pair of nodes, the same at both ends.
    pub number: LinkNumber,
    /// The peer's incarnation, from its Hello.
    pub incarnation: Incarnation,
    /// The address that the peer advertises.
    pub advertised: SocketAddr,
    /// The path of the link's packets.
    pub path: LinkPath,
    /// The address from which the peer's packets come. It may be the address of a relay or a proxy.
    pub remote: SocketAddr,
    /// Whether this node dialled.
    pub dialled: bool,
    /// The estimated round-trip time.
    pub round_trip: Duration,
}

/// The path of a link's packets. Its text form is `direct`, `via n1` or `TCP`.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[non_exhaustive]
pub enum LinkPath {
    /// They go straight to the peer, over UDP.
    #[display("direct")]
    Direct,
    /// This node forwards them, without being able to read them.
    #[display("via {_0}")]
    Relay(NodeId),
    /// They go through a TCP connection to the peer, because UDP got no answer.
    #[display("TCP")]
    Tcp,
}
