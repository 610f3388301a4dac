//! The log of changes at MCP servers, for subscribers that may have missed some.
//!
//! A message on a topic `mcp.<server>.…` says that something has changed and has to be read
//! again. Messages are delivered at most once, but every subscriber must learn of a change. So
//! the node on which a change is published numbers it, and keeps each distinct message once. The
//! numbers show a subscriber whether it has missed a change. It then asks each node for the
//! changes after the last number that it knows for certain. No clocks are compared, and nodes
//! keep no state for subscribers.

pub(crate) mod log;
pub(crate) mod number;
pub(crate) mod position;
pub(crate) mod recall;

use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Scope, Topic};

use self::log::{ChangeLog, ChangesSince, LogBounds, Server};
use self::number::{CHANGE_HEADER, ChangeNumber};
use crate::core::message::Message;

/// The changes that were published on this node.
#[derive(Debug)]
pub(crate) struct McpChanges {
    node: NodeId,
    incarnation: Incarnation,
    log: Mutex<ChangeLog>,
}

impl McpChanges {
    /// Starts an empty log for this incarnation of the node. If the node has run before, it may have
    /// published changes while it was cut off, in an incarnation that subscribers never heard of.
    pub(crate) fn new(node: NodeId, incarnation: Incarnation, has_run_before: bool) -> Self {
        let log = ChangeLog::new(BOUNDS);
        Self {
            node,
            incarnation,
            log: Mutex::new(if has_run_before {
                log.after_loss()
            } else {
                log
            }),
        }
    }

    /// Logs a message on a topic of changes, and gives it its number in place of any number
    /// that a client has set. Other messages stay as they are.
    pub(crate) fn number(&self, scope: &Scope, message: &mut Message) {
        let Some(server) = server_of(scope, message.topic.as_str()) else {
            return;
        };
        let mut log = self.log.lock();
        let (after, number) = log.add(&server, &message.topic, &message.payload);
        drop(log);
        let number = ChangeNumber {
            node: self.node.clone(),
            incarnation: self.incarnation,
            after,
            number,
        };
        let headers = std::mem::take(&mut message.headers).without(CHANGE_HEADER);
        // Without a number the change looks lost to subscribers, which then ask for it.
        let numbered = headers.clone().with(CHANGE_HEADER, &number.to_string());
        message.headers = numbered.unwrap_or(headers);
    }

    /// Returns the changes after a number, as many as fit into an answer: see [`ChangeLog::since`].
    /// None if the topic is not the prefix of a server.
    pub(crate) fn since(&self, scope: &Scope, server: &Topic, after: u64) -> Option<ChangesSince> {
        let prefix = format!("{server}.");
        let server = server_of(scope, &prefix).filter(|server| server.prefix == prefix)?;
        Some(self.log.lock().since(&server, after, ANSWER_BYTES_MAX))
    }
}

/// Returns whether messages on this topic may be changes, each with its own number.
pub(crate) fn is_change(topic: &Topic) -> bool {
    topic.as_str().starts_with(PREFIX)
}

/// Removes the change number of a peer's message, unless this incarnation of the peer gave it.
pub(crate) fn check_number(message: &mut Message, node: &NodeId, incarnation: Incarnation) {
    if !is_change(&message.topic) {
        return;
    }
    let is_own = ChangeNumber::of(message)
        .is_some_and(|number| (&number.node, number.incarnation) == (node, incarnation));
    if !is_own {
        message.headers = std::mem::take(&mut message.headers).without(CHANGE_HEADER);
    }
}

/// Returns the server whose changes are published on this topic.
fn server_of(scope: &Scope, topic: &str) -> Option<Server> {
    let name = topic.strip_prefix(PREFIX)?;
    let end = PREFIX.len() + name.find('.')? + 1;
    Some(Server {
        scope: scope.clone(),
        prefix: topic[..end].to_owned(),
    })
}

/// The prefix of all topics of changes.
const PREFIX: &str = "mcp.";
const BOUNDS: LogBounds = LogBounds {
    messages_max: 65_536,
    bytes_max: 16 << 20,
    message_bytes_max: 4 << 10,
};
/// The bytes of changes in one answer. Their lengths and numbers add less than as much again.
const ANSWER_BYTES_MAX: usize = 24 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::message::headers::Headers;

    fn changes() -> McpChanges {
        McpChanges::new("n1".parse().unwrap(), 7.into(), false)
    }

    fn message(topic: &str) -> Message {
        Message::new(topic.parse().unwrap(), "{}")
    }

    fn with_number(changes: &McpChanges, mut message: Message) -> Message {
        changes.number(&Scope::default(), &mut message);
        message
    }

    #[test]
    fn only_changes_are_numbered_and_only_by_their_own_node() {
        let (changes, scope) = (changes(), Scope::default());
        for other in [
            "mcp",
            "mcp.weather",
            "mcpx.weather.updated",
            "kb.mcp.updated",
        ] {
            assert_eq!(with_number(&changes, message(other)), message(other));
        }
        let forged = Headers::default()
            .with("tidings-change", "n2 1 5 9")
            .unwrap();
        let forged = forged.with("Trace", "7").unwrap();
        let numbered = with_number(
            &changes,
            message("mcp.weather.updated").with_headers(forged),
        );
        let number = ChangeNumber::of(&numbered).unwrap();
        assert_eq!(
            (number.node.as_str(), number.after, number.number),
            ("n1", 0, 1)
        );
        assert_eq!(numbered.headers.get("trace"), Some("7"));
        let since = |server: &str| changes.since(&scope, &server.parse().unwrap(), 0);
        assert_eq!(since("mcp.weather").unwrap().messages.len(), 1);
        assert_eq!(since("mcp.other").unwrap().messages.len(), 0);
        assert_eq!(since("mcp.weather.updated"), None);
    }

    #[test]
    fn a_change_number_from_another_node_is_removed() {
        let numbered = with_number(&changes(), message("mcp.weather.updated"));
        for (node, incarnation, passes) in [("n1", 7, true), ("n2", 7, false), ("n1", 8, false)] {
            let mut arrived = numbered.clone();
            check_number(&mut arrived, &node.parse().unwrap(), incarnation.into());
            assert_eq!(ChangeNumber::of(&arrived).is_some(), passes);
        }
    }
}
