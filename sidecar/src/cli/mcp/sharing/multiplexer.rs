//! Lets many sessions use one server, which sees a single client.
//!
//! The [`opening`] settles the server's revision, and hosts of the other kind get a [`translation`].
//! The server knows each request by a number that belongs to one session. Messages that match no
//! request or subscription are dropped, and the multiplexer never guesses whom they concern.

mod calls;
mod input_rounds;
mod listens;
mod opening;
mod outbox;
mod subscriptions;
#[cfg(test)]
mod tests;
mod translation;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidings_servers::mcp_json;
use tidings_servers::sharing::revision::{
    self, CAPABILITIES, DISCOVER, FILTER, LISTEN, Listen, SUBSCRIPTION, URIS, VERSION,
};
use tidings_servers::sharing::rpc::{
    CANCELLED, CANCELLED_ID, INTERNAL_ERROR, INVALID_PARAMS, METHOD_NOT_FOUND, REQUESTS_MAX, Rpc,
    TOO_MANY, URI,
};
use tokio::time::Instant;

use calls::Calls;
use listens::Listens;
use opening::{Opening, Server};
use outbox::Outbox;
use subscriptions::{Request, Subscriptions};
use translation::{Client, TASKS};

#[derive(Debug, Default)]
pub(super) struct Multiplexer {
    pub(super) outbox: Outbox,
    opening: Opening,
    server: Option<Server>,
    sessions: BTreeMap<u64, Session>,
    subscriptions: Subscriptions,
}

/// With [`REQUESTS_MAX`] subscriptions, further ones are refused.
#[derive(Debug)]
struct Session {
    phase: Phase,
    client: Client,
    calls: Calls,
    listens: Listens,
}

#[derive(Debug, PartialEq)]
enum Phase {
    New,
    Stateless,
    Initializing,
    Initialized,
}

impl Multiplexer {
    pub(super) fn new() -> Self {
        let mut multiplexer = Self::default();
        multiplexer.opening.discover(&mut multiplexer.outbox);
        multiplexer
    }

    /// Begins with `initialize`, even if the server may know a later revision.
    pub(super) fn with_handshake() -> Self {
        let mut multiplexer = Self::default();
        multiplexer.opening.initialize(&mut multiplexer.outbox);
        multiplexer
    }

    /// Whether it takes the messages of callers yet.
    pub(super) fn is_ready(&self) -> bool {
        self.server.is_some()
    }

    /// Whether it speaks revision 2026-07-28 to the server.
    pub(super) fn is_stateless(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.is_stateless)
    }

    /// Whether a failure of the server may be due to `server/discover`, on which some old servers exit.
    pub(super) fn is_discovering(&self) -> bool {
        !self.is_ready() && self.opening.prefers_stateless
    }

    /// Whether the server must be started again, for a multiplexer [with a handshake](Self::with_handshake).
    pub(super) fn needs_handshake(&self) -> bool {
        self.opening.needs_handshake
    }

    /// Sends a request that a live server answers. The response reaches no caller.
    pub(super) fn probe(&mut self) {
        if self.is_stateless() {
            self.outbox.ask(DISCOVER, opening::own_params());
        } else if self.is_ready() {
            self.outbox.ask("ping", json!({}));
        }
    }

    pub(super) fn on_tick(&mut self, now: Instant) {
        if !self.is_ready() {
            self.opening.on_tick(now, &mut self.outbox);
        }
        for state in self.sessions.values_mut() {
            state.calls.resume(&mut self.outbox);
            state.listens.on_tick(now, &mut self.outbox);
        }
    }

    pub(super) fn on_caller(&mut self, session: u64, message: Rpc) {
        let state = self.sessions.entry(session).or_insert_with(|| Session {
            phase: Phase::New,
            client: Client::default(),
            calls: Calls::new(session),
            listens: Listens::new(session),
        });
        if let Some(id) = message.request_id().cloned() {
            if let Some(response) = self.on_request(session, id, message) {
                self.outbox.tell(session, response);
            }
        } else if message.method.is_none() {
            state.calls.on_answer(&message, &mut self.outbox);
        } else if message.is("notifications/initialized") {
            state.phase = Phase::Initialized;
        } else if message.is(CANCELLED) {
            let id = message.get(CANCELLED_ID);
            state.calls.cancel(|call| call.id == id, &mut self.outbox);
            self.subscriptions.cancel(session, &id, &mut self.outbox);
        }
    }

    pub(super) fn end(&mut self, session: u64) {
        if let Some(mut ended) = self.sessions.remove(&session) {
            ended.calls.cancel(|_| true, &mut self.outbox);
            ended.listens.end(&mut self.outbox);
            self.subscriptions.end(session, &mut self.outbox);
        }
    }

    /// Forwards a request, or returns the answer.
    fn on_request(&mut self, session: u64, id: Value, request: Rpc) -> Option<Rpc> {
        let server = self.server.as_ref()?;
        let state = self.sessions.get_mut(&session)?;
        let outbox = &mut self.outbox;
        if mcp_json::is_rounded(&id) {
            return Some(Rpc::refusal(request.text()));
        }
        if request.is("initialize") {
            return Some(state.initialize(request, server, outbox).with_id(id));
        }
        if let Some(refusal) = revision::refusal(&request, &server.revisions) {
            return Some(refusal);
        }
        let method = request.method.clone()?;
        let is_stateless = revision::is_stateless(&request);
        match state.phase {
            Phase::New if is_stateless => state.phase = Phase::Stateless,
            Phase::Stateless if !is_stateless && method != "ping" => {
                return Some(revision::missing(&id, VERSION));
            }
            _ => {}
        }
        let request = match (is_stateless, server.is_stateless) {
            (true, true) => {
                request.without(&["params", "_meta", CAPABILITIES, "extensions", TASKS])
            }
            (true, false) => translation::downgrade_request(request),
            (false, true) => state.client.upgrade_request(request),
            (false, false) => request,
        };
        let done = || match is_stateless {
            true => revision::upgrade(Rpc::result(&id, json!({})), &method),
            false => Rpc::result(&id, json!({})),
        };
        match (method.as_str(), server.is_stateless) {
            (DISCOVER, false) => {
                Some(translation::discovery(server.handshake.clone(), &server.info).with_id(id))
            }
            ("ping", true) | ("logging/setLevel", _) => Some(done()),
            (LISTEN, false) | ("resources/subscribe", _) => self.subscribe(session, id, request),
            ("resources/unsubscribe", _) => {
                if let Value::String(uri) = request.get(URI) {
                    state.listens.unsubscribe(&uri, outbox);
                    self.subscriptions.unsubscribe(session, &uri, outbox);
                }
                Some(done())
            }
            _ if method.starts_with("tasks/") => {
                Some(Rpc::error(&id, METHOD_NOT_FOUND, NOT_SHARED))
            }
            _ => {
                state.calls.begin(request, is_stateless, server, outbox);
                None
            }
        }
    }

    /// Begins a subscription, or returns its refusal.
    fn subscribe(&mut self, session: u64, id: Value, request: Rpc) -> Option<Rpc> {
        let server = self.server.as_ref()?;
        let listens = &mut self.sessions.get_mut(&session)?.listens;
        let is_listen = request.is(LISTEN);
        let wanted = request.get(if is_listen { FILTER } else { URI });
        let added = wanted[URIS].as_array().map_or(0, Vec::len).max(1);
        if listens.count() + self.subscriptions.count(session) + added > REQUESTS_MAX {
            return Some(Rpc::error(&id, INTERNAL_ERROR, TOO_MANY));
        }
        match (&wanted, meta_of(request), is_listen) {
            (Value::Object(_), Some(meta), true) => {
                // Each URI becomes a request, which must not multiply what the caller has sent.
                let meta = json!({ CALLER: meta[CALLER] });
                let listen = Listen::accept(id, &wanted, &server.handshake.get(OFFERED));
                self.subscriptions
                    .begin(session, Request::Listen(listen), &meta, &mut self.outbox);
            }
            (Value::String(uri), Some(meta), false) if server.is_stateless => {
                listens.subscribe(id, uri, &meta, &mut self.outbox);
            }
            (Value::String(_), Some(meta), false) => {
                let request = Request::Subscribe { id, uri: wanted };
                self.subscriptions
                    .begin(session, request, &meta, &mut self.outbox);
            }
            _ => return Some(Rpc::error(&id, INVALID_PARAMS, INVALID_SUBSCRIPTION)),
        }
        None
    }

    pub(super) fn on_server(&mut self, message: Rpc) {
        let outbox = &mut self.outbox;
        let is_stateless = self.server.as_ref().map(|server| server.is_stateless);
        match (&message.id, message.method.as_deref(), is_stateless) {
            (Some(id), Some("ping"), _) => outbox.to_server.push(Rpc::result(id, json!({}))),
            (Some(id), Some(_), _) => {
                outbox
                    .to_server
                    .push(Rpc::error(id, METHOD_NOT_FOUND, NOT_SHARED))
            }
            (_, _, None) => self.server = self.opening.on_server(message, outbox),
            (_, None, _) => self.on_response(message),
            (_, Some("notifications/progress"), _) => self.route(message, PROGRESS_TOKEN),
            (_, Some(CANCELLED), Some(true)) => self.route(message, CANCELLED_ID),
            (_, _, Some(true)) if message.raw(LISTEN_ID).is_some() => {
                self.route(message, LISTEN_ID)
            }
            _ => self.announce(&message),
        }
    }

    fn on_response(&mut self, response: Rpc) {
        let number = response.id.as_ref().and_then(Value::as_u64);
        let (Some(number), Some(server)) = (number, &self.server) else {
            return;
        };
        let outbox = &mut self.outbox;
        for state in self.sessions.values_mut() {
            if state.calls.get(number).is_some() {
                return state
                    .calls
                    .on_response(number, response, &state.client, server, outbox);
            } else if state.listens.has(number) {
                return state.listens.on_server(number, response, outbox);
            }
        }
        self.subscriptions.on_response(number, response, outbox);
    }

    /// Finds the request whose number is at `path`, and puts the caller's own value there.
    fn route(&mut self, notification: Rpc, path: &[&str]) {
        let Some(number) = notification.get(path).as_u64() else {
            return;
        };
        for (&session, state) in &mut self.sessions {
            if let Some(call) = state.calls.get(number) {
                let original = if path == PROGRESS_TOKEN {
                    &call.token
                } else {
                    &call.id
                };
                let mut notification = notification.with(path, original);
                if path == CANCELLED_ID {
                    notification = notification.with(LISTEN_ID, original);
                    state.calls.forget(number);
                }
                return self.outbox.tell(session, notification);
            } else if state.listens.has(number) {
                return state
                    .listens
                    .on_server(number, notification, &mut self.outbox);
            }
        }
    }

    /// Passes on a change that names no subscription.
    fn announce(&mut self, notification: &Rpc) {
        if let Some(list) = revision::changed_list(notification) {
            for (&session, state) in &self.sessions {
                if state.phase == Phase::Initialized {
                    self.outbox.tell(session, revision::list_changed(list));
                }
            }
        }
        self.subscriptions
            .on_notification(notification, &mut self.outbox);
    }
}

impl Session {
    fn initialize(&mut self, request: Rpc, server: &Server, outbox: &mut Outbox) -> Rpc {
        let path = &["result", "protocolVersion"];
        let agreed = revision::negotiate(
            &request,
            server.handshake.get(path).as_str().unwrap_or_default(),
        );
        self.phase = Phase::Initializing;
        self.client = Client::new(&request);
        if server.is_stateless
            && let Some(meta) = meta_of(self.client.upgrade_request(request))
        {
            self.listens
                .follow_lists(&server.handshake.get(OFFERED), &meta, outbox);
        }
        server.handshake.clone().with(path, agreed)
    }
}

/// Returns the `_meta` for the requests that are made on behalf of this one, because it names the caller.
fn meta_of(request: Rpc) -> Option<Value> {
    let request = request.change_meta(|meta| drop(meta.remove("progressToken")));
    Some(request.get(&["params", "_meta"])).filter(Value::is_object)
}

/// The field of `_meta` in which the sharer names the verified caller.
pub(super) const CALLER: &str = "tidings/caller";
const OFFERED: &[&str] = &["result", "capabilities"];
const PROGRESS_TOKEN: &[&str] = &["params", "progressToken"];
const LISTEN_ID: &[&str] = &["params", "_meta", SUBSCRIPTION];
const NOT_SHARED: &str =
    "this method is not available, because several hosts share the server's process";
const INVALID_SUBSCRIPTION: &str =
    "the parameters of the subscription are invalid, or larger than 16 KiB";
