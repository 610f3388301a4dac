use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{Scope, Topic};

use super::life::Life;
use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender::Sender;
use crate::core::message::sender_headers::AGE;

/// The last value of a topic, as nodes store and exchange it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) scope: Scope,
    pub(crate) topic: Topic,
    /// The node on which it was set.
    pub(crate) node: NodeId,
    pub(crate) life: Life,
    /// The agent, identity and role of its publisher. None unless `node` itself has named them.
    pub(crate) sender: Option<[String; 3]>,
    pub(crate) headers: Bytes,
    pub(crate) payload: Bytes,
}

impl Value {
    /// Copies a message, so that the value keeps no larger buffer alive.
    pub(crate) fn of(scope: &Scope, message: &Message, node: &NodeId, life: Life) -> Self {
        let names = message
            .sender()
            .map(|sender| sender.names().unwrap_or_default());
        Self {
            scope: scope.clone(),
            topic: message.topic.clone(),
            node: node.clone(),
            life,
            sender: names.map(|names| names.map(str::to_owned)),
            headers: Bytes::copy_from_slice(message.headers.as_block()),
            payload: Bytes::copy_from_slice(&message.payload),
        }
    }

    /// Returns the kept message, marked with its age. It has no reply topic, because nobody waits.
    pub(crate) fn to_message(&self, now: u64) -> Arc<Message> {
        let mut message = Message::new(self.topic.clone(), self.payload.clone());
        message.headers = Headers::from_block(self.headers.clone());
        message.headers.remove_forged();
        let ms = now.saturating_sub(self.life.set) / 1000;
        message
            .headers
            .set(AGE, &format!("{}.{:03}", ms / 1000, ms % 1000));
        let sender =
            |names: &[String; 3]| Sender::new(&self.node, names.each_ref().map(String::as_bytes));
        message.set_sender(self.sender.as_ref().map(sender).map(Arc::new));
        Arc::new(message)
    }

    /// Orders the values of a topic from old to new.
    pub(crate) fn rank(&self) -> (u64, &NodeId) {
        (self.life.set, &self.node)
    }

    /// Returns the number by which nodes tell whether they have the same value.
    pub(crate) fn id(&self) -> u64 {
        let Self {
            scope,
            topic,
            node,
            life,
            ..
        } = self;
        let text = format!("{scope} {topic} {node} {}", life.set);
        let hash = digest(&SHA256, text.as_bytes());
        u64::from_be_bytes(std::array::from_fn(|at| hash.as_ref()[at]))
    }

    /// Returns the bytes of everything that the publisher chooses besides the topic.
    pub(super) fn content_bytes(&self) -> usize {
        self.headers.len() + self.payload.len()
    }

    /// Returns the bytes that the value counts for in a map and in an answer.
    pub(crate) fn bytes(&self) -> usize {
        let names = self.sender.iter().flatten().map(String::len);
        FIXED_BYTES + self.topic.as_str().len() + self.content_bytes() + names.sum::<usize>()
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// More than scope, node, times and lengths take in an answer.
const FIXED_BYTES: usize = 384;
