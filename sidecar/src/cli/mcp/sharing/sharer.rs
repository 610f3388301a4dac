//! `tidings mcp share`: admits sessions, and joins them with the processes of the server.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::future::poll_fn;
use std::path::Path;
use std::task::{Context, Poll};

use anyhow::ensure;
use clap::{Args, value_parser};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tidings_servers::api::McpAgentName;
use tokio::time::Instant;

use super::channel::{Channel, Frame, Kind, SILENCE_MAX};
use super::endpoint::{EVERYBODY, Endpoint, Event, Remote, UNVERIFIED};
use super::lines::{LINE_BYTES_MAX, Line};
use super::multiplexer::Multiplexer;
use super::process::{self, Output, Process};
use super::revision::CAPABILITIES;
use super::roster::Load;
use super::rpc::{METHOD_NOT_FOUND, Rpc};
use super::sharer_log::{log, log_session};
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

#[derive(Debug, Args)]
struct Options {
    /// The server's program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Serve all sessions from one process, without sampling, elicitation, roots, logging and tasks
    #[arg(long)]
    shared: bool,
    /// The most sessions at a time, and so the most processes. Further hosts get an error
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u16).range(1..=1024))]
    sessions_max: u16,
    /// Serve callers without an identity: everybody who can connect to a node that has no identities
    #[arg(long)]
    allow_unverified: bool,
    /// Hide the hosts' roots from the server, so that a caller cannot choose its directories
    #[arg(long)]
    no_roots: bool,
    /// Only log the server's lines that are not JSON-RPC, instead of ending the session
    #[arg(long)]
    skip_other_output: bool,
}

struct Sharer {
    options: Options,
    endpoint: Endpoint,
    sessions: BTreeMap<u64, Session>,
    /// With `--shared`, the process of all sessions. The first session starts it.
    common: Option<(Process, Multiplexer)>,
    /// The processes that are ending. They count towards `--sessions-max`.
    stopping: FuturesUnordered<LocalBoxFuture<'static, ()>>,
}

struct Session {
    caller: Remote,
    channel: Channel,
    process: Option<Process>,
    /// Why the server has failed. The session ends once the server's last messages are sent.
    failure: Option<String>,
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
        endpoint: Endpoint::new(
            client,
            name.to_string(),
            Some(options.idle_load()),
            !options.allow_unverified,
        ),
        options,
        sessions: BTreeMap::new(),
        common: None,
        stopping: FuturesUnordered::new(),
    };
    let result = tokio::select! {
        result = sharer.run(&name) => result,
        _ = signals.next() => Ok(()),
    };
    sharer.end_where(|_| Some("the sharer has ended"));
    sharer.stop_common();
    tokio::join!(sharer.endpoint.close(), sharer.stopping.count());
    result
}

impl Options {
    fn idle_load(&self) -> Load {
        Load {
            sessions: 0,
            sessions_max: self.sessions_max.into(),
            shared: self.shared,
            failing: false,
        }
    }
}

impl Sharer {
    async fn run(&mut self, name: &McpAgentName) -> anyhow::Result<()> {
        loop {
            let was_connected = self.endpoint.node.is_some();
            let outputs = poll_fn(|context| {
                poll_processes(&mut self.sessions, self.common.as_mut(), context)
            });
            tokio::select! {
                event = self.endpoint.next() => match event? {
                    Event::Frame(caller, frame) => self.on_frame(caller, &frame),
                    Event::Tick(ended) => self.on_tick(&ended, Instant::now()),
                    Event::Changed => {}
                },
                outputs = outputs => for (session, output) in outputs {
                    self.on_output(session, output);
                },
                Some(()) = self.stopping.next() => {}
            }
            if let Some(node) = self.endpoint.node.filter(|_| !was_connected) {
                if !node.has_identities {
                    log(format_args!("warning: {EVERYBODY}"));
                }
                log(format_args!(
                    "sharing; hosts can run `tidings mcp use {name}`"
                ));
            }
            self.consume();
            self.send(Instant::now());
        }
    }

    fn on_frame(&mut self, caller: Remote, frame: &Frame) {
        let id = frame.session;
        match (self.sessions.get_mut(&id), &frame.kind) {
            (Some(session), _) if session.caller.identity != caller.identity => {}
            (_, Kind::End(_)) => self.end(id, "the caller has left"),
            (Some(session), _) => {
                session.caller = caller;
                session.channel.receive(frame, Instant::now());
            }
            (None, Kind::Open) => {
                if let Err(reason) = self.open(&caller, id) {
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
    fn open(&mut self, caller: &Remote, id: u64) -> Result<(), String> {
        if caller.identity == UNVERIFIED && !self.options.allow_unverified {
            return Err("the caller's node has no identities, and the sharer runs without --allow-unverified".into());
        }
        let max = usize::from(self.options.sessions_max);
        if self
            .sessions
            .values()
            .filter(|session| self.endpoint.reaches(&session.caller))
            .count()
            >= max
        {
            return Err(format!(
                "the sharer has reached its limit of sessions (--sessions-max {max})"
            ));
        }
        // The death of a caller that is not in the roster yet could go unnoticed.
        if !self.endpoint.reaches(caller) || self.sessions.len() + self.stopping.len() >= max {
            return Ok(());
        }
        let spawn = || {
            Process::spawn(&self.options.command)
                .map_err(|error| format!("cannot start the server: {error}"))
        };
        if self.options.shared && self.common.is_none() {
            self.common = Some((spawn()?, Multiplexer::new()));
        }
        let session = Session {
            caller: caller.clone(),
            channel: Channel::new(id, Instant::now()),
            process: (!self.options.shared).then(spawn).transpose()?,
            failure: None,
        };
        self.sessions.insert(id, session);
        log_session(caller, id, "begins");
        self.announce(|load| load.sessions = self.sessions.len());
        Ok(())
    }

    fn on_tick(&mut self, ended: &[String], now: Instant) {
        self.end_where(|session| match ended.contains(&session.caller.member) {
            true => Some("the caller's connection has ended"),
            false => (session.channel.silence(now) >= SILENCE_MAX)
                .then_some("the caller was silent for too long"),
        });
    }

    /// Handles the output of a session's process, or else of the common one.
    fn on_output(&mut self, id: Option<u64>, output: Output) {
        match output {
            Output::Message(message) => {
                self.announce(|load| load.failing = false);
                if let Some((_, multiplexer)) = &mut self.common {
                    multiplexer.on_server(message);
                } else if let Some(session) = id.and_then(|id| self.sessions.get_mut(&id)) {
                    match (&message.id, &mut session.process) {
                        (Some(id), Some(process))
                            if self.options.no_roots && message.is("roots/list") =>
                        {
                            process.pipe.send(&Rpc::error(
                                id,
                                METHOD_NOT_FOUND,
                                "the host has no roots",
                            ));
                        }
                        _ => session.channel.send(&message),
                    }
                }
            }
            Output::Other(text) => {
                log(format_args!(
                    "the server wrote a line that is not JSON-RPC: {text:?}"
                ));
                if !self.options.skip_other_output {
                    self.fail(id, OTHER_OUTPUT);
                }
            }
            Output::Failed(reason) => self.fail(id, &reason),
            Output::Progress => {}
        }
    }

    fn fail(&mut self, id: Option<u64>, reason: &str) {
        self.stop_common();
        self.announce(|load| load.failing = true);
        if self.sessions.is_empty() {
            log(reason);
        }
        for (_, session) in self
            .sessions
            .iter_mut()
            .filter(|(own, _)| id.is_none_or(|id| id == **own))
        {
            session.failure = Some(reason.to_owned());
            self.stopping.extend(
                session
                    .process
                    .take()
                    .map(|process| process.stop().boxed_local()),
            );
        }
    }

    /// Passes the callers' messages to the processes that have capacity.
    fn consume(&mut self) {
        for (&id, session) in self
            .sessions
            .iter_mut()
            .filter(|(_, session)| session.failure.is_none())
        {
            if let Some(process) = &mut session.process {
                while !process.pipe.is_full()
                    && let Some(message) = next_message(&session.caller, &mut session.channel)
                {
                    if !self.options.no_roots {
                        process.pipe.send(&message);
                    } else if !message.is("notifications/roots/list_changed") {
                        process.pipe.send(&without_roots(message));
                    }
                }
            } else if let Some((process, multiplexer)) = &mut self.common
                && multiplexer.is_ready()
                && !process.pipe.is_full()
            {
                while let Some(message) = next_message(&session.caller, &mut session.channel) {
                    multiplexer.on_caller(id, without_roots(message));
                }
            }
        }
    }

    fn send(&mut self, now: Instant) {
        if let Some((process, multiplexer)) = &mut self.common {
            for message in multiplexer.to_server.drain(..) {
                process.pipe.send(&message);
            }
            for (id, message) in multiplexer.to_callers.drain(..) {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.channel.send(&message);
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
        log_session(&session.caller, id, format_args!("ends: {reason}"));
        self.endpoint
            .control(&session.caller, id, Kind::End(reason.to_owned()));
        self.stopping
            .extend(session.process.map(|process| process.stop().boxed_local()));
        if let Some((_, multiplexer)) = &mut self.common {
            multiplexer.end(id);
            if !multiplexer.is_ready() {
                log(
                    "the server has not answered its handshake yet; if it hangs, restart the sharer",
                );
                self.announce(|load| load.failing = true);
            }
        }
        self.announce(|load| load.sessions = self.sessions.len());
    }

    fn stop_common(&mut self) {
        if let Some((process, _)) = self.common.take() {
            self.stopping.push(process.stop().boxed_local());
        }
    }

    /// Changes the metadata that callers and `tidings mcp list` see.
    fn announce(&self, change: impl FnOnce(&mut Load)) {
        self.endpoint.load.send_if_modified(|load| {
            let before = *load;
            if let Some(load) = load {
                change(load);
            }
            *load != before
        });
    }
}

/// Takes one output of each process that has any, so that a busy process delays no other.
fn poll_processes(
    sessions: &mut BTreeMap<u64, Session>,
    common: Option<&mut (Process, Multiplexer)>,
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
    for (id, process, may_read) in own.chain(common.map(|(process, _)| (None, process, true))) {
        if let Poll::Ready(output) = process.poll(context, may_read) {
            outputs.push((id, output));
        }
    }
    match outputs.is_empty() {
        true => Poll::Pending,
        false => Poll::Ready(outputs),
    }
}

/// Returns a caller's next message, and logs it if it is a call.
fn next_message(caller: &Remote, channel: &mut Channel) -> Option<Rpc> {
    loop {
        match channel.next_line()? {
            Line::Message(message) => {
                if message.is("tools/call") {
                    log_session(
                        caller,
                        channel.session,
                        format_args!("calls {}", message.get(&["params", "name"])),
                    );
                }
                return Some(message);
            }
            Line::Refused(response) => channel.send(&response),
            Line::Other(_) => {}
        }
    }
}

fn without_roots(message: Rpc) -> Rpc {
    match message.is("initialize") {
        true => message.without(&["params", "capabilities", "roots"]),
        false => message.without(&["params", "_meta", CAPABILITIES, "roots"]),
    }
}

const OTHER_OUTPUT: &str = "the server wrote a line that is not JSON-RPC on its standard output; \
    the sharer's log shows it, and `tidings mcp share --skip-other-output` ignores such lines";
