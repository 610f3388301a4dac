//! Listens to a stateless server on behalf of a host with a handshake.
//!
//! The host has one `subscriptions/listen` for the lists, and one for each of its URIs, so the
//! server decides who hears of a change.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_servers::sharing::revision::{
    self, ACKNOWLEDGED, FILTER, LISTEN, LISTS, SUBSCRIPTION, URIS,
};
use tidings_servers::sharing::rpc::{CANCELLED, INVALID_PARAMS, Rpc};
use tokio::time::Instant;

use super::outbox::Outbox;

/// The multiplexer bounds their [count](Self::count).
#[derive(Debug)]
pub(super) struct Listens {
    session: u64,
    /// By the number that the server knows as their id.
    open: BTreeMap<u64, Entry>,
    reopen_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    params: Value,
    state: State,
}

#[derive(Debug, PartialEq)]
enum State {
    /// With the id of the `resources/subscribe` that waits for the acknowledgement.
    Opening(Option<Value>),
    Acknowledged,
    /// The server has ended it. The host cannot be told so, and still expects changes.
    Ended,
    Reopening,
}

impl Listens {
    pub(super) fn new(session: u64) -> Self {
        Self {
            session,
            open: BTreeMap::new(),
            reopen_at: None,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    /// Listens to the lists that can change at a server with these capabilities.
    pub(super) fn follow_lists(&mut self, capabilities: &Value, meta: &Value, outbox: &mut Outbox) {
        let lists = LISTS
            .into_iter()
            .filter(|list| capabilities[list]["listChanged"] == true);
        let filter: Value = lists
            .map(|list| (format!("{list}ListChanged"), true))
            .collect();
        if filter != json!({}) && self.open.values().all(|entry| entry.uri().is_some()) {
            self.begin(
                json!({ "notifications": filter, "_meta": meta }),
                State::Opening(None),
                outbox,
            );
        }
    }

    pub(super) fn subscribe(&mut self, id: Value, uri: &str, meta: &Value, outbox: &mut Outbox) {
        let params = json!({ "notifications": { URIS: [uri] }, "_meta": meta });
        self.begin(params, State::Opening(Some(id)), outbox);
    }

    fn begin(&mut self, params: Value, state: State, outbox: &mut Outbox) {
        self.open
            .insert(outbox.ask(LISTEN, &params), Entry { params, state });
    }

    pub(super) fn unsubscribe(&mut self, uri: &str, outbox: &mut Outbox) {
        for (number, entry) in self
            .open
            .extract_if(.., |_, entry| entry.uri() == Some(uri))
        {
            outbox.cancel(number);
            if let State::Opening(Some(id)) = entry.state {
                outbox.tell(self.session, Rpc::result(&id, json!({})));
            }
        }
    }

    /// Takes a response or a notification that belongs to the listen with this number.
    pub(super) fn on_server(&mut self, number: u64, message: Rpc, outbox: &mut Outbox) {
        let Some(mut entry) = self.open.remove(&number) else {
            return;
        };
        match message.method.as_deref() {
            Some(ACKNOWLEDGED)
                if entry.uri().is_some() && message.get(FILTER)[URIS][0].is_null() =>
            {
                outbox.cancel(number);
                return self.refuse(entry, message, outbox);
            }
            Some(ACKNOWLEDGED) => self.on_acknowledged(&mut entry, outbox),
            None | Some(CANCELLED) => match entry.state {
                State::Opening(_) => return self.refuse(entry, message, outbox),
                _ => entry.state = State::Ended,
            },
            Some(_) => outbox.tell(
                self.session,
                message.without(&["params", "_meta", SUBSCRIPTION]),
            ),
        }
        self.open.insert(number, entry);
    }

    fn on_acknowledged(&mut self, entry: &mut Entry, outbox: &mut Outbox) {
        match (&entry.state, entry.uri()) {
            (State::Opening(Some(id)), Some(uri)) => {
                // A repeated subscription replaces the earlier one.
                self.unsubscribe(uri, outbox);
                outbox.tell(self.session, Rpc::result(id, json!({})));
            }
            // Anything may have changed during the gap.
            (State::Reopening, Some(uri)) => {
                outbox.tell(self.session, revision::updated(&uri.into()))
            }
            (State::Reopening, None) => {
                for list in LISTS {
                    if entry.params["notifications"][format!("{list}ListChanged")] == true {
                        outbox.tell(self.session, revision::list_changed(list));
                    }
                }
            }
            _ => {}
        }
        entry.state = State::Acknowledged;
    }

    fn refuse(&self, entry: Entry, cause: Rpc, outbox: &mut Outbox) {
        if let State::Opening(Some(id)) = entry.state {
            let error = match cause.raw(&["error"]) {
                Some(_) => cause.with_id(id),
                None => Rpc::error(
                    &id,
                    INVALID_PARAMS,
                    "the server refuses a subscription to this resource",
                ),
            };
            outbox.tell(self.session, error);
        }
    }

    pub(super) fn on_tick(&mut self, now: Instant, outbox: &mut Outbox) {
        if self.reopen_at.is_none_or(|at| now >= at) {
            self.reopen_at = Some(now + REOPEN_INTERVAL);
            let ended = self
                .open
                .extract_if(.., |_, entry| entry.state == State::Ended);
            for (_, entry) in ended.collect::<Vec<_>>() {
                self.begin(entry.params, State::Reopening, outbox);
            }
        }
    }

    pub(super) fn end(self, outbox: &mut Outbox) {
        self.open
            .into_keys()
            .for_each(|number| outbox.cancel(number));
    }
}

impl Entry {
    fn uri(&self) -> Option<&str> {
        self.params["notifications"][URIS][0].as_str()
    }
}

const REOPEN_INTERVAL: Duration = Duration::from_secs(1);
