//! A host's conversation with a shared server, which outlasts the sessions that carry it.
//!
//! A new session gets the host's handshake, log level and subscriptions again. No other request is
//! ever sent twice. Before the first session, a stand-in answers the host.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::notice::Notice;
use super::revision::{
    self, ACKNOWLEDGED, DISCOVER, FILTER, LAST_WITH_HANDSHAKE, LISTEN, LISTS, Listen, SUBSCRIPTION,
};
use super::rpc::{
    CANCELLED, CANCELLED_ID, INTERNAL_ERROR, METHOD_NOT_FOUND, REQUESTS_MAX, Rpc, TOO_MANY, URI,
};

/// The owner empties `to_host` and `to_server` after each input. The other collections have up to
/// [`REQUESTS_MAX`] entries, beyond which requests are refused.
#[derive(Debug, Default)]
pub(super) struct Conversation {
    pub(super) to_host: Vec<Rpc>,
    pub(super) to_server: Vec<Rpc>,
    /// The host's messages that no server has seen, with the times of their arrival.
    waiting: VecDeque<(Instant, Rpc)>,
    /// The requests that the server has, by id. Those that may be repeated are kept.
    pending: HashMap<Value, Option<(Instant, Rpc)>>,
    /// The ids of the server's requests, by the number that the host knows. Each new server counts
    /// from the start, and must not get an answer that was meant for its predecessor.
    questions: BTreeMap<u64, Value>,
    last_question: u64,
    /// The `initialize` that has succeeded.
    handshake: Option<Rpc>,
    /// The subscriptions by their URI, and the log level under null.
    settings: HashMap<Value, Rpc>,
    /// The acknowledged listens with their requests, by id.
    listens: HashMap<Value, (Listen, Rpc)>,
    /// The last requests that have failed although their session goes on.
    abandoned: HashSet<Value>,
    pub(super) notice: Notice,
    is_restoring: bool,
    has_met_server: bool,
}

impl Conversation {
    pub(super) fn on_host(&mut self, message: Rpc, now: Instant) {
        self.notice.on_host(&message);
        if message.is(CANCELLED) {
            let id = message.get(CANCELLED_ID);
            self.waiting
                .retain(|(_, waiting)| waiting.request_id() != Some(&id));
            let was_pending = self.pending.remove(&id).is_some();
            if self.listens.remove(&id).is_some() || was_pending {
                self.notice.on_cancelled(&id);
                self.to_server.push(message);
            }
            return;
        }
        let open = self.waiting.len() + self.pending.len() + self.listens.len();
        let is_full = open >= REQUESTS_MAX
            || (message.is("resources/subscribe") && self.settings.len() >= REQUESTS_MAX);
        match (&message.id, &message.method) {
            (id, None) => {
                let number = id.as_ref().and_then(Value::as_u64);
                let id = number.and_then(|number| self.questions.remove(&number));
                self.to_server.extend(id.map(|id| message.with_id(id)));
            }
            (Some(id), _) if is_full => self.to_host.push(Rpc::error(id, INTERNAL_ERROR, TOO_MANY)),
            _ if self.waiting.len() >= REQUESTS_MAX => {}
            _ => self.waiting.push_back((now, message)),
        }
    }

    /// Fails if the server refuses the handshake that the host has made earlier.
    pub(super) fn on_server(&mut self, message: Rpc) -> Result<(), String> {
        self.has_met_server = true;
        match (message.id.clone(), message.method.as_deref()) {
            (Some(id), Some(_)) if self.questions.len() >= REQUESTS_MAX => {
                self.to_server
                    .push(Rpc::error(&id, INTERNAL_ERROR, TOO_MANY));
            }
            (Some(id), Some(_)) => {
                self.last_question += 1;
                self.questions.insert(self.last_question, id);
                self.to_host.push(message.with_id(self.last_question));
            }
            (Some(id), None) if id == OWN_ID => return self.restore(&message),
            (Some(Value::String(id)), None) if id.starts_with(OWN_ID) => {}
            (Some(id), None) if self.abandoned.contains(&id) => {}
            (Some(id), None) => {
                self.listens.remove(&id);
                if let Some(Some((_, request))) = self.pending.remove(&id)
                    && message.raw(&["result"]).is_some()
                {
                    self.remember(request);
                }
                self.to_host.push(self.notice.on_response(&id, message));
            }
            (None, Some(ACKNOWLEDGED)) => self.on_acknowledged(message),
            (None, Some(CANCELLED)) => {
                let id = message.get(CANCELLED_ID);
                if let Some((number, _)) = self
                    .questions
                    .extract_if(.., |_, asked| *asked == id)
                    .next()
                {
                    self.to_host.push(message.with(CANCELLED_ID, number));
                } else if self.listens.remove(&id).is_some() {
                    self.to_host.push(message);
                }
            }
            (None, _) => self.to_host.push(message),
        }
        Ok(())
    }

    fn on_acknowledged(&mut self, message: Rpc) {
        let id = message.get(&["params", "_meta", SUBSCRIPTION]);
        if let Some((listen, _)) = self.listens.get(&id) {
            let lists = LISTS.into_iter().filter(|list| listen.has_list(list));
            let changes = lists
                .map(revision::list_changed)
                .chain(listen.uris().map(revision::updated));
            self.to_host
                .extend(changes.map(|change| listen.stamp(change)));
        } else if let Some(Some((_, request))) = self.pending.remove(&id) {
            let filter = message.get(FILTER);
            self.listens
                .insert(id.clone(), (Listen { id, filter }, request));
            self.to_host.push(message);
        }
    }

    fn remember(&mut self, request: Rpc) {
        if request.is("initialize") {
            self.handshake = Some(request);
        } else if request.is("resources/unsubscribe") {
            self.settings.remove(&request.get(URI));
        } else if request.is("resources/subscribe") || request.is("logging/setLevel") {
            self.settings.insert(request.get(URI), request);
        }
    }

    /// Returns the requests that may go to several servers, to see which one answers. A stateless host
    /// may have made none, and then gets a probe if there is a choice.
    pub(super) fn greetings(&self, has_choice: bool) -> Vec<Rpc> {
        if let Some(handshake) = &self.handshake {
            return vec![handshake.clone().with_id(OWN_ID)];
        }
        let waiting = || self.waiting.iter().map(|(_, message)| message);
        let is_greeting = |message: &&Rpc| message.is("initialize") || message.is(DISCOVER);
        let mut greetings: Vec<_> = waiting().filter(is_greeting).cloned().collect();
        let mut requests = waiting().chain(self.listens.values().map(|(_, request)| request));
        if greetings.is_empty()
            && has_choice
            && let Some(request) = requests.find(|request| revision::is_stateless(request))
        {
            let params = json!({ "_meta": request.get(&["params", "_meta"]) });
            greetings.push(Rpc::notification(DISCOVER, params).with_id(format!("{OWN_ID}-probe")));
        }
        greetings
    }

    /// Begins a session that already has the [greetings](Self::greetings) with these ids.
    pub(super) fn begin(&mut self, greeted: &[Value]) {
        self.is_restoring = self.handshake.is_some();
        for (since, message) in take(&mut self.waiting) {
            match message.id.clone() {
                Some(id) if greeted.contains(&id) && !self.pending.contains_key(&id) => {
                    self.pending.insert(id, Some((since, message)));
                }
                None if self.is_restoring => {}
                _ => self.waiting.push_back((since, message)),
            }
        }
        self.to_server
            .extend(self.listens.values().map(|(_, request)| request.clone()));
    }

    /// Completes a repeated handshake, and tells the host that everything may have changed.
    fn restore(&mut self, response: &Rpc) -> Result<(), String> {
        if let Some(error) = response.raw(&["error"]) {
            return Err(format!("the server refuses the host's handshake: {error}"));
        }
        self.is_restoring = false;
        self.to_server
            .push(Rpc::notification("notifications/initialized", json!({})));
        for (index, (uri, request)) in self.settings.iter().enumerate() {
            self.to_server
                .push(request.clone().with_id(format!("{OWN_ID}-{index}")));
            self.to_host
                .extend(uri.is_string().then(|| revision::updated(uri)));
        }
        let is_offered = |list: &&str| response.raw(&["result", "capabilities", list]).is_some();
        self.to_host.extend(
            LISTS
                .into_iter()
                .filter(is_offered)
                .map(revision::list_changed),
        );
        Ok(())
    }

    /// Hands the waiting messages to the session, from where a call cannot be taken back.
    pub(super) fn forward(&mut self) {
        while !self.waiting.is_empty()
            && !self.awaits_handshake()
            && let Some((since, message)) = self.waiting.pop_front()
        {
            if let Some(id) = message.request_id() {
                self.abandoned.remove(id);
                self.notice.on_request(id, &message);
                let is_repeatable = REPEATABLE.iter().any(|method| message.is(method));
                self.pending
                    .insert(id.clone(), is_repeatable.then(|| (since, message.clone())));
            }
            self.to_server.push(message);
        }
    }

    /// Calls wait for the handshake, so that a server which cannot start does not take them with it.
    fn awaits_handshake(&self) -> bool {
        let mut repeatable = self.pending.values().flatten();
        self.is_restoring || repeatable.any(|(_, request)| request.is("initialize"))
    }

    /// Fails and cancels the pending requests, but keeps the session.
    pub(super) fn abandon(&mut self, reason: &str) {
        if !self.pending.is_empty() {
            self.abandoned.clear();
        }
        let text = format!(
            "{reason}. The request may have been carried out, or may be when the sharer returns"
        );
        for (id, _) in self.pending.drain() {
            self.to_host.push(Rpc::error(&id, INTERNAL_ERROR, &text));
            self.to_server
                .push(Rpc::notification(CANCELLED, json!({ "requestId": id })));
            self.notice.on_cancelled(&id);
            self.abandoned.insert(id);
        }
    }

    /// Ends a session.
    pub(super) fn end(&mut self, reason: &str) {
        self.notice.on_end(reason);
        self.abandoned.clear();
        self.to_server.clear();
        let text = format!("{reason}. The request may have been carried out, and is not repeated");
        for (id, repeatable) in self.pending.drain() {
            match repeatable {
                Some(request) => self.waiting.push_front(request),
                None => self.to_host.push(Rpc::error(&id, INTERNAL_ERROR, &text)),
            }
        }
        self.waiting
            .make_contiguous()
            .sort_by_key(|(since, _)| *since);
        let cancel =
            |id| Rpc::notification(CANCELLED, json!({ "requestId": id, "reason": reason }));
        self.to_host
            .extend(take(&mut self.questions).into_keys().map(cancel));
    }

    /// Fails the requests that have waited for a session for this long.
    pub(super) fn refuse(&mut self, reason: &str, patience: Duration, now: Instant) {
        while let Some((_, message)) = self
            .waiting
            .pop_front_if(|(since, _)| now - *since >= patience)
        {
            self.to_host
                .extend(message.id.map(|id| Rpc::error(&id, INTERNAL_ERROR, reason)));
        }
    }

    /// Answers the requests without which the host would give up on a server that is not there.
    pub(super) fn stand_in(&mut self, name: &str, reason: &str) {
        for (since, request) in take(&mut self.waiting) {
            match self.answer_for(name, reason, &request) {
                Some(answer) => self.to_host.push(answer),
                None => self.waiting.push_back((since, request)),
            }
        }
    }

    fn answer_for(&mut self, name: &str, reason: &str, request: &Rpc) -> Option<Rpc> {
        let id = request.id.as_ref()?;
        let method = request.method.as_deref()?;
        let result = match method {
            "ping" => json!({}),
            "initialize" => {
                self.handshake = Some(request.clone());
                let lists = LISTS.map(|list| (list, json!({ "listChanged": true })));
                json!({
                    "protocolVersion": revision::negotiate(request, LAST_WITH_HANDSHAKE),
                    "capabilities": Value::from_iter(lists),
                    "serverInfo": { "name": name, "version": "unknown" },
                    "instructions": format!("At the start of this session: {reason}. {LATER}"),
                })
            }
            // The host falls back to the handshake, which far more servers know.
            DISCOVER => return Some(Rpc::error(id, METHOD_NOT_FOUND, reason)),
            LISTEN => {
                let listen = Listen {
                    id: id.clone(),
                    filter: request.get(FILTER),
                };
                let acknowledgement = listen.acknowledgement();
                self.listens.insert(id.clone(), (listen, request.clone()));
                return Some(acknowledgement);
            }
            _ if self.has_met_server => return None,
            // An error would make hosts drop the server, and an empty list would explain nothing.
            "tools/list" => json!({ "tools": [{
                "name": PLACEHOLDER,
                "description": format!("{reason}. {LATER}"),
                "inputSchema": { "type": "object", "properties": {} },
            }] }),
            "tools/call" if request.get(&["params", "name"]) == PLACEHOLDER => {
                json!({ "content": [{ "type": "text", "text": reason }], "isError": true })
            }
            "resources/templates/list" => json!({ "resourceTemplates": [] }),
            _ => json!({ method.strip_suffix("/list")?: [] }),
        };
        Some(match revision::is_stateless(request) {
            true => revision::upgrade(Rpc::result(id, result), method),
            false => Rpc::result(id, result),
        })
    }

    /// Returns when the oldest request arrived that no server has seen.
    pub(super) fn first_request_at(&self) -> Option<Instant> {
        let request = self
            .waiting
            .iter()
            .find(|(_, message)| message.id.is_some());
        request.map(|(since, _)| *since)
    }

    pub(super) fn awaits_answers(&self) -> bool {
        !self.pending.is_empty() || self.first_request_at().is_some()
    }

    pub(super) fn has_running_calls(&self) -> bool {
        self.pending.values().any(Option::is_none)
    }

    pub(super) fn follows_resources(&self) -> bool {
        let mut uris = self.listens.values().flat_map(|(listen, _)| listen.uris());
        uris.next().is_some() || self.settings.keys().any(Value::is_string)
    }

    pub(super) fn held_bytes(&self) -> usize {
        let pending = self.pending.values().flatten().map(|(_, request)| request);
        let listens = self.listens.values().map(|(_, request)| request);
        let kept = pending
            .chain(listens)
            .chain(self.settings.values())
            .chain(&self.handshake);
        kept.map(|request| request.text().len()).sum::<usize>() + self.backlog()
    }

    pub(super) fn needs_session(&self) -> bool {
        self.awaits_answers() || self.handshake.is_some() || !self.listens.is_empty()
    }

    pub(super) fn backlog(&self) -> usize {
        self.waiting
            .iter()
            .map(|(_, message)| message.text().len())
            .sum()
    }
}

/// The only tool of the stand-in.
const PLACEHOLDER: &str = "server_unavailable";
const LATER: &str = "The server's own tools appear once it is available.";
/// The id of a repeated handshake, and the prefix for other repeated requests.
const OWN_ID: &str = "tidings-restore";
/// The requests that affect nothing but their session.
const REPEATABLE: [&str; 6] = [
    "initialize",
    DISCOVER,
    LISTEN,
    "logging/setLevel",
    "resources/subscribe",
    "resources/unsubscribe",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(conversation: &mut Conversation, method: &str, params: Value) {
        conversation.on_host(
            Rpc::notification(method, params).with_id(method),
            Instant::now(),
        );
    }

    fn answer(conversation: &mut Conversation, id: &str) {
        let result = json!({ "capabilities": { "tools": {} } });
        conversation
            .on_server(Rpc::result(&id.into(), result))
            .unwrap();
    }

    fn methods(messages: &mut Vec<Rpc>) -> Vec<String> {
        messages
            .drain(..)
            .map(|message| message.method.unwrap_or_default())
            .collect()
    }

    #[test]
    fn next_session_gets_the_handshake_and_subscriptions_but_no_old_call() {
        let mut conversation = Conversation::default();
        for method in ["initialize", "resources/subscribe", "tools/call"] {
            ask(&mut conversation, method, json!({ "uri": "a" }));
        }
        conversation.forward();
        assert_eq!(methods(&mut conversation.to_server), ["initialize"]);
        answer(&mut conversation, "initialize");
        conversation.forward();
        answer(&mut conversation, "resources/subscribe");
        ask(&mut conversation, "prompts/get", json!({}));
        ask(&mut conversation, "regretted", json!({}));
        conversation.on_host(
            Rpc::notification(CANCELLED, json!({ "requestId": "regretted" })),
            Instant::now(),
        );
        conversation.end("gone");
        assert_eq!(
            take(&mut conversation.to_host)[2].id,
            Some("tools/call".into())
        );
        assert_eq!(methods(&mut conversation.greetings(false)), ["initialize"]);
        conversation.begin(&[]);
        conversation.forward();
        assert!(conversation.to_server.is_empty());
        answer(&mut conversation, OWN_ID);
        conversation.forward();
        assert_eq!(
            methods(&mut conversation.to_server),
            [
                "notifications/initialized",
                "resources/subscribe",
                "prompts/get"
            ]
        );
        assert_eq!(
            methods(&mut conversation.to_host),
            [revision::UPDATED, "notifications/tools/list_changed"]
        );
    }

    #[test]
    fn answer_for_an_earlier_server_does_not_reach_the_next() {
        let mut conversation = Conversation::default();
        let question = Rpc::notification("elicitation/create", json!({})).with_id(0);
        conversation.on_server(question.clone()).unwrap();
        conversation.end("gone");
        conversation.on_server(question).unwrap();
        for (index, result) in [(0, "stale"), (2, "fresh")] {
            let id = conversation.to_host[index].get(&["id"]);
            conversation.on_host(Rpc::result(&id, result), Instant::now());
        }
        let sent: Vec<_> = conversation.to_server.iter().map(Rpc::text).collect();
        assert_eq!(sent, [r#"{"id":0,"jsonrpc":"2.0","result":"fresh"}"#]);
    }

    #[test]
    fn early_listen_is_acknowledged_once_and_hears_of_the_server() {
        let mut conversation = Conversation::default();
        ask(
            &mut conversation,
            LISTEN,
            json!({ "notifications": { "toolsListChanged": true } }),
        );
        conversation.stand_in("files", "absent");
        conversation.begin(&[]);
        assert_eq!(methods(&mut conversation.to_server), [LISTEN]);
        conversation
            .on_server(conversation.to_host[0].clone())
            .unwrap();
        assert_eq!(
            methods(&mut conversation.to_host),
            [ACKNOWLEDGED, "notifications/tools/list_changed"]
        );
    }
}
