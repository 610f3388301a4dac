//! The links of a node: which there are, which peers are refused or suspended, and the monitors
//! that close silent links and those whose certificate is no longer valid.
//!
//! [`Links`](links::Links) performs the decisions of the `mesh` module. Nothing here decides what to
//! dial, or reads or writes a stream. A link never outlives its connection: the next connection is another
//! link.

pub(crate) mod busy_peers;
pub(crate) mod connector;
pub(crate) mod failures;
pub(crate) mod links;
pub(crate) mod monitor;
pub(crate) mod namesake;
pub(crate) mod refusal;
pub(crate) mod suspensions;
pub(crate) mod tasks;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use quinn::Connection;
use serde::de::DeserializeOwned;
use tidings_identity::{NodeRun, Validity};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::control::confirmations::Confirmations;
use crate::control::gossip_queue::GossipQueue;
use crate::control::questions::Questions;
use crate::peer::path::PacketCounts;
use crate::socket::Hop;
use crate::wire::control::Hello;
use crate::wire::inquiry::{self, Inquiry};
use crate::wire::relay::Token;
use crate::{LinkNumber, LinkPath, LinkUp, PathState, Peer};

/// A connection that both sides agree on.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: Arc<Peer>,
    /// The name, incarnation and advertised address of the peer.
    pub(crate) run: NodeRun,
    pub(crate) number: LinkNumber,
    /// The period in which the peer's certificate is valid.
    pub(crate) validity: Validity,
    pub(crate) connection: Connection,
    pub(crate) path: LinkPath,
    /// The address from which the packets come: the peer's, its proxy's or its relay's.
    pub(crate) remote: SocketAddr,
    /// Set if the link can carry relayed packets.
    pub(crate) hop: Option<Hop>,
    /// Gossip that waits to be sent.
    pub(crate) gossip: GossipQueue,
    /// The confirmations that wait to be sent.
    pub(crate) confirmations: Confirmations,
    /// The bytes that this node has written on all lanes and the peer has not confirmed.
    pub(crate) unconfirmed_bytes: AtomicUsize,
    /// The questions that the two ends ask each other.
    pub(crate) questions: Arc<Questions>,
    /// The number of the peer's last change that has taken effect here. `None` once no more can come.
    pub(crate) changes_applied: watch::Sender<Option<u64>>,
    /// Tells the writer of this node's changes that the peer waits for them.
    pub(crate) needs_changes: Notify,
    /// The number of lanes that the peer opens.
    pub(crate) lanes: u8,
    /// One bit for each lane that the peer has opened.
    lanes_opened: AtomicU16,
    /// Whether the peer broke the protocol on this link. The node must not read any further
    /// messages from it then.
    pub(crate) is_violated: AtomicBool,
}

impl Link {
    /// Creates a link. `hello` is the peer's, with the number that both sides have agreed on.
    pub(crate) fn new(
        peer: Arc<Peer>,
        hello: &Hello,
        validity: Validity,
        connection: Connection,
        (path, remote): (LinkPath, SocketAddr),
    ) -> Self {
        let is_hop = !matches!(path, LinkPath::Relay(_));
        Self {
            hop: is_hop.then(|| hop(&connection)).flatten(),
            path,
            remote,
            run: NodeRun::new(peer.name().clone(), hello.incarnation, hello.advertised),
            peer,
            number: hello.number,
            validity,
            connection,
            gossip: GossipQueue::default(),
            confirmations: Confirmations::default(),
            unconfirmed_bytes: AtomicUsize::new(0),
            questions: Arc::default(),
            changes_applied: watch::Sender::new(Some(0)),
            needs_changes: Notify::new(),
            lanes: hello.lanes,
            lanes_opened: AtomicU16::new(0),
            is_violated: AtomicBool::new(false),
        }
    }

    pub(crate) fn info(&self) -> LinkUp {
        LinkUp {
            number: self.number,
            incarnation: self.run.incarnation,
            advertised: self.run.addr,
            path: self.path.clone(),
            remote: self.remote,
            dialled: self.connection.side().is_client(),
            round_trip: self.connection.rtt(),
        }
    }

    /// Returns the address from which the peer's packets come, if the link is direct.
    pub(crate) fn seen_at(&self) -> Option<SocketAddr> {
        (self.path == LinkPath::Direct).then_some(self.remote)
    }

    /// Returns whether the link can carry relayed packets, and the peer acknowledges packets.
    pub(crate) fn is_working_hop(&self) -> bool {
        self.hop.is_some() && self.peer.path().state() == PathState::Moving
    }

    /// Returns whether the peer has yet to confirm frames that this link has taken.
    pub(crate) fn has_frames(&self) -> bool {
        self.unconfirmed_bytes.load(Relaxed) > 0
    }

    /// Returns whether the link is only left open in case its peer, which is down, answers again.
    pub(crate) fn is_dormant(&self) -> bool {
        self.peer.path().is_dormant()
    }

    /// Asks the peer's transport. Returns `None` if no valid answer comes in time.
    pub(crate) async fn inquire<T: DeserializeOwned>(
        &self,
        inquiry: &Inquiry,
        patience: Duration,
    ) -> Option<T> {
        let answer = timeout(patience, self.questions.ask(inquiry.encode())).await;
        inquiry::decode(&answer.ok()?.ok()?)
    }

    /// Estimates how many bytes a second the link sends while it has enough to send.
    pub(crate) fn rate(&self) -> u64 {
        let path = self.connection.stats().path;
        (path.cwnd as f64 / path.rtt.as_secs_f64()) as u64
    }

    /// Reads QUIC's counters, and records the round trip in the peer's path.
    pub(crate) fn measure(&self) -> PacketCounts {
        let stats = self.connection.stats();
        let (received, sent) = (stats.frame_rx, stats.frame_tx);
        let path = self.peer.path();
        path.record_round_trips(stats.path.rtt, stats.path.min_rtt);
        // Frames are counted after decryption, so nobody else can forge a sign of life.
        PacketCounts {
            link: self.number,
            received: received.acks + received.stream + received.ping,
            acknowledgements: received.acks,
            sent: sent.stream + sent.ping,
            lost_bytes: stats.path.lost_bytes,
        }
    }

    /// Marks a lane as opened by the peer. Returns false if there is no such lane or it
    /// is open already.
    pub(crate) fn open_lane(&self, lane: u8) -> bool {
        let bit = 1u16.checked_shl(lane.into()).unwrap_or(0);
        lane < self.lanes && self.lanes_opened.fetch_or(bit, Relaxed) & bit == 0
    }
}

fn hop(connection: &Connection) -> Option<Hop> {
    let mut token = Token::default();
    connection
        .export_keying_material(&mut token, TOKEN_LABEL, &[])
        .ok()?;
    Some(Hop {
        token,
        remote: connection.remote_address(),
        local_ip: connection.local_ip(),
    })
}

/// RFC 5705 reserves this prefix for labels that are not registered.
const TOKEN_LABEL: &[u8] = b"EXPERIMENTAL tidings relay";
