//! Tells [`Dialling`] what each target needs.

use std::sync::Arc;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::{ConnectionId, Links, LostLink, State};
use crate::dialling::Dialling;
use crate::dialling::want::{Need, TcpUse, Via, Want};
use crate::link::Link;
use crate::mesh::{Sought, Target};
use crate::net::canonical;
use crate::{CloseCode, LinkPath};

impl Links {
    /// Runs a closure on the locked dialling state, with the present time. It does not wake the dialler.
    pub(crate) fn dialling<T>(&self, act: impl FnOnce(&mut Dialling, Instant) -> T) -> T {
        act(&mut self.state.lock().dialling, Instant::now())
    }

    pub(crate) fn tcp_use(&self) -> TcpUse {
        let proxy = self.config.proxy.as_ref();
        match self.config.tcp {
            false => TcpUse::Never,
            true if !self.config.udp => TcpUse::Only,
            true if proxy.is_some_and(|proxy| !proxy.is_last_resort())
                || !self.socket.tunnels.is_empty() =>
            {
                TcpUse::Always
            }
            true => TcpUse::AfterFailure,
        }
    }

    /// Looks again at what these peers need, all at once so that their searches share an inquiry.
    pub(crate) fn review<'a>(&self, peers: impl IntoIterator<Item = &'a NodeId>) {
        let mut state = self.state.lock();
        for peer in peers {
            self.review_in(&mut state, &Target::Peer(peer.clone()));
        }
    }

    pub(super) fn review_in(&self, state: &mut State, target: &Target) {
        let now = Instant::now();
        if state.dialling.set(target, state.want(target, now), now) {
            self.dialling_changed.notify_waiters();
        }
    }

    pub(super) fn tell_linked(&self, state: &mut State, has_woken: bool) {
        state.dialling.linked(has_woken, Instant::now());
        self.dialling_changed.notify_waiters();
    }

    /// Returns the link to a peer, even if it lies dormant.
    pub(crate) fn any_link(&self, peer: &NodeId) -> Option<(ConnectionId, Arc<Link>)> {
        let state = self.state.lock();
        let id = state.mesh.link(peer)?;
        Some((id, state.links.get(&id)?.clone()))
    }

    /// Closes this link to a peer, because a connection on a better path is about to be offered.
    pub(crate) fn replace(&self, peer: &NodeId, id: ConnectionId) {
        self.update(|state| {
            state.mesh.replace(peer, id);
            state.await_move(peer);
        });
    }

    /// Returns the path of the last link to a peer that was lost.
    pub(crate) fn last_path(&self, peer: &NodeId) -> Option<LinkPath> {
        Some(self.state.lock().lost.get(peer)?.path.clone())
    }

    /// Returns whether a peer broke the protocol lately.
    pub(crate) fn distrusts(&self, peer: &NodeId) -> bool {
        let state = self.state.lock();
        state.suspensions.remembers(peer, Instant::now())
    }
}

impl State {
    pub(super) fn record_loss(&mut self, link: &Link) {
        let lost = LostLink {
            at: Instant::now(),
            path: link.path.clone(),
            was_at_advertised: canonical(link.remote) == canonical(link.run.addr),
        };
        self.lost.insert(link.run.node.clone(), lost);
        let reason = link.connection.close_reason();
        if reason.as_ref().and_then(CloseCode::from_error) == Some(CloseCode::Replaced) {
            self.await_move(&link.run.node);
        }
    }

    /// Postpones the dials of a peer. One on the old path could overtake the new connection each time.
    fn await_move(&mut self, peer: &NodeId) {
        if self.mesh.link(peer).is_none() {
            let until = Instant::now() + self.dialling.pace.delay_max();
            self.moving.insert(peer.clone(), until);
        }
    }

    fn want(&self, target: &Target, now: Instant) -> Option<Want> {
        let peer = target.peer();
        let (need, sought) = match peer.and_then(|peer| self.mesh.link(peer)) {
            Some(id) => self.flaw(self.links.get(&id)?)?,
            None => (Need::Missing, self.mesh.sought(target)?),
        };
        let kept = peer
            .filter(|peer| self.mesh.has(peer))
            .and_then(|peer| self.peers.get(peer));
        let lost = peer.and_then(|peer| self.lost.get(peer));
        let via = |lost: &LostLink| match lost.path {
            LinkPath::Direct if lost.was_at_advertised => Via::Udp,
            LinkPath::Direct => Via::Nat,
            LinkPath::Tcp => Via::Tcp,
            LinkPath::Relay(_) => Via::Relay,
        };
        let suspension = peer.and_then(|peer| self.suspensions.suspended_for(peer, now));
        let moving_until = peer.and_then(|peer| self.moving.get(peer)).copied();
        Some(Want {
            need,
            addr: sought.addr,
            incarnation: sought.incarnation,
            dials_addr: sought.dials_addr,
            is_live: kept.is_some_and(|peer| !peer.path().is_down()),
            lost: lost.map(|lost| (lost.at, via(lost))),
            suspended_until: suspension.map(|left| now + left).max(moving_until),
        })
    }

    /// Returns why a link should be replaced, if it should.
    fn flaw(&self, link: &Link) -> Option<(Need, Sought)> {
        let need = match link.path {
            _ if link.is_dormant() => Need::Dormant,
            _ if link.peer.path().is_stalled(2 * self.dialling.pace.grace()) => Need::Stalled,
            LinkPath::Direct => return None,
            _ => Need::Detour,
        };
        let is_worth_a_dial = match link.path {
            LinkPath::Direct => need == Need::Dormant,
            LinkPath::Tcp => false,
            LinkPath::Relay(_) => true,
        };
        let sought = Sought {
            addr: link.run.addr,
            incarnation: Some(link.run.incarnation),
            dials_addr: is_worth_a_dial && !self.mesh.is_local(link.run.addr),
        };
        Some((need, sought))
    }
}
