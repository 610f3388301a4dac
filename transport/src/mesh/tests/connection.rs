use std::collections::VecDeque;
use std::net::SocketAddr;

use tidings_identity::{NodeId, NodeRun};

use crate::{CloseCode, LinkNumber};

/// A connection, which side 0 has dialled. Messages keep their order in each direction only.
pub(super) struct Connection {
    pub(super) addr: SocketAddr,
    /// Closing the connection drops the messages that are under way.
    pub(super) is_abrupt: bool,
    pub(super) sides: [Side; 2],
}

pub(super) struct Side {
    pub(super) node: usize,
    pub(super) open: bool,
    /// Whether the mesh knows this side.
    pub(super) known: bool,
    pub(super) up: bool,
    /// Whether the mesh has asked to close this side.
    pub(super) evicted: bool,
    pub(super) number: LinkNumber,
    /// The peer, once its Hello has arrived.
    pub(super) peer: Option<NodeRun>,
    /// The outcome of the attempt, once this side is closed.
    pub(super) outcome: DialOutcome,
    /// The messages on their way to this side.
    pub(super) inbox: VecDeque<Message>,
}

#[derive(Debug, Clone)]
pub(super) enum Message {
    /// To the dialler: the connection is established.
    Connected,
    Hello(NodeRun, LinkNumber),
    Ready,
    /// To the dialler itself: its Ready is on its way.
    ReadySent,
    Closed(Option<CloseCode>),
    /// To a closed side itself: it notices that it is closed, and reports its end.
    Gone,
}

impl Connection {
    /// Closes one side and notifies the other.
    pub(super) fn close(&mut self, near: usize, code: Option<CloseCode>, how: DialOutcome) {
        let side = &mut self.sides[near];
        if !std::mem::take(&mut side.open) {
            return;
        }
        side.outcome = how;
        // This side still handles a message that it has just read.
        let is_read = |message: &Message| matches!(message, Message::Ready | Message::ReadySent);
        side.inbox.retain(is_read);
        side.inbox.push_back(Message::Gone);
        // Messages under way arrive before the close, or not at all.
        if self.is_abrupt && self.sides[1 - near].open {
            self.sides[1 - near].inbox.clear();
        }
        self.send(1 - near, Message::Closed(code));
    }

    /// Sends a message to a side, if that is still open.
    pub(super) fn send(&mut self, to: usize, message: Message) {
        if self.sides[to].open {
            self.sides[to].inbox.push_back(message);
        }
    }

    /// Removes the sides of a node that has stopped.
    pub(super) fn vanish(&mut self, node: usize) {
        for near in 0..2 {
            if self.sides[near].node != node {
                continue;
            }
            if self.sides[near].open {
                self.send(1 - near, Message::Closed(None));
            }
            self.sides[near] = Side {
                open: false,
                ..Side::new(node)
            };
        }
    }
}

impl Side {
    pub(super) fn new(node: usize) -> Self {
        Self {
            node,
            open: true,
            known: false,
            up: false,
            evicted: false,
            number: LinkNumber::default(),
            peer: None,
            outcome: DialOutcome::Failed,
            inbox: VecDeque::new(),
        }
    }
}

pub(super) fn outcome(code: Option<CloseCode>, peer: &NodeId) -> DialOutcome {
    match code {
        Some(CloseCode::Duplicate | CloseCode::Abandoned | CloseCode::Replaced) => {
            DialOutcome::Superseded(peer.clone())
        }
        _ => DialOutcome::Failed,
    }
}

#[derive(Debug, Clone)]
pub(super) enum DialOutcome {
    Up,
    /// The address leads to this peer, but another connection is the link to it or is about to be.
    Superseded(NodeId),
    Failed,
}
