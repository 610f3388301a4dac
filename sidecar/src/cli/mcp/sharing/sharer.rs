//! `tidings mcp share`: admits sessions, and joins them with the processes of the server.
//!
//! Each [`session`] decides what may pass between its caller and the server. A process is never
//! replaced within a session, because the end of the session tells the caller that its state is lost.

mod common;
mod health;
mod inspection;
mod log;
mod options;
mod session;
mod tools;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use itertools::Itertools;
use tidings_servers::api::McpAgentName;
use tidings_servers::sharing::caller::Link;
use tokio::time::Instant;

use self::common::Common;
use self::health::{Health, OVERDUE_AFTER};
use self::log::{log, log_session};
use self::options::{Options, Revision};
use self::session::{Session, is_work};
use super::channel::{Frame, Kind};
use super::endpoint::{Endpoint, Event, Remote, UNVERIFIED};
use super::lines::LINE_BYTES_MAX;
use super::process::{self, Output};
use super::roster::Load;
use super::rpc::REQUESTS_MAX;
use crate::cli::client::nats::ClientArgs;
use crate::cli::signals::StopSignals;

/// Offer an MCP server that speaks on standard input and output to the hosts of the whole cluster
///
/// Hosts reach the server with `tidings mcp use NAME`, and each gets a process of its own. Several
/// machines may share one name. The command logs the caller and the tool of each call on standard
/// error. Unless you name another node, it runs `tidings start` to get its node.
#[derive(Debug, Args)]
pub(crate) struct ShareArgs {
    /// The name under which hosts find the server
    name: McpAgentName,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    client: ClientArgs,
}

struct Sharer {
    name: String,
    options: Options,
    endpoint: Endpoint,
    sessions: BTreeMap<u64, Session>,
    /// With `--shared`, the process of all sessions. Otherwise it only shows whether a failing server
    /// works again.
    common: Option<Common>,
    /// The revision that each `--shared` process is offered first. No process starts before it is known.
    revision: Option<Revision>,
    /// The processes that are ending. They count towards `--sessions-max`.
    stopping: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    health: Health,
    ticked_at: Instant,
    signalled_at: Option<Instant>,
}

pub(crate) async fn share(
    ShareArgs {
        name,
        options,
        client,
    }: ShareArgs,
) -> anyhow::Result<()> {
    let program = Path::new(&options.command[0]);
    ensure!(
        process::exists(program),
        "cannot find the program {}",
        program.display()
    );
    let mut signals = StopSignals::listen()?;
    let mut sharer = Sharer {
        name: name.to_string(),
        endpoint: Endpoint::new(
            client,
            name.to_string(),
            Some(idle_load(&options)),
            !options.allow_unverified,
        ),
        revision: options.revision,
        options,
        sessions: BTreeMap::new(),
        common: None,
        stopping: FuturesUnordered::new(),
        health: Health::default(),
        ticked_at: Instant::now(),
        signalled_at: None,
    };
    let result = loop {
        tokio::select! {
            result = sharer.run() => break result,
            _ = signals.next() => match sharer.signalled_at {
                None => sharer.on_signal(Instant::now()),
                Some(_) => break Ok(()),
            },
        }
    };
    sharer.end_where(|_| Some(ENDED));
    sharer.stop_common();
    tokio::join!(sharer.endpoint.close(), sharer.stopping.count());
    result
}

impl Sharer {
    /// Dropping the future loses nothing.
    async fn run(&mut self) -> anyhow::Result<()> {
        while self
            .signalled_at
            .is_none_or(|at| !self.sessions.is_empty() && at.elapsed() < self.options.stop_timeout)
        {
            let was_connected = self.endpoint.node.is_some();
            let outputs = poll_fn(|context| {
                poll_processes(&mut self.sessions, self.common.as_mut(), context)
            });
            tokio::select! {
                event = self.endpoint.next() => match event? {
                    Event::Frame(caller, frame) => self.on_frame(caller, &frame, Instant::now()),
                    Event::Tick(ended) => self.on_tick(&ended, Instant::now()),
                    Event::Changed => {}
                },
                outputs = outputs => for (session, output) in outputs {
                    self.on_output(session, output);
                },
                Some(()) = self.stopping.next() => {}
            }
            if self.endpoint.node.is_some() && !was_connected {
                log(format_args!(
                    "sharing; hosts can run `tidings mcp use {}`",
                    self.name
                ));
            }
            let now = Instant::now();
            if self.options.shared && self.revision.is_none() {
                self.start_for_first_host(now);
            }
            self.consume(now);
            self.send(now);
        }
        Ok(())
    }

    fn on_signal(&mut self, now: Instant) {
        log("finishing the running calls; a second signal ends them");
        self.signalled_at = Some(now);
        for session in self.sessions.values_mut() {
            session.channel.stop(now);
        }
        self.announce();
    }

    fn on_frame(&mut self, caller: Remote, frame: &Frame, now: Instant) {
        let id = frame.session;
        match (self.sessions.get_mut(&id), &frame.kind) {
            (Some(session), _) if session.caller.identity != caller.identity => {}
            (_, Kind::End(_)) => self.end(id, "the caller has left"),
            (Some(session), _) if !session.may_continue(&caller) => {
                self.end(id, "the caller has reconnected with other rights");
            }
            (Some(session), _) => session.on_frame(caller, frame, now),
            (None, Kind::Open) => {
                if let Err(reason) = self.open(&caller, id, now) {
                    log_session(&caller, id, format_args!("is refused: {reason}"));
                    self.endpoint.control(&caller, id, Kind::End(reason));
                }
            }
            (None, _) => {
                self.endpoint
                    .control(&caller, id, Kind::End("the session has expired".into()))
            }
        }
    }

    /// Begins a session, refuses it, or does nothing until the caller asks again.
    fn open(&mut self, caller: &Remote, id: u64, now: Instant) -> Result<(), String> {
        let has_identities = self.endpoint.node.is_none_or(|node| node.has_identities);
        if caller.identity == UNVERIFIED && has_identities && !self.options.allow_unverified {
            return Err("the caller's node has no identities, and the sharer runs without --allow-unverified".into());
        }
        if self.signalled_at.is_some() {
            return Err("the sharer is stopping".into());
        }
        // The death of a caller that is not in the roster yet could go unnoticed.
        if !self.endpoint.reaches(caller) {
            return Ok(());
        }
        self.evict_if_full(caller, now)?;
        if !self.options.shared {
            self.stop_common();
        }
        if !self.has_capacity() {
            return Ok(());
        }
        if let Some(revision) = self.revision
            && self.common.is_none()
        {
            let common = Common::spawn(&self.options, revision);
            self.common = Some(common.inspect_err(|_| self.health.fail())?);
        }
        let session = Session::begin(id, caller, &self.name, &self.options)
            .inspect_err(|_| self.health.fail())?;
        session.log("begins");
        self.sessions.insert(id, session);
        self.announce();
        Ok(())
    }

    /// A dead caller looks like one that sleeps, and must not lock out the others until its expiry.
    fn evict_if_full(&mut self, caller: &Remote, now: Instant) -> Result<(), String> {
        let max = self.options.sessions_max;
        if self.sessions.len() < max.into() {
            return Ok(());
        }
        let protected_for = (self.options.session_expiry / 10).min(EVICTION_AFTER);
        let silent = self.sessions.values().filter(|Session { channel, .. }| {
            channel.is_away(now) && channel.silence(now) >= protected_for
        });
        let evicted =
            silent.max_by_key(|session| (session.open.is_empty(), session.channel.silence(now)));
        if let Some(Session { channel, .. }) = evicted {
            self.end(
                channel.session,
                "the caller was silent, and another one needed its place",
            );
        } else if let Some(id) = self.surplus_session(&caller.identity) {
            self.end(
                id,
                "its identity has most of the sessions, and another one needed a place",
            );
        } else if self
            .sessions
            .values()
            .all(|session| self.endpoint.reaches(&session.caller))
        {
            return Err(format!(
                "the sharer has reached its limit of sessions (--sessions-max {max})"
            ));
        }
        Ok(())
    }

    /// Returns an idle session to evict in favour of this identity. The session belongs to another
    /// identity that has more than half of all sessions. So one identity may use every session, but
    /// only while nobody else needs one.
    fn surplus_session(&self, identity: &str) -> Option<u64> {
        let sessions = self.sessions.values();
        let counts = sessions.counts_by(|session| &*session.caller.identity);
        let kept = (self.sessions.len() / 2).max(counts.get(identity).unwrap_or(&0) + 1);
        let idle = self.sessions.iter().filter(|(_, session)| {
            session.open.is_empty() && counts[&*session.caller.identity] > kept
        });
        idle.min_by_key(|(_, session)| session.worked_at)
            .map(|(id, _)| *id)
    }

    fn has_capacity(&self) -> bool {
        // The former common process may still hold a port or a lock that the next one needs.
        let awaits_exit = self.options.shared && !self.stopping.is_empty();
        !awaits_exit && self.sessions.len() + self.stopping.len() < self.options.sessions_max.into()
    }

    fn on_tick(&mut self, ended: &[String], now: Instant) {
        let expiry = self.options.session_expiry;
        let is_stopping = self.signalled_at.is_some();
        self.end_where(
            |Session {
                 caller,
                 channel,
                 open,
                 ..
             }| {
                if ended.contains(&caller.member) && !channel.is_away(now) {
                    Some("the caller's connection has ended")
                } else if channel.silence(now) >= expiry {
                    Some("the caller was silent for too long")
                } else {
                    (is_stopping && open.is_empty() && channel.is_settled(now)).then_some(ENDED)
                }
            },
        );
        let step = (now - self.ticked_at).min(STEP_MAX);
        self.ticked_at = now;
        self.watch_common(step, now);
        self.watch_starts(step);
        self.announce();
    }

    fn watch_common(&mut self, step: Duration, now: Instant) {
        let Some(common) = &mut self.common else {
            return;
        };
        let open = self
            .sessions
            .values()
            .flat_map(|session| session.open.values());
        let held = self
            .sessions
            .values()
            .filter(|session| !session.has_asked && common.holds_new_sessions());
        let open: Vec<_> = open.copied().chain(held.map(|_| now)).collect();
        let was_overdue = common.liveness.is_overdue();
        common.on_tick(step, &open, now);
        if common.multiplexer.needs_handshake() {
            self.fail(None, "cannot start the server again");
        } else if common.liveness.is_blocked(&open, self.options.hang_timeout) {
            self.fail(
                None,
                "the server was blocked for too long (--hang-timeout), and is restarted",
            );
        } else if common.liveness.is_overdue() && !was_overdue {
            log("the server is busy or blocked, so new hosts prefer other sharers");
        }
    }

    /// Watches the processes that have not answered yet, and starts one on trial when that is due.
    fn watch_starts(&mut self, step: Duration) {
        let own = self.sessions.iter_mut().filter_map(|(id, session)| {
            let time = session.starting_for.as_mut()?;
            *time += step;
            Some((Some(*id), *time))
        });
        let common = self
            .common
            .as_ref()
            .and_then(|common| Some((None, common.starting_for?)));
        let starting: Vec<_> = own.chain(common).collect();
        for &(id, time) in &starting {
            if time >= self.options.hang_timeout.max(START_TIMEOUT_MIN) {
                self.fail(
                    id,
                    "the server has not answered its handshake in time (--hang-timeout)",
                );
            } else if time >= OVERDUE_AFTER && time - step < OVERDUE_AFTER {
                log(
                    "the server has not answered its handshake yet, so new hosts prefer other sharers",
                );
                self.health.fail();
            }
        }
        let may_try = starting.is_empty() && self.common.is_none() && self.signalled_at.is_none();
        if may_try && self.has_capacity() && self.health.tick(step) {
            log("starting the server to see whether it works again");
            let revision = self.revision.unwrap_or(Revision::Handshake);
            self.common = Common::spawn(&self.options, revision).map_err(log).ok();
        }
    }

    /// Handles the output of a session's process, or else of the common one.
    fn on_output(&mut self, id: Option<u64>, output: Output) {
        match output {
            Output::Message(message) => {
                if let Some(id) = id {
                    let session = self.sessions.get_mut(&id);
                    if session.is_some_and(|session| session.on_server(message)) {
                        self.recover();
                    }
                } else if let Some(common) = &mut self.common {
                    common.on_server(message);
                    if common.multiplexer.is_ready() {
                        self.recover();
                    }
                }
            }
            Output::Other(text) => log(format_args!(
                "the server wrote a line that is not JSON-RPC: {text:?}"
            )),
            Output::Failed(reason) => self.fail(id, &reason),
            Output::Progress => {}
        }
    }

    fn recover(&mut self) {
        if self.health.is_failing() {
            log("the server answers again");
            self.health.recover();
        }
        if !self.options.shared {
            self.stop_common();
        }
    }

    fn fail(&mut self, id: Option<u64>, reason: &str) {
        // Older servers exit on `server/discover`. No caller's message has reached that process.
        if self
            .common
            .take_if(|common| common.multiplexer.is_discovering())
            .is_some()
        {
            log(
                "the server does not start with revision 2026-07-28; trying again as with --revision 2025",
            );
            self.common = Common::spawn(&self.options, Revision::Handshake).ok();
            if self.common.is_some() {
                return;
            }
        }
        self.health.fail();
        if id.is_none() {
            log(reason);
            self.stop_common();
        }
        for (&own, session) in &mut self.sessions {
            if self.options.shared || id == Some(own) {
                session.failure = Some(reason.to_owned());
                session.starting_for = None;
                session.open.clear();
                self.stopping.extend(
                    session
                        .process
                        .take()
                        .map(|process| process.stop().boxed_local()),
                );
            }
        }
    }

    /// A server may behave differently in each revision, and a process speaks only one. With the first
    /// host's revision, hosts of that kind get what a direct connection would give them.
    fn start_for_first_host(&mut self, now: Instant) {
        let mut sessions = self.sessions.values_mut();
        let Some(request) = sessions.find_map(|session| session.peek_first_request(now)) else {
            return;
        };
        let revision = Revision::of(request);
        self.revision = Some(revision);
        match Common::spawn(&self.options, revision) {
            Ok(common) => self.common = Some(common),
            Err(reason) => self.fail(None, &reason),
        }
    }

    /// Passes the callers' messages to the processes that have capacity.
    fn consume(&mut self, now: Instant) {
        for (&id, session) in &mut self.sessions {
            if !self.options.shared {
                session.feed_process(now);
            } else if let Some(common) = &mut self.common
                && session.failure.is_none()
                && common.multiplexer.is_ready()
                && !common.process.pipe.is_full()
                && (session.has_asked || !common.holds_new_sessions())
            {
                // One listen can become many requests.
                while common.multiplexer.outbox.to_server.len() < REQUESTS_MAX
                    && let Some(message) = session.next_message(now)
                {
                    if !session.has_asked
                        && self.options.revision.is_none()
                        && self.revision == Some(common.revision())
                        && Revision::of(&message) != common.revision()
                    {
                        session.log(MIXED_REVISIONS);
                    }
                    session.has_asked = true;
                    if is_work(&message) {
                        common.liveness.on_request();
                    }
                    common.multiplexer.on_caller(id, message);
                }
            }
        }
    }

    fn send(&mut self, now: Instant) {
        if let Some(Common {
            process,
            multiplexer,
            ..
        }) = &mut self.common
        {
            for message in multiplexer.outbox.to_server.drain(..) {
                process.pipe.send(&message);
            }
            for (id, message) in multiplexer.outbox.to_callers.drain(..) {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.on_server(message);
                }
            }
        }
        for session in self.sessions.values_mut() {
            self.endpoint
                .transmit(&session.caller, &mut session.channel, now);
        }
        self.end_where(|session| match session.channel.backlog() {
            0 => session.failure.as_deref(),
            // The common process cannot wait for one caller.
            bytes => (bytes > 2 * LINE_BYTES_MAX)
                .then_some("more than 128 MiB of results were waiting for the caller"),
        });
    }

    fn end_where(&mut self, reason: impl Fn(&Session) -> Option<&str>) {
        let ended = self
            .sessions
            .iter()
            .filter_map(|(id, session)| Some((*id, reason(session)?.to_owned())));
        for (id, reason) in ended.collect::<Vec<_>>() {
            self.end(id, &reason);
        }
    }

    fn end(&mut self, id: u64, reason: &str) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        session.log(format_args!("ends: {reason}"));
        self.endpoint
            .control(&session.caller, id, Kind::End(reason.to_owned()));
        self.stopping
            .extend(session.process.map(|process| process.stop().boxed_local()));
        if let Some(common) = &mut self.common {
            common.multiplexer.end(id);
        }
        self.announce();
    }

    fn stop_common(&mut self) {
        if let Some(common) = self.common.take() {
            self.stopping.push(common.process.stop().boxed_local());
        }
    }

    /// Updates the metadata that callers and `tidings mcp list` see.
    fn announce(&self) {
        let is_overdue = |common: &Common| common.liveness.is_overdue();
        let mut load = Load {
            sessions: self.sessions.len(),
            failing: self.health.is_failing() || self.common.as_ref().is_some_and(is_overdue),
            stopping: self.signalled_at.is_some(),
            ..idle_load(&self.options)
        };
        if load.failing || load.stopping {
            load.limit = Some(std::mem::take(&mut load.sessions_max));
        }
        self.endpoint
            .load
            .send_if_modified(|announced| announced.replace(load) != Some(load));
    }
}

fn idle_load(options: &Options) -> Load {
    Load {
        sessions: 0,
        sessions_max: options.sessions_max.into(),
        limit: None,
        shared: options.shared,
        failing: false,
        stopping: false,
        session_expiry_secs: options.session_expiry.as_secs(),
    }
}

/// Takes one output of each process that has any, so that a busy process delays no other.
fn poll_processes(
    sessions: &mut BTreeMap<u64, Session>,
    common: Option<&mut Common>,
    context: &mut Context<'_>,
) -> Poll<Vec<(Option<u64>, Output)>> {
    let own = sessions.iter_mut().filter_map(|(id, session)| {
        Some((
            Some(*id),
            session.process.as_mut()?,
            session.channel.backlog() == 0,
        ))
    });
    let mut outputs = Vec::new();
    for (id, process, may_read) in own.chain(common.map(|common| (None, &mut common.process, true)))
    {
        if let Poll::Ready(output) = process.poll(context, may_read) {
            outputs.push((id, output));
        }
    }
    match outputs.is_empty() {
        true => Poll::Pending,
        false => Poll::Ready(outputs),
    }
}

const ENDED: &str = "the sharer has ended";
const MIXED_REVISIONS: &str = "speaks a different revision than the first host; \
    if it misses changes or elicitation, choose the server's revision with --revision";
/// Covers an outage of 30 s, and the time that nodes then need to find each other.
const EVICTION_AFTER: Duration = Duration::from_secs(40);
/// A longer time between two ticks means that the sharer was paused.
const STEP_MAX: Duration = Duration::from_millis(500);
/// A `--hang-timeout` that suits quick tools must not keep the server from starting.
const START_TIMEOUT_MIN: Duration = Duration::from_secs(30);
