//! The headers with which a publisher instructs its node, such as `Tidings-Node`.
//!
//! Subscribers receive them, and many clients copy received headers onto their next message. So a
//! gateway lists the instructions of each message that it delivers in `Tidings-Applied`. It removes
//! the listed ones from what is published. An instruction with another value still counts.

use crate::core::flow::congestion::Congestion;
use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::{IDENTITY, NODE};
use crate::features::assured::quorum::MIN_MEMBERS_HEADER;
use crate::features::kept::request::KEEP_HEADER;

const APPLIED: &str = "Tidings-Applied";
const INSTRUCTIONS: [&str; 8] = [
    "Tidings-Reach",
    NODE,
    "Tidings-Member",
    "Tidings-Assured",
    "Tidings-Wait-For",
    MIN_MEMBERS_HEADER,
    KEEP_HEADER,
    Congestion::HEADER,
];

impl Headers {
    /// Returns the headers for a client that receives the message: with `Tidings-Applied`, which
    /// lists the publisher's instructions to its node. Returns none if there are no instructions.
    pub fn with_applied(&self) -> Option<Self> {
        if !self.may_concern_node() {
            return None;
        }
        let listed = |name: &str| Some(entry(name, self.get(name)?));
        let entries: Vec<_> = INSTRUCTIONS.into_iter().filter_map(listed).collect();
        if entries.is_empty() {
            return None;
        }
        let headers = self.clone().without(APPLIED);
        headers.with(APPLIED, &entries.join(", ")).ok()
    }

    /// Removes the instructions that a client has copied from a received message: those that
    /// [`with_applied`](Self::with_applied) has listed, and the node of its sender.
    pub fn without_applied(self) -> Self {
        if !self.may_concern_node() {
            return self;
        }
        let names_sender = self.get(IDENTITY).is_some();
        let applied = self.get(APPLIED).unwrap_or_default();
        let is_copied = |name: &&str| {
            let is_listed = |value| {
                applied
                    .split(", ")
                    .any(|listed| listed == entry(name, value))
            };
            (*name == NODE && names_sender) || self.get(name).is_some_and(is_listed)
        };
        let copied = INSTRUCTIONS.into_iter().filter(is_copied);
        copied.chain([APPLIED]).fold(self.clone(), Self::without)
    }
}

fn entry(name: &str, value: &str) -> String {
    format!("{}={value}", name.trim_start_matches("Tidings-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> Headers {
        Headers::from_block(format!("NATS/1.0\r\n{lines}\r\n").into())
    }

    #[test]
    fn copied_instructions_are_removed_and_changed_ones_stay() {
        let published = headers("K: v\r\ntidings-node: n2\r\nTidings-Keep: 1h\r\n");
        assert_eq!(published.clone().without_applied(), published);
        let mut delivered = published.with_applied().unwrap();
        assert_eq!(delivered.get(APPLIED), Some("Node=n2, Keep=1h"));
        assert_eq!(delivered.clone().without_applied(), headers("K: v\r\n"));
        delivered.set(NODE, "n3");
        let changed = headers("Tidings-Node: n3\r\nK: v\r\n");
        assert_eq!(delivered.without_applied(), changed);
    }

    #[test]
    fn node_of_a_sender_is_not_an_instruction() {
        let delivered = headers("Tidings-Identity: boss\r\nTidings-Node: n2\r\n");
        assert_eq!(delivered.without_applied().get(NODE), None);
    }

    #[test]
    fn message_without_instructions_stays_as_it_is() {
        for lines in ["", "Content-Type: a\r\n", "Tidings-From: b\r\n"] {
            assert_eq!(headers(lines).with_applied(), None);
        }
    }
}
