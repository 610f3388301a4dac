//! The inputs and outputs of dialling.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_identity::Incarnation;
use tokio::time::Instant;

use crate::mesh::Target;

/// The facts about a target that needs a link, or a better one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Want {
    pub(crate) need: Need,
    pub(crate) addr: SocketAddr,
    /// `None` for a seed, where any node may answer.
    pub(crate) incarnation: Option<Incarnation>,
    /// Whether to dial `addr`. Otherwise only other peers can lead to the target.
    pub(crate) dials_addr: bool,
    pub(crate) is_live: bool,
    /// When the last link was lost, and its path.
    pub(crate) lost: Option<(Instant, Via)>,
    /// Nothing is tried before this time, because of a violation or because the link is moving.
    pub(crate) suspended_until: Option<Instant>,
}

/// What is wrong with a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Missing,
    /// The peer acknowledges nothing.
    Stalled,
    Dormant,
    /// It works, but through a relay or over TCP.
    Detour,
}

impl Need {
    /// Whether the peer has a link that carries its frames, or should. The search tries UDP then, so
    /// the address is dialled only to find a way over TCP.
    pub(crate) fn has_link_in_use(self) -> bool {
        matches!(self, Self::Stalled | Self::Detour)
    }
}

/// The path of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    Udp,
    Tcp,
    /// UDP to another address than the advertised one.
    Nat,
    Relay,
}

/// When the dial of an address includes TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TcpUse {
    Never,
    AfterFailure,
    Always,
    /// Nothing is dialled over UDP.
    Only,
}

/// The paths to a peer that other peers know, as addresses of the socket.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leads {
    pub(crate) direct: Vec<SocketAddr>,
    /// The best relay comes first.
    pub(crate) relayed: Vec<SocketAddr>,
}

/// One try for a link. The caller must report its end.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(super) id: u64,
    pub(crate) target: Target,
    pub(crate) want: Want,
    pub(crate) plan: Plan,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Dial the wanted address. It is a redial after a failure or a lost link.
    Address { over: Over, is_redial: bool },
    /// Dial each of these addresses after its delay, and take the first that answers.
    Race(Vec<(SocketAddr, Duration)>),
    /// Send a packet on the dormant link, and give it this long to wake.
    Ping(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Over {
    Udp,
    /// Balancers send all packets from one port to the same node. So an address that has led to this
    /// node itself would do so again from the usual port.
    UdpFromAnotherPort,
    /// UDP has this head start.
    UdpThenTcp(Duration),
    Tcp,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// There is a link, or the attempt has become needless.
    Done,
    Failed,
    FoundSelf,
    /// Another node has answered than the wanted peer.
    FoundOther,
    /// The peer says that this node's certificate is revoked.
    Revoked,
    /// One of the two nodes refuses the other for this much longer.
    Suspended(Duration),
}
