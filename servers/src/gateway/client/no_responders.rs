//! The node's answers to requests that nobody has received.

use serde_json::json;
use tidings::{Headers, Message, Topic};

use super::Client;
use crate::gateway::protocol::reply;

impl Client {
    /// Answers a request that nobody received, if the client itself waits for the answer.
    pub(super) fn report_no_responders(&mut self, subject: &str, reply_to: Topic) {
        let mut own = self.subscriptions.values();
        // As in the NATS server, the answer goes to a plain subscription.
        let own = own.find(|own| own.queue.is_none() && own.pattern.matches(&reply_to));
        let Some(own) = own else { return };
        let answer = if is_for_jetstream(subject) {
            Message::new(reply_to, no_jetstream())
        } else if self.options.no_responders {
            let status = format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n");
            Message::new(reply_to, "").with_headers(Headers::from_block(status.into()))
        } else {
            return;
        };
        reply::message(&mut self.out, &own.sid, &answer, "", true);
    }
}

/// Whether a subject is `$JS.API.…`, or `$JS.DOMAIN.API.…`.
fn is_for_jetstream(subject: &str) -> bool {
    let rest = subject.strip_prefix("$JS.").unwrap_or_default();
    rest.split('.').take(2).any(|token| token == "API")
}

/// Returns an error of the JetStream API. Clients know its code as "JetStream not enabled".
fn no_jetstream() -> String {
    let description = "Tidings has no JetStream; use core NATS, kept messages or assured messages";
    json!({ "error": { "code": 503, "err_code": 10076, "description": description } }).to_string()
}
