//! Leaves idle links to peers that are down open, so that a large cluster needs few handshakes after a
//! split or a false verdict.
//!
//! Such a link is *dormant*: it counts as missing and carries nothing new, until the peer answers a
//! question on it. About eight links of each node, and eight to each peer, are closed instead. Their
//! dials find out when the network is back, and `dialling` then pings the dormant links.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tidings_identity::NodeRun;
use tokio::time::sleep;

use super::{ConnectionId, Links, State};
use crate::link::Link;
use crate::mesh::Target;
use crate::wire::inquiry::Inquiry;
use crate::{AskError, CloseCode, LinkPath};

impl Links {
    /// Closes the link to a peer that is down, or lets it lie dormant.
    pub(crate) fn hold(self: &Arc<Self>, run: &NodeRun) {
        self.update(|state| {
            let count = state.links.len();
            let is_spared = || count > CLOSED && rand::rng().random_range(0..count) >= CLOSED;
            match state.link_of(run).cloned() {
                Some(link) if may_lie_dormant(&link) && is_spared() => {
                    link.peer.path().record_dormant();
                    self.await_answer(&link);
                    state.record_loss(&link);
                    self.review_in(state, &Target::Peer(run.node.clone()));
                    self.tasks.spawn(self.clone().wake_on_answer(link));
                }
                _ => state.mesh.hold(&run.node, run.incarnation),
            }
        });
    }

    /// Gives up a peer, and closes its link unless that lies dormant.
    pub(crate) fn forget(&self, run: &NodeRun) {
        self.update(|state| match state.link_of(run) {
            Some(link) if link.is_dormant() && !link.has_frames() => {
                state.mesh.release(&run.node, run.incarnation, false);
            }
            _ => state.mesh.forget(&run.node, run.incarnation),
        });
    }

    /// An acknowledgement would not prove that packets get there, because QUIC repeats old ones.
    async fn wake_on_answer(self: Arc<Self>, link: Arc<Link>) {
        let has_answered = tokio::select! {
            answer = link.questions.ask(Inquiry::Reflect.encode()) => answer != Err(AskError::NoLink),
            () = sleep(DORMANCY_MAX) => false,
            () = self.tasks.draining().cancelled() => false,
        };
        match (link.is_dormant(), has_answered) {
            (false, _) => {}
            (true, false) => CloseCode::Silent.close(&link.connection),
            (true, true) => {
                link.peer.revive();
                link.peer.path().start_anew();
                self.review([link.peer.name()]);
                self.tell_linked(&mut self.state.lock(), true);
            }
        }
    }

    /// Returns the number of links that lie dormant.
    pub(crate) fn dormant(&self) -> usize {
        let state = self.state.lock();
        let links = state.links.values();
        links.filter(|link| link.is_dormant()).count()
    }
}

impl State {
    fn link_of(&self, run: &NodeRun) -> Option<&Arc<Link>> {
        let link = self.links.get(&self.mesh.link(&run.node)?);
        link.filter(|link| link.run.incarnation == run.incarnation)
    }

    pub(super) fn awake_link(&self, id: ConnectionId) -> Option<&Arc<Link>> {
        self.links.get(&id).filter(|link| !link.is_dormant())
    }

    /// Closes a dormant link that would swallow gossip for another node or incarnation.
    pub(super) fn vacate(&mut self, addr: SocketAddr, meant: Option<&NodeRun>) {
        let by_name = meant.and_then(|run| self.mesh.link(&run.node));
        for id in [by_name, self.mesh.link_to(addr)].iter().flatten() {
            if let Some(link) = self.links.get(id).filter(|link| link.is_dormant())
                && meant != Some(&link.run)
            {
                self.mesh.hold(&link.run.node, link.run.incarnation);
            }
        }
    }
}

/// Frames for a peer that is down need a new link, on which the peer can pace their backlog. Those who wait
/// for the answer to a question must learn now that the link is lost.
fn may_lie_dormant(link: &Link) -> bool {
    link.path == LinkPath::Direct && !link.has_frames() && link.questions.is_idle()
}

/// The mean number of links that a node closes if all its peers are down.
const CLOSED: usize = 8;
const DORMANCY_MAX: Duration = Duration::from_secs(300);
