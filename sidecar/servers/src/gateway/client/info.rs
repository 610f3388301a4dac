//! Repeats the node's own fields of INFO, which some client libraries hide from their users.

use serde_json::{Value, json};
use tidings::{Message, Topic};

use super::Client;
use crate::gateway::protocol::reply;

impl Client {
    /// Answers on the reply subject, or else on the subscription to refusals, which every role may have.
    pub(super) fn send_info(&mut self, reply_to: Option<Topic>) {
        let mut info = json!(
            self.context
                .clients
                .info(None, self.peer.as_deref().copied(), 0)
        );
        if let Value::Object(fields) = &mut info {
            fields.retain(|name, _| name.starts_with("tidings") || name.starts_with("server_"));
        }
        if let Some(reply_to) = reply_to {
            self.answer_directly(&Message::new(reply_to, info.to_string()));
        } else if let Some(sid) = &self.refusals {
            let answer = Message::new(Topic::parse(INFO).expect("it is a topic"), info.to_string());
            reply::message(&mut self.out, sid, &answer, "", self.options.headers);
        }
    }
}

pub(super) const INFO: &str = "$TIDINGS.info";
