//! `tidings mcp use`: chooses a sharer, and joins the host with a session there.

use std::collections::HashMap;
use std::future::poll_fn;
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tidings_servers::api::McpAgentName;
use tokio::io::{Stdin, Stdout, stdin, stdout};
use tokio::time::{Instant, timeout};

use super::channel::{Channel, Frame, Kind, SILENCE_MAX};
use super::conversation::Conversation;
use super::endpoint::{Endpoint, Event, Remote, UNVERIFIED};
use super::lines::{LINE_BYTES_MAX, Line};
use super::pipe::{Pipe, Piped};
use super::roster::PeerId;
use super::rpc::{PARSE_ERROR, Rpc};
use crate::cli::client::nats::ClientArgs;
use crate::cli::output;
use crate::cli::signals::StopSignals;

/// Serve a shared MCP server on standard input and output, as if it ran on this machine
///
/// Give this command to an MCP host. It uses the sharer with the fewest sessions, and another one if
/// that sharer ends. Unless you name another node, it runs `tidings start` to get its node.
#[derive(Debug, Args)]
pub(crate) struct UseArgs {
    /// The name under which the server is shared
    name: McpAgentName,
    /// Also use sharers on nodes without identities, although your own node has identities
    #[arg(long)]
    allow_unverified: bool,
    #[command(flatten)]
    client: ClientArgs,
}

struct Caller {
    name: String,
    allows_unverified: bool,
    endpoint: Endpoint,
    host: Pipe<Stdin, Stdout>,
    conversation: Conversation,
    session: Option<Session>,
    /// The last failed session with each sharer, for [`RETRY_PAUSE`].
    failures: HashMap<PeerId, Failure>,
    started_at: Instant,
    has_reported_absence: bool,
}

struct Session {
    sharer: Remote,
    channel: Channel,
    opened_at: Instant,
    is_accepted: bool,
}

struct Failure {
    opened_at: Instant,
    ended_at: Instant,
    reason: String,
}

pub(crate) async fn use_server(args: UseArgs) -> anyhow::Result<()> {
    let mut signals = StopSignals::listen()?;
    let mut caller = Caller {
        name: args.name.to_string(),
        allows_unverified: args.allow_unverified,
        endpoint: Endpoint::new(args.client, args.name.to_string(), None, false),
        host: Pipe::new(stdin(), stdout()),
        conversation: Conversation::default(),
        session: None,
        failures: HashMap::new(),
        started_at: Instant::now(),
        has_reported_absence: false,
    };
    let result = tokio::select! {
        result = caller.run() => result,
        _ = signals.next() => Ok(()),
    };
    let reason = match &result {
        Ok(()) => "the host has closed the connection".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    caller.leave(&reason);
    caller
        .conversation
        .refuse(&reason, Duration::ZERO, Instant::now());
    caller.send(Instant::now());
    let _ = tokio::join!(
        caller.endpoint.close(),
        timeout(PATIENCE, caller.host.flush())
    );
    result
}

impl Caller {
    async fn run(&mut self) -> anyhow::Result<()> {
        let mut closed_at: Option<Instant> = None;
        // A script may close its end right after its last request.
        while closed_at
            .is_none_or(|at| self.conversation.awaits_answers() && at.elapsed() < 2 * PATIENCE)
        {
            let unsent = self
                .session
                .as_ref()
                .map_or(0, |session| session.channel.backlog());
            let may_read = unsent + self.conversation.backlog() < LINE_BYTES_MAX
                && self.host.backlog() < 2 * LINE_BYTES_MAX;
            tokio::select! {
                event = self.endpoint.next() => match event? {
                    Event::Frame(sharer, frame) => self.on_frame(sharer, frame, Instant::now()),
                    Event::Tick(ended) => self.on_tick(&ended, Instant::now()),
                    Event::Changed => {}
                },
                piped = poll_fn(|context| self.host.poll(context, may_read)) => match piped {
                    Piped::Line(Line::Message(message)) => self.conversation.on_host(message, Instant::now()),
                    Piped::Line(Line::Refused(response)) => self.host.send(&response),
                    Piped::Line(Line::Other(_)) => {
                        self.host.send(&Rpc::error(&Value::Null, PARSE_ERROR, "the line is not JSON-RPC"));
                    }
                    Piped::Drained => {}
                    Piped::Closed => closed_at = Some(Instant::now()),
                },
            }
            let now = Instant::now();
            if !self.host.is_full()
                && let Err(reason) = self.consume()
            {
                self.fail(&reason, now);
            }
            if self.session.is_none() && self.conversation.needs_session() {
                self.open(now);
            }
            self.send(now);
        }
        Ok(())
    }

    fn on_frame(&mut self, sharer: Remote, frame: Frame, now: Instant) {
        let Some(session) = self.session.as_mut().filter(|session| {
            session.channel.session == frame.session
                && (!session.is_accepted || session.sharer.identity == sharer.identity)
        }) else {
            return;
        };
        if let Kind::End(reason) = frame.kind {
            return self.fail(&reason, now);
        }
        let has_identities = self.endpoint.node.is_some_and(|node| node.has_identities);
        if sharer.identity == UNVERIFIED && has_identities && !self.allows_unverified {
            return self.fail(
                "the sharer has no identity; `tidings mcp use --allow-unverified` accepts that",
                now,
            );
        }
        session.sharer = sharer;
        session.channel.receive(&frame, now);
        if !session.is_accepted {
            session.is_accepted = true;
            self.conversation.begin();
        }
    }

    fn on_tick(&mut self, ended: &[String], now: Instant) {
        self.failures
            .retain(|_, failure| now - failure.ended_at < RETRY_PAUSE);
        let Some(session) = &self.session else { return };
        let silence = session.channel.silence(now);
        let should_move = silence >= FAILOVER_AFTER
            && self.conversation.awaits_answers()
            && (!session.is_accepted || self.choose().is_some());
        if ended.contains(&session.sharer.member) {
            self.fail("the sharer has ended", now);
        } else if should_move || silence >= SILENCE_MAX {
            self.fail(
                &format!("the sharer has not answered for {} s", silence.as_secs()),
                now,
            );
        } else if !session.is_accepted && self.endpoint.reaches(&session.sharer) {
            self.endpoint
                .control(&session.sharer, session.channel.session, Kind::Open);
        }
    }

    /// Returns the least busy other sharer. One that has failed comes last, and is tried once for a request.
    fn choose(&self) -> Option<Remote> {
        let current = self.session.as_ref().map(|session| session.sharer.id);
        let asked_at = self.conversation.first_request_at();
        let ranked = self
            .endpoint
            .roster
            .present
            .iter()
            .filter_map(|(member, peer)| {
                let load = peer.load.filter(|_| Some(peer.id) != current)?;
                let tried_at = self.failures.get(&peer.id).map(|failure| failure.opened_at);
                let rank = (
                    tried_at,
                    load.sessions >= load.sessions_max,
                    load.sessions,
                    rand::random::<u32>(),
                );
                (tried_at <= asked_at).then_some((rank, member, peer))
            });
        let (_, member, peer) = ranked.min_by_key(|(rank, ..)| *rank)?;
        Some(Remote {
            id: peer.id,
            member: member.clone(),
            identity: UNVERIFIED.to_owned(),
            node: peer.node.clone(),
        })
    }

    /// Asks a sharer for a session, or answers the host without one.
    fn open(&mut self, now: Instant) {
        let sharers = self.endpoint.roster.present.values();
        if let Some(sharer) = self.choose() {
            let channel = Channel::new(rand::random(), now);
            self.endpoint.control(&sharer, channel.session, Kind::Open);
            self.session = Some(Session {
                sharer,
                channel,
                opened_at: now,
                is_accepted: false,
            });
            self.has_reported_absence = false;
        } else if let Some(Failure { reason, .. }) = sharers
            .filter_map(|peer| self.failures.get(&peer.id))
            .max_by_key(|failure| failure.ended_at)
        {
            self.conversation.refuse(reason, Duration::ZERO, now);
        } else if self.endpoint.node.is_some() {
            self.do_without(
                "nobody shares it; see `tidings mcp list`",
                STAND_IN_AFTER,
                PATIENCE,
                now,
            );
        } else {
            self.do_without(
                "the Tidings node does not answer",
                2 * STAND_IN_AFTER,
                FAILOVER_AFTER,
                now,
            );
        }
    }

    /// Answers the host without a sharer, once this process has run for `delay`.
    fn do_without(&mut self, cause: &str, delay: Duration, patience: Duration, now: Instant) {
        if now - self.started_at < delay {
            return;
        }
        let reason = format!("`{}` is not available, because {cause}", self.name);
        if !std::mem::replace(&mut self.has_reported_absence, true) {
            output::write_stderr(&reason);
        }
        self.conversation.stand_in(&self.name);
        self.conversation.refuse(&reason, patience, now);
    }

    /// Takes the server's messages from the session.
    fn consume(&mut self) -> Result<(), String> {
        while let Some(session) = &mut self.session
            && let Some(line) = session.channel.next_line()
        {
            match line {
                Line::Message(message) => self.conversation.on_server(message)?,
                Line::Refused(response) => session.channel.send(&response),
                Line::Other(_) => {
                    return Err("the sharer has sent something other than JSON-RPC".into());
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, now: Instant) {
        if let Some(session) = self.session.as_mut().filter(|session| session.is_accepted) {
            if self.endpoint.reaches(&session.sharer) && session.channel.silence(now) < DOUBT_AFTER
            {
                self.conversation.forward();
            }
            for message in self.conversation.to_server.drain(..) {
                session.channel.send(&message);
            }
            self.endpoint
                .transmit(&session.sharer, &mut session.channel, now);
        }
        for message in self.conversation.to_host.drain(..) {
            self.host.send(&message);
        }
    }

    fn fail(&mut self, reason: &str, now: Instant) {
        // The answers that have arrived still count.
        let _ = self.consume();
        if let Some(Session {
            sharer, opened_at, ..
        }) = &self.session
        {
            let reason = format!("`{}` on node {}: {reason}", self.name, sharer.node);
            output::write_stderr(&reason);
            self.failures.insert(
                sharer.id,
                Failure {
                    opened_at: *opened_at,
                    ended_at: now,
                    reason: reason.clone(),
                },
            );
            self.leave(&reason);
        }
    }

    fn leave(&mut self, reason: &str) {
        if let Some(Session {
            sharer, channel, ..
        }) = self.session.take()
        {
            self.endpoint
                .control(&sharer, channel.session, Kind::End(String::new()));
            self.conversation.end(reason);
        }
    }
}

/// A node that has just started needs a moment to learn of sharers, and hosts wait for 10 s or more.
const STAND_IN_AFTER: Duration = Duration::from_secs(3);
/// How long a request waits for a sharer to appear, which covers a restart.
const PATIENCE: Duration = Duration::from_secs(5);
/// After this silence, new calls are held back, so that another session can still take them.
const DOUBT_AFTER: Duration = Duration::from_secs(3);
/// How long a request waits for the node, for a session to be accepted, or for one of several sharers.
const FAILOVER_AFTER: Duration = Duration::from_secs(15);
/// The pause before an idle host returns to a sharer that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
