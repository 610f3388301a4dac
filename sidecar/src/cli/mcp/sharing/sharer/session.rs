//! The sharer's end of a session. All messages between a caller and a server pass through it, so
//! this is where tools and roots are restricted.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::time::Duration;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use tidings_servers::sharing::channel::{Channel, Frame};
use tidings_servers::sharing::lines::Line;
use tidings_servers::sharing::revision::{
    self, ACKNOWLEDGED, CAPABILITIES, DISCOVER, LISTEN, SUBSCRIPTION,
};
use tidings_servers::sharing::rpc::{
    CANCELLED, CANCELLED_ID, INVALID_PARAMS, METHOD_NOT_FOUND, REQUESTS_MAX, Rpc,
};
use tokio::time::Instant;

use super::inspection::inspect;
use super::log::log_session;
use super::options::Options;
use super::tools::AllowedTools;
use crate::cli::mcp::sharing::endpoint::Remote;
use crate::cli::mcp::sharing::process::Process;

pub(super) struct Session {
    pub(super) caller: Remote,
    /// The caller as it was when the session began.
    opener: Remote,
    pub(super) channel: Channel,
    pub(super) process: Option<Process>,
    /// Why the server has failed. The session ends once the server's last messages are sent.
    pub(super) failure: Option<String>,
    /// The arrival times of the unanswered [work](is_work), by id. Requests beyond [`REQUESTS_MAX`]
    /// are not recorded.
    pub(super) open: HashMap<Value, Instant>,
    /// How long the session's own process has left its handshake unanswered.
    pub(super) starting_for: Option<Duration>,
    pub(super) has_asked: bool,
    /// When its last [work](is_work) arrived.
    pub(super) worked_at: Option<Instant>,
    has_answered: bool,
    /// The first request, while it waits for the common process to start.
    peeked: Option<Rpc>,
    /// The caller as the server sees it in `_meta`.
    verified: Box<RawValue>,
    tools: AllowedTools,
    passes_roots: bool,
    is_initialized: bool,
    /// The ids of up to [`REQUESTS_MAX`] listens for changes of the tools.
    listens: HashSet<Value>,
}

impl Session {
    pub(super) fn begin(
        id: u64,
        caller: &Remote,
        name: &str,
        options: &Options,
    ) -> Result<Self, String> {
        let role = caller.role.as_deref().unwrap_or_default();
        let spawn = || {
            Process::spawn(
                &options.command,
                Some([&caller.identity, role, &caller.node]),
            )
        };
        let mut tools = AllowedTools::new(name.to_owned(), options.tools.clone());
        tools.set_role(&caller.tool_rules);
        Ok(Self {
            caller: caller.clone(),
            opener: caller.clone(),
            channel: Channel::new(id, Instant::now()),
            process: (!options.shared).then(spawn).transpose()?,
            failure: None,
            open: HashMap::new(),
            starting_for: None,
            has_asked: false,
            worked_at: None,
            has_answered: false,
            peeked: None,
            verified: describe(caller),
            tools,
            passes_roots: options.roots,
            is_initialized: false,
            listens: HashSet::new(),
        })
    }

    /// Signed tokens of one identity may differ in their rights, and a narrow one must not redirect the
    /// results of a wider one to itself.
    pub(super) fn may_continue(&self, caller: &Remote) -> bool {
        caller.member == self.caller.member
            || (caller.role == self.opener.role && caller.tool_rules == self.opener.tool_rules)
    }

    /// Each frame brings the caller's present rights, so a new policy applies to the next call.
    pub(super) fn on_frame(&mut self, caller: Remote, frame: &Frame, now: Instant) {
        if caller.tool_rules != self.caller.tool_rules {
            self.tools.set_role(&caller.tool_rules);
            self.announce_tools();
        }
        if caller.role != self.caller.role || caller.node != self.caller.node {
            self.verified = describe(&caller);
        }
        self.caller = caller;
        self.channel.receive(frame, now);
    }

    fn announce_tools(&mut self) {
        let change = revision::list_changed("tools");
        if self.is_initialized {
            self.channel.send(&change);
        }
        for id in &self.listens {
            self.channel
                .send(&change.clone().with_meta(SUBSCRIPTION, id));
        }
    }

    /// Passes the caller's messages to the session's own process, while that has capacity.
    pub(super) fn feed_process(&mut self, now: Instant) {
        while self
            .process
            .as_ref()
            .is_some_and(|process| !process.pipe.is_full())
            && let Some(message) = self.next_message(now)
            && let Some(process) = &mut self.process
        {
            process.pipe.send(&message);
            if message.request_id().is_some() && !self.has_asked {
                self.has_asked = true;
                // A host without a handshake may begin with a call, which can take any time.
                let is_quick = ["initialize", DISCOVER, "tools/list"]
                    .iter()
                    .any(|method| message.is(method));
                self.starting_for = is_quick.then_some(Duration::ZERO);
            }
        }
    }

    /// Returns the caller's first request without consuming it. Earlier messages are dropped, because
    /// they have no request to refer to.
    pub(super) fn peek_first_request(&mut self, now: Instant) -> Option<&Rpc> {
        let mut messages = std::iter::from_fn(|| self.next_message(now));
        self.peeked = messages.find(|message| message.request_id().is_some());
        self.peeked.as_ref()
    }

    /// Returns the caller's next message that may reach the server, and refuses those before it.
    pub(super) fn next_message(&mut self, now: Instant) -> Option<Rpc> {
        if let Some(request) = self.peeked.take() {
            return Some(request);
        }
        loop {
            match self.channel.next_line()? {
                Line::Message(message) if !self.passes_roots && message.is(ROOTS_CHANGED) => {}
                Line::Message(message) => {
                    let id = message.request_id().cloned();
                    match self.admit(message) {
                        Ok(admitted) => {
                            self.record(&admitted, now);
                            return Some(admitted);
                        }
                        Err(reason) => self.deny(id.as_ref(), &reason),
                    }
                }
                Line::Refused(response) => self.channel.send(&response),
                Line::Other(_) => {}
            }
        }
    }

    fn deny(&mut self, id: Option<&Value>, reason: &str) {
        self.log(format_args!("is denied: {reason}"));
        if let Some(id) = id {
            self.channel.send(&Rpc::error(id, INVALID_PARAMS, reason));
        }
    }

    fn admit(&self, message: Rpc) -> Result<Rpc, String> {
        let (message, findings) = inspect(message, &self.verified);
        if findings.is_positional {
            return Err("`params` must be an object".into());
        }
        if !findings.roots.is_empty() && !self.passes_roots {
            return Err("the sharer does not accept roots".into());
        }
        if let Some(tool) = findings.tool {
            if !self.tools.allows_all()
                && !tool.as_str().is_some_and(|tool| self.tools.allows(tool))
            {
                return Err(format!("the tool {tool} is not among the allowed tools"));
            }
            self.log(format_args!("calls {tool}"));
        }
        if !findings.roots.is_empty() {
            let roots = findings.roots.join(" ");
            let start = &roots[..roots.floor_char_boundary(LOGGED_BYTES_MAX)];
            let rest = if start == roots { "" } else { " (and more)" };
            self.log(format_args!("gives the server its roots: {start}{rest}"));
        }
        Ok(match message.is("initialize") {
            _ if self.passes_roots => message,
            true => message.without(&["params", "capabilities", "roots"]),
            false if !findings.has_capabilities => message,
            false => message.without(&["params", "_meta", CAPABILITIES, "roots"]),
        })
    }

    fn record(&mut self, message: &Rpc, now: Instant) {
        if message.is(CANCELLED) {
            self.close(&message.get(CANCELLED_ID));
        } else if message.is("notifications/initialized") {
            self.is_initialized = true;
        } else if is_work(message) && self.open.len() < REQUESTS_MAX {
            self.worked_at = Some(now);
            self.open.extend(message.id.clone().map(|id| (id, now)));
        }
    }

    fn close(&mut self, id: &Value) {
        self.open.remove(id);
        self.listens.remove(id);
    }

    /// Passes a message of the server to the caller. Returns whether it is the first response.
    pub(super) fn on_server(&mut self, message: Rpc) -> bool {
        match (&message.id, message.method.as_deref(), &mut self.process) {
            (id, None, _) => {
                self.close(id.as_ref().unwrap_or_default());
                self.channel.send(&self.tools.filter(message));
                self.starting_for = None;
                return !std::mem::replace(&mut self.has_answered, true);
            }
            (Some(id), Some("roots/list"), Some(process)) if !self.passes_roots => {
                process
                    .pipe
                    .send(&Rpc::error(id, METHOD_NOT_FOUND, "the host has no roots"));
            }
            _ => self.channel.send(&message),
        }
        if message.is(ACKNOWLEDGED)
            && message.get(&["params", "notifications", "toolsListChanged"]) == true
            && self.listens.len() < REQUESTS_MAX
        {
            self.listens
                .insert(message.get(&["params", "_meta", SUBSCRIPTION]));
        }
        false
    }

    pub(super) fn log(&self, what: impl Display) {
        log_session(&self.caller, self.channel.session, what);
    }
}

/// Whether the message is a request whose answer is worth waiting for.
pub(super) fn is_work(message: &Rpc) -> bool {
    let others = ["initialize", DISCOVER, LISTEN, "ping"];
    message.request_id().is_some() && !others.iter().any(|method| message.is(method))
}

fn describe(caller: &Remote) -> Box<RawValue> {
    let fields = json!({ "identity": caller.identity, "role": caller.role, "node": caller.node });
    to_raw_value(&fields).expect("a JSON value can be written")
}

const LOGGED_BYTES_MAX: usize = 16 << 10;
const ROOTS_CHANGED: &str = "notifications/roots/list_changed";
