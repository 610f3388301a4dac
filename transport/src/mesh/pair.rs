//! Chooses which of several connections between two nodes is their link.
//!
//! Two nodes may dial each other at the same moment, and one may believe in a link that the other
//! has already lost. So the node with the smaller name is the *arbiter* of the pair. It numbers the
//! links, and a higher number beats a lower one. The other node, the *follower*, accepts the link
//! that the arbiter numbered last.
//!
//! The arbiter's Hello carries the number of its link. The follower's Hello carries the highest
//! number that it has received. If a follower dials although the arbiter holds a link, that
//! number shows the reason. If the follower knows the number of that link, it has lost the link,
//! and the new connection replaces it. Otherwise the two dials have crossed, and the arbiter
//! refuses the new connection. A dial that is still unanswered wins only one such crossing, because
//! it may lead to an incarnation that has crashed since.
//!
//! Each node has one slot per pair, which holds at most one connection. This module uses no I/O
//! or clock. The caller closes the connections that it gets back as replaced, and reports those
//! that have ended.

use tidings_identity::Incarnation;

use crate::wire::control::Hello;
use crate::{CloseCode, LinkNumber};

/// One node's side of a pair. `C` stands for a connection.
#[derive(Debug)]
pub(crate) struct Pair<C> {
    /// This node's incarnation if it is the arbiter.
    arbiter: Option<Incarnation>,
    /// The highest number that the arbiter has given out, or that the follower has received. The
    /// connection in the slot has this number.
    pub(crate) latest: LinkNumber,
    slot: Option<Slot<C>>,
}

/// The connection that is, or is about to be, the link.
#[derive(Debug)]
pub(crate) struct Slot<C> {
    pub(crate) connection: C,
    /// The peer's incarnation. `None` while the arbiter's own dial is unanswered.
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) up: bool,
    has_won_crossing: bool,
}

impl<C: Copy + Eq> Pair<C> {
    /// Creates a pair without a connection. `arbiter` is this node's incarnation if its name is
    /// the smaller one.
    pub(crate) fn new(arbiter: Option<Incarnation>) -> Self {
        Self {
            arbiter,
            latest: LinkNumber::default(),
            slot: None,
        }
    }

    /// Returns the latest incarnation of the peer that is known to have numbered a link.
    pub(crate) fn latest_run(&self) -> Incarnation {
        match self.arbiter {
            Some(_) => Incarnation::default(),
            None => self.latest.incarnation(),
        }
    }

    /// Forgets the numbers of later incarnations, because this one is the peer's present one.
    /// Returns whether there were any.
    pub(crate) fn go_back_to(&mut self, incarnation: Incarnation) -> bool {
        let goes_back = self.latest_run() > incarnation;
        if goes_back {
            self.latest = LinkNumber::default();
        }
        goes_back
    }

    pub(crate) fn slot(&self) -> Option<&Slot<C>> {
        self.slot.as_ref()
    }

    /// Returns the number for this node's Hello on a connection that it dialled, or `None` if the
    /// dial is no longer needed.
    pub(crate) fn offer(&mut self, connection: C) -> Option<LinkNumber> {
        if self.slot.is_some() {
            return None;
        }
        if self.arbiter.is_some() {
            self.number(connection, None);
        }
        Some(self.latest)
    }

    /// Handles the peer's Hello on a connection that the peer dialled. On success the caller
    /// answers with a Hello that carries the latest number, and closes the connection that is
    /// returned as replaced.
    pub(crate) fn answer(&mut self, hello: &Hello, connection: C) -> Result<Option<C>, CloseCode> {
        if self.arbiter.is_none() {
            return self.follow(hello, connection);
        }
        if let Some(slot) = &mut self.slot {
            // While this node's own dial is unanswered, the incarnation behind it is unknown. It
            // counts as the one that has just dialled.
            let held = slot.incarnation.unwrap_or(hello.incarnation);
            if hello.incarnation < held {
                return Err(CloseCode::Stale);
            }
            let may_win = slot.incarnation.is_some() || !slot.has_won_crossing;
            if may_win && hello.incarnation == held && hello.number < self.latest {
                slot.has_won_crossing = true;
                return Err(CloseCode::Duplicate);
            }
        }
        Ok(self.number(connection, Some(hello.incarnation)))
    }

    /// Handles the peer's Hello on a connection that this node dialled and offered before. On
    /// success the caller sends Ready, and closes the connection that is returned as replaced.
    pub(crate) fn answered(
        &mut self,
        hello: &Hello,
        connection: C,
    ) -> Result<Option<C>, CloseCode> {
        if self.arbiter.is_none() {
            return self.follow(hello, connection);
        }
        match &mut self.slot {
            Some(slot) if slot.connection == connection => {
                slot.incarnation = Some(hello.incarnation);
                Ok(None)
            }
            _ => Err(CloseCode::Abandoned),
        }
    }

    /// Makes a connection the link, after both sides have agreed on it. Returns the peer's
    /// incarnation, or `None` if the connection has been replaced in the meantime.
    pub(crate) fn ready(&mut self, connection: C) -> Option<Incarnation> {
        let slot = self.slot.as_mut();
        let slot = slot.filter(|slot| slot.connection == connection)?;
        slot.up = slot.incarnation.is_some();
        slot.incarnation
    }

    /// Frees the slot if this connection held it. The connection has ended.
    pub(crate) fn release(&mut self, connection: C) {
        self.slot.take_if(|slot| slot.connection == connection);
    }

    /// Frees the slot. Returns the connection that held it, which the caller must close.
    pub(crate) fn evict(&mut self) -> Option<C> {
        self.slot.take().map(|slot| slot.connection)
    }

    /// As the follower, accepts a connection if the arbiter numbered it last.
    fn follow(&mut self, hello: &Hello, connection: C) -> Result<Option<C>, CloseCode> {
        if hello.number.incarnation() < self.latest.incarnation() {
            return Err(CloseCode::Stale);
        }
        if hello.number <= self.latest {
            // The arbiter has chosen another connection since.
            return Err(CloseCode::Duplicate);
        }
        self.latest = hello.number;
        Ok(self.take(connection, Some(hello.incarnation)))
    }

    /// As the arbiter, gives the next number to a connection.
    fn number(&mut self, connection: C, incarnation: Option<Incarnation>) -> Option<C> {
        self.latest = self.latest.next(self.arbiter.unwrap_or_default());
        self.take(connection, incarnation)
    }

    /// Puts a connection into the slot. Returns the one that held it before.
    fn take(&mut self, connection: C, incarnation: Option<Incarnation>) -> Option<C> {
        let slot = Slot {
            connection,
            incarnation,
            up: false,
            has_won_crossing: false,
        };
        Some(self.slot.replace(slot)?.connection)
    }
}

#[cfg(test)]
mod tests;
