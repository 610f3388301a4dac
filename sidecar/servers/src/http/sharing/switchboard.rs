//! Joins the HTTP requests of a session into one conversation, and finds the response for each of the
//! server's messages.
//!
//! Requests get new ids, because several stateless hosts may use the same ones.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use serde_json::{Value, json};
use tokio::sync::mpsc::UnboundedSender;

use crate::sharing::revision::{DISCOVER, LISTEN, SUBSCRIPTION};
use crate::sharing::rpc::{CANCELLED, CANCELLED_ID, INTERNAL_ERROR, Rpc};

/// An HTTP request. Its response ends when `replies` is dropped.
#[derive(Debug)]
pub(crate) struct Input {
    /// Empty for a GET, which takes the messages that belong to no request.
    pub(crate) messages: Vec<Rpc>,
    /// The session bounds this by the [unread bytes](Switchboard::unread_bytes).
    pub(crate) replies: UnboundedSender<Reply>,
}

/// A message for the host, which counts as unread until it is dropped.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) message: Rpc,
    unread: Arc<AtomicUsize>,
}

/// The owner empties `to_server` after each input.
#[derive(Debug, Default)]
pub(super) struct Switchboard {
    pub(super) to_server: Vec<Rpc>,
    is_stateless: bool,
    /// By their new ids. The conversation refuses requests beyond its limit.
    requests: BTreeMap<u64, Request>,
    last_id: u64,
    /// The response to the latest GET.
    stream: Option<UnboundedSender<Reply>>,
    /// The last [`UNDELIVERED_MAX`] messages that have found no open response.
    undelivered: VecDeque<Rpc>,
    unread: Arc<AtomicUsize>,
    has_response: bool,
    has_result: bool,
}

#[derive(Debug)]
struct Request {
    id: Value,
    progress_token: Value,
    is_listen: bool,
    is_discovery: bool,
    replies: UnboundedSender<Reply>,
}

impl Switchboard {
    pub(super) fn new(is_stateless: bool) -> Self {
        Self {
            is_stateless,
            ..Self::default()
        }
    }

    pub(super) fn on_host(&mut self, Input { messages, replies }: Input) {
        if messages.is_empty() {
            self.stream = Some(replies.clone());
        }
        for message in messages {
            if let Some(id) = message.request_id() {
                self.add(id.clone(), message, replies.clone());
            } else if message.is(CANCELLED) {
                let id = message.get(CANCELLED_ID);
                let cancelled = self
                    .requests
                    .extract_if(.., |_, request| request.id == id)
                    .next();
                self.to_server
                    .extend(cancelled.map(|(id, _)| message.with(CANCELLED_ID, id)));
            } else {
                self.to_server.push(message);
            }
        }
        for message in take(&mut self.undelivered) {
            self.deliver_anywhere(message);
        }
    }

    fn add(&mut self, id: Value, mut message: Rpc, replies: UnboundedSender<Reply>) {
        self.last_id += 1;
        let progress_token = message.get(ASKED_TOKEN);
        if self.is_stateless && message.raw(ASKED_TOKEN).is_some() {
            message = message.with(ASKED_TOKEN, self.last_id);
        }
        let request = Request {
            id,
            progress_token,
            is_listen: message.is(LISTEN),
            is_discovery: message.is(DISCOVER),
            replies,
        };
        self.requests.insert(self.last_id, request);
        self.to_server.push(message.with_id(self.last_id));
    }

    pub(super) fn on_server(&mut self, message: Rpc) {
        if message.method.is_none() {
            self.respond(message);
        } else if self.is_stateless {
            self.deliver_to_its_request(message);
        } else {
            self.deliver_anywhere(message);
        }
    }

    fn respond(&mut self, mut response: Rpc) {
        let id = response.id.as_ref().and_then(Value::as_u64);
        let Some(request) = id.and_then(|id| self.requests.remove(&id)) else {
            return;
        };
        self.has_response = true;
        self.has_result = self.has_result || response.raw(&["result"]).is_some();
        if request.is_listen {
            response = response.with(&["result", "_meta", SUBSCRIPTION], &request.id);
        }
        self.send(&request.replies, response.with_id(request.id));
    }

    fn deliver_to_its_request(&mut self, message: Rpc) {
        let named = |path| self.requests.get(&message.get(path).as_u64()?);
        if let Some(id) = &message.id {
            self.to_server.push(Rpc::error(
                id,
                INTERNAL_ERROR,
                "a stateless host takes no requests",
            ));
        } else if message.is(CANCELLED) {
            self.respond(listen_result(&message.get(CANCELLED_ID)));
        } else if let Some(request) = named(STAMP) {
            self.send(&request.replies, message.with(STAMP, &request.id));
        } else if let Some(request) = named(TOKEN) {
            self.send(
                &request.replies,
                message.with(TOKEN, &request.progress_token),
            );
        } else if message.is(LOG) {
            // A log message does not name its request.
            let mut calls = self.requests.values().filter(|request| !request.is_listen);
            if let (Some(only), None) = (calls.next(), calls.next()) {
                self.send(&only.replies, message);
            }
        }
    }

    /// A message that a call may have caused goes with a call, so that it arrives before the result.
    fn deliver_anywhere(&mut self, message: Rpc) {
        let token = message.get(TOKEN);
        let request = self.requests.values().rev().find(|request| {
            !request.replies.is_closed() && (token.is_null() || request.progress_token == token)
        });
        let of_request = request.map(|request| &request.replies);
        let stream = self.stream.as_ref().filter(|stream| !stream.is_closed());
        let replies = match message.id.is_some() || message.is(LOG) || !token.is_null() {
            true => of_request.or(stream),
            false => stream.or(of_request),
        };
        if let Some(replies) = replies {
            return self.send(replies, message);
        }
        self.undelivered.push_back(message);
        if self.undelivered.len() > UNDELIVERED_MAX
            && let Some(id) = self.undelivered.pop_front().and_then(|oldest| oldest.id)
        {
            self.to_server
                .push(Rpc::error(&id, INTERNAL_ERROR, "the host is not connected"));
        }
    }

    fn send(&self, replies: &UnboundedSender<Reply>, message: Rpc) {
        self.unread.fetch_add(message.text().len(), Relaxed);
        let unread = Arc::clone(&self.unread);
        let _ = replies.send(Reply { message, unread });
    }

    /// Only a stateless host cancels a request by closing its connection.
    pub(super) fn cancel_disconnected(&mut self) {
        let closed = self.requests.extract_if(.., |_, request| {
            self.is_stateless && request.replies.is_closed()
        });
        let cancel = |(id, _)| Rpc::notification(CANCELLED, json!({ "requestId": id }));
        self.to_server.extend(closed.map(cancel));
    }

    pub(super) fn end_listens(&mut self) {
        let listens = self
            .requests
            .iter()
            .filter(|(_, request)| request.is_listen);
        let results: Vec<_> = listens.map(|(id, _)| listen_result(&json!(id))).collect();
        results.into_iter().for_each(|result| self.respond(result));
    }

    pub(super) fn is_idle(&self) -> bool {
        let of_requests = self.requests.values().map(|request| &request.replies);
        of_requests
            .chain(&self.stream)
            .all(UnboundedSender::is_closed)
    }

    /// Whether a new host waits for a server that has no call to be busy with.
    pub(super) fn awaits_only_discovery(&self) -> bool {
        let mut open = self
            .requests
            .values()
            .filter(|request| !request.is_listen)
            .peekable();
        open.peek().is_some() && open.all(|request| request.is_discovery)
    }

    /// Whether all requests so far have failed.
    pub(super) fn was_refused(&self) -> bool {
        self.has_response && !self.has_result && self.requests.is_empty()
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.load(Relaxed)
    }

    pub(super) fn held_bytes(&self) -> usize {
        let undelivered = self.undelivered.iter().map(|message| message.text().len());
        undelivered.sum::<usize>() + self.unread_bytes()
    }
}

impl AsRef<[u8]> for Reply {
    fn as_ref(&self) -> &[u8] {
        self.message.text().as_bytes()
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.unread.fetch_sub(self.message.text().len(), Relaxed);
    }
}

fn listen_result(id: &Value) -> Rpc {
    Rpc::result(id, json!({ "resultType": "complete", "_meta": {} }))
}

const ASKED_TOKEN: &[&str] = &["params", "_meta", "progressToken"];
const TOKEN: &[&str] = &["params", "progressToken"];
const STAMP: &[&str] = &["params", "_meta", SUBSCRIPTION];
const LOG: &str = "notifications/message";
const UNDELIVERED_MAX: usize = 64;
