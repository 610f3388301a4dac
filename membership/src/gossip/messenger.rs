//! Decides what to send to whom in order to keep the gossip states reconciled.
//!
//! It reads every message that arrives, and hands the probes on. It never changes the view.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_bounds::TokenBucket;
use tidings_identity::NodeRun;
use tokio::time::Instant;

use crate::config::Config;
use crate::contact::Contact;
use crate::engine::Engine;
use crate::engine::state::State;
use crate::exchange::Exchange;
use crate::gossip::departure::Departure;
use crate::gossip::port::Port;
use crate::links::Links;
use crate::peers::Peers;
use crate::rounds::Incoming;
use crate::wire::heartbeat::HeartbeatCheck;
use crate::wire::indirect_probe::IndirectProbe;
use crate::wire::message_error::MessageError;
use crate::wire::name_range::NameRange;
use crate::wire::probe::Probe;
use crate::wire::refusal::Refusal;

pub(super) struct Messenger {
    pub(super) port: Port,
    pub(super) exchange: Exchange,
    eager_peers_max: usize,
    /// The version of this node's state that peers have been sent.
    sent_version: u64,
    /// Limits the exchanges with unknown nodes, because a node that has restarted hears from all at once.
    strangers: TokenBucket,
    stranger_pause: Duration,
    departure: Option<Departure>,
    /// The exchanges to begin. The gossip task empties this list before it takes its next input.
    requests: Vec<(Contact, NameRange)>,
}

/// The work that remains for the gossip task after a message has been read.
pub(super) enum Followup {
    Nothing,
    /// The view has to change.
    Pull,
    Probe(Incoming),
}

impl Messenger {
    pub(super) fn new(config: &Config, exchange: Exchange, port: Port) -> Self {
        let stranger_pause = config.interval.get() / STRANGERS_AT_ONCE;
        Self {
            port,
            exchange,
            eager_peers_max: config.eager_peers_max.get(),
            sent_version: 0,
            strangers: TokenBucket::new(STRANGERS_AT_ONCE, stranger_pause, Instant::now()),
            stranger_pause,
            departure: None,
            requests: Vec::new(),
        }
    }

    /// Returns this node's own state.
    pub(super) fn local(&self) -> State<'_> {
        self.exchange.engine.local()
    }

    pub(super) fn engine(&mut self) -> &mut Engine {
        &mut self.exchange.engine
    }

    pub(super) async fn read(
        &mut self,
        from: &NodeRun,
        bytes: &[u8],
        peers: &Peers,
        now: Instant,
    ) -> Result<Followup, MessageError> {
        let probe = if let Some(probe) = Probe::read(bytes) {
            Incoming::Direct(probe?)
        } else if let Some(probe) = IndirectProbe::read(bytes) {
            let mut probe = probe?;
            match self.exchange.guard.verify_probe(&mut probe) {
                HeartbeatCheck::Forged => return Err(MessageError::Heartbeat),
                HeartbeatCheck::Unknown => return Ok(Followup::Nothing),
                HeartbeatCheck::New | HeartbeatCheck::Old => Incoming::Indirect(probe),
            }
        } else if let Some(refusal) = Refusal::read(bytes) {
            let limits = &self.port.shared.limits;
            limits.refused_by(refusal?.limit(), &from.node);
            return Ok(Followup::Nothing);
        } else {
            return self.read_gossip(from, bytes, peers, now).await;
        };
        if self.exchange.engine.is_newest(from) && self.may_ask(from, &probe, now) {
            self.gossip_with([from.clone()]);
        }
        Ok(Followup::Probe(probe))
    }

    /// Reports that this node has no room for something of a peer, and tells the peer if it is linked.
    pub(super) fn refuse(&self, peer: &NodeRun, refusal: Refusal) {
        let limits = &self.port.shared.limits;
        limits.reach(refusal.limit(), Some(&peer.node));
        if self.port.links.is_linked(peer) {
            self.port.send(&peer.clone().into(), refusal.write());
        }
    }

    /// Expects the state of a peer that has a new link. A node that is leaving also tells the peer so.
    pub(super) fn linked(&mut self, run: &NodeRun) {
        self.exchange.expect(run);
        if self.departure.is_some() {
            self.greet(vec![run.clone()]);
        }
    }

    /// Sends this node's whole state to peers that may not know it yet.
    pub(super) fn greet(&mut self, to: Vec<NodeRun>) {
        self.send_update(0, to);
    }

    /// Begins an exchange with each seed, which has this node's state before it answers. So of two nodes
    /// that join at the same time, the later one learns of the earlier one.
    pub(super) fn join(&mut self, seeds: Vec<SocketAddr>) {
        if let Some(whole) = self.local().update(0) {
            for seed in &seeds {
                self.port.send(&(*seed).into(), whole.clone());
            }
        }
        self.gossip_with(seeds);
    }

    /// Sends live peers the values that this node has written since its last update.
    pub(super) fn send_news(&mut self, peers: &Peers) {
        let version = self.local().version();
        let sent = std::mem::replace(&mut self.sent_version, version);
        if version > sent {
            self.port.shared.stats.lock().eager_rounds += 1;
            let live = peers
                .book
                .sample_live(self.eager_peers_max, &mut rand::rng());
            self.send_update(sent, live);
        }
    }

    /// Sends this node's state, which says that it leaves, to all running peers.
    pub(super) fn announce_departure(&mut self, peers: &Peers) {
        let lost = peers.lost().map(|peer| &peer.run);
        let all = peers.book.live().chain(lost).cloned();
        self.departure = Some(Departure::new(self.local().version(), all));
        self.repeat_departure(peers);
    }

    /// Sends the announcement to the peers that have not confirmed it, and asks them for their digests.
    pub(super) fn repeat_departure(&mut self, peers: &Peers) {
        let Some(departure) = &mut self.departure else {
            return;
        };
        let remaining = departure.remaining(|run| is_running(peers, &*self.port.links, run));
        let local = self.exchange.engine.local();
        let update = local.update(0).or_else(|| local.update(self.sent_version));
        let own_name = NameRange::only(&local.run.node);
        for peer in remaining.into_iter().map(Contact::from) {
            if let Some(update) = &update {
                self.port.send(&peer, update.clone());
            }
            self.requests.push((peer, own_name.clone()));
        }
    }

    /// Whether all running peers have confirmed that this node leaves.
    pub(super) fn has_departed(&self) -> bool {
        self.departure.as_ref().is_some_and(Departure::is_confirmed)
    }

    /// Begins an exchange about all names with each of these contacts.
    pub(super) fn gossip_with(&mut self, contacts: impl IntoIterator<Item: Into<Contact>>) {
        let request = |contact| (Into::into(contact), NameRange::default());
        self.requests.extend(contacts.into_iter().map(request));
    }

    /// Sends the Syn of each exchange that has been begun.
    pub(super) fn send_requests(&mut self) {
        for (to, range) in std::mem::take(&mut self.requests) {
            let syn = self.exchange.request(to.peer(), &range, Instant::now());
            self.port.send(&to, syn);
        }
    }

    /// Returns whether to begin an exchange with an unknown node that has sent a probe.
    fn may_ask(&mut self, from: &NodeRun, probe: &Incoming, now: Instant) -> bool {
        // The probes that have waited for a dial arrive at once, and each answer would have the whole state.
        let heard_at = self.port.shared.heard_at(from);
        let is_burst = heard_at.is_some_and(|at| now < at + self.stranger_pause);
        // No other node can tell of one that is alone.
        let is_alone = matches!(probe, Incoming::Direct(probe) if probe.summary.nodes == 1);
        !is_burst && (is_alone || self.strangers.take(1, now))
    }

    async fn read_gossip(
        &mut self,
        from: &NodeRun,
        bytes: &[u8],
        peers: &Peers,
        now: Instant,
    ) -> Result<Followup, MessageError> {
        let links = &*self.port.links;
        self.exchange.guard.check_links(|run| links.is_linked(run));
        let is_running = |run: &NodeRun| is_running(peers, links, run);
        let had_caught_up = self.exchange.has_caught_up;
        let received = self.exchange.receive(from, bytes, &is_running, now).await?;
        self.port.note(from, received.dropped, now);
        if let Some(answer) = received.answer {
            self.port.answer(from, answer);
        }
        for node in &received.without_room {
            self.refuse(node, Refusal::State);
        }
        if let Some(departure) = &mut self.departure {
            departure.confirm(from, received.confirmed);
        } else if let Some(range) = received.next {
            self.requests.push((from.clone().into(), range));
        }
        let has_just_caught_up = self.exchange.has_caught_up && !had_caught_up;
        Ok(match received.has_news || has_just_caught_up {
            true => Followup::Pull,
            false => Followup::Nothing,
        })
    }

    /// Sends this node's values after a version. A peer that has that version is then up to date; any other
    /// asks for the rest. A long update goes through an exchange instead, in which each peer first says what it has.
    fn send_update(&mut self, after: u64, to: Vec<NodeRun>) {
        let Some(update) = self.local().update(after) else {
            return self.gossip_with(to);
        };
        for peer in to {
            self.port.send(&peer.into(), update.clone());
        }
    }
}

/// Whether a peer is live, or has a link and is about to be.
fn is_running(peers: &Peers, links: &dyn Links, run: &NodeRun) -> bool {
    peers.is_shown(run) || !peers.has_ended(run) && links.is_linked(run)
}

/// The unknown nodes with which this node may begin an exchange in each interval.
const STRANGERS_AT_ONCE: u32 = 4;
