//! Chooses a sharer, and joins a host with a session there.
//!
//! A hanging server looks like one that starts slowly. So a late handshake is not given up: the next
//! sharer gets it too, and the first answer wins. Such *candidates* get nothing but the handshake.
//!
//! Invariant: there are candidates only while there is no session.

use std::collections::HashMap;
use std::mem::{replace, take};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::channel::{Channel, DOUBT_AFTER, Frame, Kind, SILENCE_MAX};
use super::conversation::Conversation;
use super::lines::Line;
use super::roster::{Load, Peer, PeerId, Roster};
use super::rpc::Rpc;
use super::wire::{NodeInfo, Remote, UNVERIFIED};

/// A caller's access to its node. No method waits, and frames may get lost.
pub trait Link {
    /// Returns `None` until there is a connection, and the roster is complete.
    fn node(&self) -> Option<NodeInfo>;
    fn roster(&self) -> &Roster;
    /// Unlike an [`Instant`], this advances while the machine sleeps.
    fn unix_time(&self) -> Duration;
    fn control(&self, to: &Remote, session: u64, kind: Kind);
    /// Sends the frames that are due.
    fn transmit(&self, to: &Remote, channel: &mut Channel, now: Instant);
}

/// After each input, the owner calls [`advance`](Self::advance), and empties
/// [`to_host`](Self::to_host) and `log`.
pub struct Caller<L> {
    pub link: L,
    pub log: Vec<String>,
    /// Since when a host has had no connection. Nobody knows whether it will return.
    pub(crate) host_left_at: Option<Instant>,
    name: String,
    allows_unverified: bool,
    conversation: Conversation,
    session: Option<Session>,
    /// At most one for each sharer.
    candidates: Vec<Session>,
    /// The last failed session with each sharer, for [`RETRY_PAUSE`].
    failures: HashMap<PeerId, Failure>,
    /// The last sharer that has said that it is stopping. The roster may learn this later.
    stopping: Option<PeerId>,
    started_at: Instant,
    /// When the caller last had a session, or saw a sharer that is stopping.
    served_at: Instant,
    /// The end of the last sleep of this machine or process.
    woke_at: Option<Instant>,
    unix_time: Duration,
    has_reported_absence: bool,
}

struct Session {
    sharer: Remote,
    channel: Channel,
    /// How long the sharer keeps a silent session.
    expiry: Duration,
    opened_at: Instant,
    is_accepted: bool,
    /// Whether its server has sent anything.
    has_started: bool,
    /// The ids of the requests that it has got as a candidate.
    greeted: Vec<Value>,
    /// Since when the sharer has been silent while another one was available.
    replaceable_at: Option<Instant>,
}

struct Failure {
    opened_at: Instant,
    ended_at: Instant,
    reason: String,
}

impl<L: Link> Caller<L> {
    pub fn new(link: L, name: String, allows_unverified: bool, now: Instant) -> Self {
        Self {
            unix_time: link.unix_time(),
            link,
            log: Vec::new(),
            host_left_at: None,
            name,
            allows_unverified,
            conversation: Conversation::default(),
            session: None,
            candidates: Vec::new(),
            failures: HashMap::new(),
            stopping: None,
            started_at: now,
            served_at: now,
            woke_at: None,
            has_reported_absence: false,
        }
    }

    pub fn on_host(&mut self, message: Rpc, now: Instant) {
        self.conversation.on_host(message, now);
    }

    pub fn to_host(&mut self) -> impl Iterator<Item = Rpc> {
        self.conversation.to_host.drain(..)
    }

    pub fn awaits_answers(&self) -> bool {
        self.conversation.awaits_answers()
    }

    /// Returns whether there is a session whose sharer answers, and whose server has started.
    pub(crate) fn is_served(&self, now: Instant) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.has_started && self.takes_calls(session, now))
    }

    /// Says that the host may come from an earlier caller, and so may expect state.
    pub(crate) fn assume_predecessor(&mut self) {
        self.conversation.notice.assume_predecessor();
    }

    /// Returns the bytes of the host's messages that wait to be sent.
    pub fn backlog(&self) -> usize {
        let unsent = self.sessions().map(|session| session.channel.backlog());
        unsent.sum::<usize>() + self.conversation.backlog()
    }

    /// Returns the bytes of all messages that the caller holds.
    pub(crate) fn held_bytes(&self) -> usize {
        let in_channels = self.sessions().map(|session| session.channel.held_bytes());
        in_channels.sum::<usize>() + self.conversation.held_bytes()
    }

    pub fn on_frame(&mut self, sharer: Remote, frame: Frame, now: Instant) {
        let mut sessions = self.session.iter_mut().chain(&mut self.candidates);
        let Some(session) = sessions.find(|session| {
            session.channel.session == frame.session
                && (!session.is_accepted || session.sharer.identity == sharer.identity)
        }) else {
            return;
        };
        if let Kind::End(reason) = frame.kind {
            return self.fail(frame.session, &reason, now);
        }
        let has_identities = self.link.node().is_some_and(|node| node.has_identities);
        if sharer.identity == UNVERIFIED && has_identities && !self.allows_unverified {
            let reason =
                "the sharer has no identity; `tidings mcp use --allow-unverified` accepts that";
            return self.fail(frame.session, reason, now);
        }
        if frame.stopping {
            self.stopping = Some(sharer.id);
        }
        session.sharer = sharer;
        session.is_accepted = true;
        session.channel.receive(&frame, now);
    }

    /// Must come at least once a second, with the members that have ended since the last time.
    pub fn on_tick(&mut self, ended: &[String], now: Instant) {
        self.notice_sleep(now);
        self.failures
            .retain(|_, failure| now - failure.ended_at < RETRY_PAUSE);
        let silence = self
            .session
            .as_ref()
            .map_or(Duration::ZERO, |session| self.silence(session, now));
        let is_replaceable = silence >= DOUBT_AFTER && self.choose().is_some();
        if let Some(session) = &mut self.session {
            session.replaceable_at = is_replaceable.then(|| session.replaceable_at.unwrap_or(now));
        }
        let mut failed = Vec::new();
        for session in self.sessions() {
            let id = session.channel.session;
            let silence = self.silence(session, now);
            if ended.contains(&session.sharer.member) && !session.channel.is_away(now) {
                failed.push((id, "the sharer has ended".to_owned()));
            } else if silence >= self.silence_max(session, now) {
                failed.push((id, unanswered(silence)));
            } else if !session.is_accepted && self.reaches(session) {
                self.link.control(&session.sharer, id, Kind::Open);
            }
        }
        for (id, reason) in failed {
            self.fail(id, &reason, now);
        }
        // Nobody could get the answer, and the host will repeat the call when it returns.
        if self.host_left_at.is_some() {
            self.conversation
                .refuse("the host has disconnected", PATIENCE, now);
        }
        if let Some(session) = &self.session
            && silence >= SILENCE_MAX
            && !is_replaceable
            && self.awaits_answers()
        {
            let reason = self.describe(session, &unanswered(silence));
            self.conversation.abandon(&reason);
            self.conversation.refuse(&reason, FAILOVER_AFTER, now);
        }
    }

    /// Acts on the inputs so far. The server's messages wait unless the host has capacity.
    pub fn advance(&mut self, host_has_capacity: bool, now: Instant) {
        self.notice_sleep(now);
        if host_has_capacity && let Err((id, reason)) = self.consume() {
            self.fail(id, &reason, now);
        }
        if let Some(session) = &self.session {
            self.served_at = now;
            if self.stopping == Some(session.sharer.id) && !self.conversation.has_running_calls() {
                self.fail(session.channel.session, "the sharer has stopped", now);
            }
        }
        if self.session.is_none() {
            self.seek(now);
            self.greet();
        }
        self.send(now);
    }

    /// Ends the session, and fails all requests. A further request gets a new session.
    pub fn close(&mut self, reason: &str, now: Instant) {
        self.leave(reason);
        self.conversation.refuse(reason, Duration::ZERO, now);
    }

    fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.session.iter().chain(&self.candidates)
    }

    fn reaches(&self, session: &Session) -> bool {
        self.link
            .roster()
            .has(&session.sharer.member, session.sharer.id)
    }

    fn notice_sleep(&mut self, now: Instant) {
        let before = replace(&mut self.unix_time, self.link.unix_time());
        if self.unix_time.saturating_sub(before) >= DOUBT_AFTER {
            self.woke_at = Some(now);
        }
    }

    /// The caller's own sleep does not count against the sharer.
    fn silence(&self, session: &Session, now: Instant) -> Duration {
        let awake = self.woke_at.map_or(Duration::MAX, |at| now - at);
        session.channel.silence(now).min(awake)
    }

    /// A move loses the server's state, so it needs a host that waits for something.
    fn silence_max(&self, session: &Session, now: Instant) -> Duration {
        // After an outage, another sharer may be back a moment before the own one.
        let can_move = session
            .replaceable_at
            .is_some_and(|at| now - at >= PATIENCE);
        if !session.is_accepted || can_move && self.awaits_answers() {
            FAILOVER_AFTER
        } else if self.session.is_none() || can_move && self.conversation.follows_resources() {
            SILENCE_MAX
        } else {
            session.expiry.max(SILENCE_MAX)
        }
    }

    /// Returns the sharers that are not stopping, with their member ids.
    fn sharers(&self) -> impl Iterator<Item = (&String, &Peer, Load)> {
        let present = self.link.roster().present.iter();
        present
            .filter_map(|(member, peer)| Some((member, peer, peer.load?)))
            .filter(|(_, peer, load)| !load.stopping && self.stopping != Some(peer.id))
    }

    /// Returns the least busy other sharer. One that has failed comes last, and is tried once for a request.
    fn choose(&self) -> Option<(&String, &Peer, Load)> {
        let tried_at = |peer: &Peer| self.failures.get(&peer.id).map(|failure| failure.opened_at);
        self.sharers()
            .filter(|(_, peer, _)| self.sessions().all(|session| session.sharer.id != peer.id))
            .filter(|(_, peer, _)| tried_at(peer) <= self.conversation.first_request_at())
            .min_by_key(|(_, peer, load)| {
                let is_full = load.sessions >= load.sessions_max;
                (
                    tried_at(peer),
                    is_full,
                    load.failing,
                    load.sessions,
                    rand::random::<u32>(),
                )
            })
    }

    /// Asks a sharer for a session, or answers the host without one.
    fn seek(&mut self, now: Instant) {
        let is_late = |candidate: &Session| now - candidate.opened_at >= HANDSHAKE_DEADLINE;
        let is_needed = self.host_left_at.is_none() && self.conversation.needs_session();
        if !is_needed || !self.candidates.iter().all(is_late) {
            return;
        }
        if let Some((member, peer, load)) = self.choose() {
            let candidate = Session {
                sharer: Remote {
                    id: peer.id,
                    member: member.clone(),
                    node: peer.node.clone(),
                    ..Remote::default()
                },
                channel: Channel::new(rand::random(), now),
                expiry: Duration::from_secs(load.session_expiry_secs),
                opened_at: now,
                is_accepted: false,
                has_started: false,
                greeted: Vec::new(),
                replaceable_at: None,
            };
            if let Some(late) = self.candidates.last() {
                self.log
                    .push(self.describe(late, "the handshake is late; asking another sharer too"));
            }
            self.link
                .control(&candidate.sharer, candidate.channel.session, Kind::Open);
            self.candidates.push(candidate);
            self.has_reported_absence = false;
        } else if self.candidates.is_empty() {
            self.do_without(now);
        }
    }

    fn do_without(&mut self, now: Instant) {
        let failures = self
            .sharers()
            .filter_map(|(_, peer, _)| self.failures.get(&peer.id));
        if let Some(Failure { reason, .. }) = failures.max_by_key(|failure| failure.ended_at) {
            return self.conversation.refuse(reason, Duration::ZERO, now);
        }
        let mut present = self.link.roster().present.values();
        let (cause, delay, mut patience) = if self.link.node().is_none() {
            (
                "the Tidings node does not answer",
                2 * STAND_IN_AFTER,
                FAILOVER_AFTER,
            )
        } else if present.any(|peer| peer.load.is_some()) {
            self.served_at = now;
            ("its sharer is stopping", STAND_IN_AFTER, PATIENCE)
        } else {
            (
                "nobody shares it; check the name with `tidings mcp list`",
                STAND_IN_AFTER,
                PATIENCE,
            )
        };
        if now - self.started_at < delay {
            return;
        }
        // A sharer can restart only after it has ended, however long the requests have waited for that.
        if now - self.served_at < patience {
            patience = SILENCE_MAX;
        }
        let reason = format!("`{}` is not available, because {cause}", self.name);
        self.conversation.stand_in(&self.name, &reason);
        self.conversation.refuse(&reason, patience, now);
        if !replace(&mut self.has_reported_absence, true) {
            self.log.push(reason);
        }
    }

    /// Sends the handshake to the candidates. Without one, the first that accepts wins.
    fn greet(&mut self) {
        let Some(first) = self.candidates.iter().position(|one| one.is_accepted) else {
            return;
        };
        let greetings = self.conversation.greetings(self.sharers().count() > 1);
        if greetings.is_empty() && self.awaits_answers() {
            return self.promote(first);
        }
        for candidate in self.candidates.iter_mut().filter(|one| one.is_accepted) {
            for greeting in &greetings {
                if let Some(id) = greeting
                    .id
                    .clone()
                    .filter(|id| !candidate.greeted.contains(id))
                    && candidate.greeted.len() < GREETINGS_MAX
                {
                    candidate.greeted.push(id);
                    candidate.channel.send(greeting);
                }
            }
        }
        if self.candidates[first].greeted.is_empty() {
            self.promote(first);
        }
    }

    fn promote(&mut self, index: usize) {
        let mut winner = self.candidates.remove(index);
        self.dismiss_candidates();
        self.conversation.begin(&take(&mut winner.greeted));
        self.session = Some(winner);
    }

    /// Takes the servers' messages. Fails with the id of a session and a reason.
    fn consume(&mut self) -> Result<(), (u64, String)> {
        loop {
            let sessions = self.session.iter_mut().chain(&mut self.candidates);
            let next = sessions.enumerate().find_map(|(index, session)| {
                let line = session.channel.next_line()?;
                session.has_started = true;
                Some((index, line, &mut session.channel))
            });
            let Some((index, line, channel)) = next else {
                return Ok(());
            };
            let id = channel.session;
            match line {
                Line::Message(message) => {
                    if self.session.is_none() && message.id.is_some() {
                        self.promote(index);
                    }
                    self.conversation
                        .on_server(message)
                        .map_err(|reason| (id, reason))?;
                }
                Line::Refused(response) => channel.send(&response),
                Line::Other(_) => {
                    return Err((
                        id,
                        "the sharer has sent something other than JSON-RPC".into(),
                    ));
                }
            }
        }
    }

    fn send(&mut self, now: Instant) {
        if self
            .session
            .as_ref()
            .is_some_and(|session| self.takes_calls(session, now))
        {
            self.conversation.forward();
        }
        for message in self.conversation.to_server.drain(..) {
            if let Some(session) = &mut self.session {
                session.channel.send(&message);
            }
        }
        // Silence lets the sharer apply its limit to an absent host, and free the session when it is full.
        let is_silent = self.host_left_at.is_some_and(|at| now - at >= DOUBT_AFTER);
        for session in self.session.iter_mut().chain(&mut self.candidates) {
            if session.is_accepted && !is_silent {
                self.link
                    .transmit(&session.sharer, &mut session.channel, now);
            }
        }
    }

    fn takes_calls(&self, session: &Session, now: Instant) -> bool {
        let silence = session.channel.silence(now);
        let is_overdue = || {
            self.conversation
                .first_request_at()
                .is_some_and(|at| now - at >= FAILOVER_AFTER)
        };
        self.reaches(session)
            // Behind a long call, the host would give up before the caller can move.
            && (self.stopping != Some(session.sharer.id) || is_overdue())
            && silence < DOUBT_AFTER
            && self
                .woke_at
                .is_none_or(|at| now - at > silence + STALE_FRAMES)
    }

    fn describe(&self, session: &Session, event: &str) -> String {
        format!("`{}` on node {}: {event}", self.name, session.sharer.node)
    }

    fn fail(&mut self, id: u64, reason: &str, now: Instant) {
        // The answers that have arrived still count.
        if self.session.is_some() {
            let _ = self.consume();
        }
        let has_id = |session: &mut Session| session.channel.session == id;
        let candidate = self.candidates.extract_if(.., has_id).next();
        let Some(session) = candidate.or_else(|| self.session.take_if(has_id)) else {
            return;
        };
        let reason = self.describe(&session, reason);
        self.dismiss(&session);
        self.conversation.end(&reason);
        self.log.push(reason.clone());
        let failure = Failure {
            opened_at: session.opened_at,
            ended_at: now,
            reason,
        };
        self.failures.insert(session.sharer.id, failure);
    }

    fn leave(&mut self, reason: &str) {
        self.dismiss_candidates();
        if let Some(session) = self.session.take() {
            self.dismiss(&session);
            self.conversation.end(reason);
        }
    }

    fn dismiss_candidates(&mut self) {
        for candidate in take(&mut self.candidates) {
            self.dismiss(&candidate);
        }
    }

    fn dismiss(&self, session: &Session) {
        self.link.control(
            &session.sharer,
            session.channel.session,
            Kind::End(String::new()),
        );
    }
}

fn unanswered(silence: Duration) -> String {
    format!("the sharer has not answered for {} s", silence.as_secs())
}

/// A node that has just started needs a moment to learn of sharers, and hosts wait for 10 s or more.
const STAND_IN_AFTER: Duration = Duration::from_secs(3);
/// Leaves the next sharer half of the 10 s after which some hosts give up.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Further handshakes wait until a candidate has answered one.
const GREETINGS_MAX: usize = 16;
/// How long a request waits for a sharer to appear, which covers a restart.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a request waits for the node, for a session to be accepted, or for one of several sharers.
const FAILOVER_AFTER: Duration = Duration::from_secs(15);
/// The pause before an idle host returns to a sharer that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// Frames that arrive this soon after a sleep may be old, and do not prove that the session still exists.
const STALE_FRAMES: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests;
