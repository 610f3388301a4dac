//! Lets many sessions use one server, which sees a single client.
//!
//! A server keeps to the revision of its first request. So the multiplexer makes the handshake
//! itself, and translates for stateless hosts. If the server refuses the handshake, their requests
//! pass as they are. Messages that match no request or subscription are dropped.

use std::collections::{BTreeMap, HashSet};

use serde_json::{Value, json};

use super::revision::{
    self, CAPABILITIES, DISCOVER, FILTER, LAST_WITH_HANDSHAKE, LISTEN, LISTS, Listen, SUBSCRIPTION,
    UPDATED,
};
use super::rpc::{
    CANCELLED, CANCELLED_ID, INTERNAL_ERROR, METHOD_NOT_FOUND, REQUESTS_MAX, Rpc, TOO_MANY, URI,
};

/// The owner empties `to_server` and `to_callers` after each input.
#[derive(Debug, Default)]
pub(super) struct Multiplexer {
    pub(super) to_server: Vec<Rpc>,
    pub(super) to_callers: Vec<(u64, Rpc)>,
    /// The server's response to `initialize`.
    handshake: Option<Rpc>,
    translates: bool,
    sessions: BTreeMap<u64, Session>,
    last_id: u64,
}

/// Has up to [`REQUESTS_MAX`] calls and subscriptions. Further requests are refused.
#[derive(Debug, Default)]
struct Session {
    is_initialized: bool,
    /// By the number that the server knows as their id and their progress token.
    calls: BTreeMap<u64, Call>,
    uris: HashSet<Value>,
    listens: Vec<Listen>,
}

#[derive(Debug)]
struct Call {
    id: Value,
    method: String,
    token: Value,
    is_translated: bool,
}

impl Multiplexer {
    pub(super) fn new() -> Self {
        let mut multiplexer = Self::default();
        let client = json!({ "name": "tidings", "version": env!("CARGO_PKG_VERSION") });
        let params = json!({ "protocolVersion": LAST_WITH_HANDSHAKE, "capabilities": {}, "clientInfo": client });
        multiplexer.ask("initialize", &params);
        multiplexer
    }

    /// Whether it takes the messages of callers yet.
    pub(super) fn is_ready(&self) -> bool {
        self.handshake.is_some()
    }

    pub(super) fn on_caller(&mut self, session: u64, message: Rpc) {
        let state = self.sessions.entry(session).or_default();
        if let Some(id) = message.request_id().cloned() {
            let response = self.on_request(session, id, message);
            self.to_callers
                .extend(response.map(|response| (session, response)));
        } else if message.is("notifications/initialized") {
            state.is_initialized = true;
        } else if message.is(CANCELLED) {
            let id = message.get(CANCELLED_ID);
            let cancelled = Session {
                calls: state
                    .calls
                    .extract_if(.., |_, call| call.id == id)
                    .collect(),
                listens: state
                    .listens
                    .extract_if(.., |listen| listen.id == id)
                    .collect(),
                ..Session::default()
            };
            self.release(&cancelled);
        }
    }

    pub(super) fn end(&mut self, session: u64) {
        if let Some(ended) = self.sessions.remove(&session) {
            self.release(&ended);
        }
    }

    /// Forwards a request, or returns the answer.
    fn on_request(&mut self, session: u64, id: Value, request: Rpc) -> Option<Rpc> {
        let handshake = self.handshake.as_ref()?;
        let state = self.sessions.get_mut(&session)?;
        let method = request.method.clone()?;
        match method.as_str() {
            "initialize" => {
                let path = &["result", "protocolVersion"];
                let agreed =
                    revision::negotiate(&request, handshake.get(path).as_str().unwrap_or_default());
                return Some(handshake.clone().with_id(id).with(path, agreed));
            }
            DISCOVER if self.translates => {
                return Some(revision::discovery(handshake).with_id(id));
            }
            "logging/setLevel" => return Some(Rpc::result(&id, json!({}))),
            _ if method.starts_with("tasks/") => {
                return Some(Rpc::error(&id, METHOD_NOT_FOUND, NOT_SHARED));
            }
            "resources/unsubscribe" => {
                let uri = state.uris.take(&request.get(URI));
                self.unsubscribe(uri.iter());
                return Some(Rpc::result(&id, json!({})));
            }
            _ if state.calls.len() + state.listens.len() + state.all_uris().count()
                >= REQUESTS_MAX =>
            {
                return Some(Rpc::error(&id, INTERNAL_ERROR, TOO_MANY));
            }
            LISTEN if self.translates => {
                let capabilities = handshake.get(&["result", "capabilities"]);
                let listen = Listen::accept(id, &request.get(FILTER), &capabilities);
                for uri in listen.uris() {
                    self.ask("resources/subscribe", &json!({ "uri": uri }));
                }
                let acknowledgement = listen.acknowledgement();
                self.sessions.get_mut(&session)?.listens.push(listen);
                return Some(acknowledgement);
            }
            "resources/subscribe" => state.uris.extend([request.get(URI)]),
            _ => {}
        }
        self.last_id += 1;
        let is_translated = self.translates && revision::is_stateless(&request);
        let token = request.get(TOKEN);
        let request = match token {
            Value::Null => request.without(TOKEN),
            _ => request.with(TOKEN, self.last_id),
        };
        let request = match is_translated {
            true => revision::downgrade(request),
            false => request.without(&["params", "_meta", CAPABILITIES, "extensions", TASKS]),
        };
        self.to_server
            .push(request.without(&["params", "task"]).with_id(self.last_id));
        state.calls.insert(
            self.last_id,
            Call {
                id,
                method,
                token,
                is_translated,
            },
        );
        None
    }

    pub(super) fn on_server(&mut self, message: Rpc) {
        let routed = match (&message.id, message.method.as_deref()) {
            (Some(id), Some("ping")) => return self.to_server.push(Rpc::result(id, json!({}))),
            (Some(id), Some(_)) => {
                return self
                    .to_server
                    .push(Rpc::error(id, METHOD_NOT_FOUND, NOT_SHARED));
            }
            (_, None) if !self.is_ready() => return self.on_handshake(message),
            (_, None) => self.on_response(message),
            (_, Some("notifications/progress")) => {
                self.route(message, &["params", "progressToken"], |call| &call.token)
            }
            _ if self.translates => return self.announce(&message),
            (_, Some(CANCELLED)) => self.route(message, CANCELLED_ID, |call| &call.id),
            _ => self.route(message, &["params", "_meta", SUBSCRIPTION], |call| &call.id),
        };
        self.to_callers.extend(routed);
    }

    fn on_handshake(&mut self, response: Rpc) {
        self.translates = response.raw(&["result"]).is_some();
        if self.translates {
            self.to_server
                .push(Rpc::notification("notifications/initialized", json!({})));
        }
        self.handshake = Some(restrict(response));
    }

    fn on_response(&mut self, response: Rpc) -> Option<(u64, Rpc)> {
        let number = response.id.as_ref()?.as_u64()?;
        let mut sessions = self.sessions.iter_mut();
        let (session, call) =
            sessions.find_map(|(id, state)| Some((*id, state.calls.remove(&number)?)))?;
        let response = match call.method.as_str() {
            method if call.is_translated => revision::sign(
                revision::upgrade(response, method),
                self.handshake.as_ref()?,
            ),
            DISCOVER => restrict(response),
            LISTEN => response.with(&["result", "_meta", SUBSCRIPTION], &call.id),
            _ => response,
        };
        Some((session, response.with_id(call.id)))
    }

    /// Finds the call whose number is at `path`, and puts the caller's own value there.
    fn route(
        &self,
        notification: Rpc,
        path: &[&str],
        original: fn(&Call) -> &Value,
    ) -> Option<(u64, Rpc)> {
        let number = notification.get(path).as_u64()?;
        let mut sessions = self.sessions.iter();
        let (session, call) =
            sessions.find_map(|(id, state)| Some((*id, state.calls.get(&number)?)))?;
        Some((session, notification.with(path, original(call))))
    }

    /// Tells the change of a list or a resource to the sessions that have asked for it.
    fn announce(&mut self, notification: &Rpc) {
        let uri = notification.get(URI);
        let is_changed =
            |list: &&str| notification.is(&format!("notifications/{list}/list_changed"));
        let list = LISTS.into_iter().find(is_changed);
        let change = match list {
            Some(list) => revision::list_changed(list),
            None if notification.is(UPDATED) => notification.clone(),
            None => return,
        };
        for (&session, state) in &self.sessions {
            if list.map_or(state.uris.contains(&uri), |_| state.is_initialized) {
                self.to_callers.push((session, change.clone()));
            }
            let listens = state.listens.iter().filter(|listen| match list {
                Some(list) => listen.has_list(list),
                None => listen.uris().any(|wanted| *wanted == uri),
            });
            self.to_callers
                .extend(listens.map(|listen| (session, listen.stamp(change.clone()))));
        }
    }

    /// Ends these calls and subscriptions at the server.
    fn release(&mut self, ended: &Session) {
        let cancel = |id| Rpc::notification(CANCELLED, json!({ "requestId": id }));
        self.to_server.extend(ended.calls.keys().map(cancel));
        self.unsubscribe(ended.all_uris());
    }

    fn unsubscribe<'a>(&mut self, uris: impl Iterator<Item = &'a Value>) {
        let wanted: HashSet<_> = self.sessions.values().flat_map(Session::all_uris).collect();
        let unwanted: HashSet<_> = uris.filter(|uri| !wanted.contains(uri)).collect();
        for uri in unwanted {
            self.ask("resources/unsubscribe", &json!({ "uri": uri }));
        }
    }

    /// Sends a request whose response reaches no caller.
    fn ask(&mut self, method: &str, params: &Value) {
        self.last_id += 1;
        self.to_server
            .push(Rpc::notification(method, params).with_id(self.last_id));
    }
}

impl Session {
    fn all_uris(&self) -> impl Iterator<Item = &Value> {
        self.uris
            .iter()
            .chain(self.listens.iter().flat_map(Listen::uris))
    }
}

/// Removes the server's capabilities that cannot be tied to one caller.
fn restrict(response: Rpc) -> Rpc {
    response
        .without(&["result", "capabilities", "logging"])
        .without(&["result", "capabilities", "tasks"])
        .without(&["result", "capabilities", "experimental"])
        .without(&["result", "capabilities", "extensions", TASKS])
}

const TOKEN: &[&str] = &["params", "_meta", "progressToken"];
const TASKS: &str = "io.modelcontextprotocol/tasks";
const NOT_SHARED: &str =
    "this method is not available, because several hosts share the server's process";

#[cfg(test)]
mod tests {
    use super::*;

    fn ready() -> Multiplexer {
        let mut multiplexer = Multiplexer::new();
        let capabilities =
            json!({ "logging": {}, "tasks": {}, "resources": { "subscribe": true } });
        multiplexer.on_server(Rpc::result(
            &1.into(),
            json!({ "capabilities": capabilities }),
        ));
        multiplexer.to_server.clear();
        multiplexer
    }

    fn request(method: &str, params: Value) -> Rpc {
        Rpc::notification(method, params).with_id("same")
    }

    fn delivered(multiplexer: &mut Multiplexer, path: &[&str]) -> Value {
        let messages = multiplexer.to_callers.drain(..);
        messages
            .map(|(session, message)| json!([session, message.get(path)]))
            .collect()
    }

    #[test]
    fn equal_ids_and_tokens_of_two_callers_stay_apart() {
        let mut multiplexer = ready();
        for session in [7, 8] {
            multiplexer.on_caller(
                session,
                request("tools/call", json!({ "_meta": { "progressToken": "t" } })),
            );
        }
        let calls = std::mem::take(&mut multiplexer.to_server);
        for id in [calls[1].get(&["id"]), "same".into()] {
            multiplexer.on_caller(7, Rpc::notification(CANCELLED, json!({ "requestId": id })));
        }
        let cancelled: Vec<_> = multiplexer
            .to_server
            .iter()
            .map(|one| one.get(CANCELLED_ID))
            .collect();
        assert_eq!(cancelled, [calls[0].get(&["id"])]);
        for call in &calls {
            multiplexer.on_server(Rpc::notification(
                "notifications/progress",
                json!({ "progressToken": call.get(TOKEN) }),
            ));
        }
        assert_eq!(
            delivered(&mut multiplexer, &["params", "progressToken"]),
            json!([[8, "t"]])
        );
        for call in &calls {
            multiplexer.on_server(Rpc::result(&call.get(&["id"]), json!({})));
        }
        assert_eq!(delivered(&mut multiplexer, &["id"]), json!([[8, "same"]]));
    }

    #[test]
    fn what_belongs_to_no_caller_is_neither_offered_nor_delivered() {
        let mut multiplexer = ready();
        multiplexer.on_caller(7, request("initialize", json!({})));
        multiplexer.on_caller(7, Rpc::notification("notifications/initialized", json!({})));
        multiplexer.on_server(Rpc::notification("notifications/message", json!({})));
        multiplexer.on_server(request("sampling/createMessage", json!({})));
        let offered = json!([[7, { "resources": { "subscribe": true } }]]);
        assert_eq!(
            delivered(&mut multiplexer, &["result", "capabilities"]),
            offered
        );
        assert_eq!(
            multiplexer.to_server[0].get(&["error", "code"]),
            METHOD_NOT_FOUND
        );
    }

    #[test]
    fn subscription_serves_both_revisions_and_ends_with_its_last_session() {
        let mut multiplexer = ready();
        multiplexer.on_caller(7, request("resources/subscribe", json!({ "uri": "a" })));
        multiplexer.on_caller(
            8,
            request(
                LISTEN,
                json!({ "notifications": { "resourceSubscriptions": ["a"] } }),
            ),
        );
        multiplexer.on_caller(9, request("resources/unsubscribe", json!({ "uri": "a" })));
        multiplexer.to_callers.clear();
        multiplexer.on_server(revision::updated(&"a".into()));
        assert_eq!(
            delivered(&mut multiplexer, &["params", "_meta", SUBSCRIPTION]),
            json!([[7, null], [8, "same"]])
        );
        for (session, is_last) in [(7, false), (8, true)] {
            multiplexer.end(session);
            assert_eq!(
                multiplexer
                    .to_server
                    .iter()
                    .any(|one| one.is("resources/unsubscribe")),
                is_last
            );
        }
    }

    #[test]
    fn server_without_a_handshake_serves_listens_itself() {
        let mut multiplexer = Multiplexer::new();
        multiplexer.on_server(Rpc::error(&1.into(), METHOD_NOT_FOUND, ""));
        multiplexer.on_caller(7, request(LISTEN, json!({})));
        let id = multiplexer.to_server[1].get(&["id"]);
        multiplexer.on_server(
            Listen {
                id,
                filter: json!({}),
            }
            .acknowledgement(),
        );
        assert_eq!(
            delivered(&mut multiplexer, &["params", "_meta", SUBSCRIPTION]),
            json!([[7, "same"]])
        );
    }
}
