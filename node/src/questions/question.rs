use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_membership::{Pattern, Scope, Topic, TopicFingerprint};

use crate::changes::log::ChangesSince;
use crate::last_values::repair::{Offer, Pull};
use crate::last_values::value::Value;
use crate::streams::chunk_log::{StreamQuery, StreamSlice};

/// A question of one node to another. `docs/reference/protocol.md` has the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Do your routes have my gossip state up to this version? The peer answers once they do.
    Routes { version: u64 },
    /// What does your view show of this topic?
    Topic { scope: Scope, pattern: Pattern },
    /// Which changes of this MCP server were published on your node after this number?
    Changes(Scope, Topic, u64),
    /// What follows in your stream? The peer answers as soon as there is something, or when the
    /// time of the query is over.
    Stream(StreamQuery),
    /// What does your gateway of this name say to this?
    Gateway(GatewayQuery),
    /// Do you have the same last values as I? The peer answers `Yes` at once, and pulls if not.
    Offer(Offer),
    /// Which last values do you have besides these?
    Pull(Pull),
    /// Like `Offer`, but the peer answers after its pull: `Yes` if that is complete, else `NotYet`.
    HandOver(Offer),
}

/// A question to a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GatewayQuery {
    pub(crate) gateway: String,
    pub(crate) wait_ms: u16,
    pub(crate) body: Bytes,
}

/// The answer to a [`Question`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The node does not know this kind of question.
    NotUnderstood,
    /// To `Routes`: the routes have that version.
    Yes,
    /// To `Routes`: they still do not have it after a while.
    NotYet,
    /// To `Topic`: what the view shows on each node. `is_all` is false if not all nodes fit in.
    Sees {
        sights: Vec<TopicFingerprint>,
        is_all: bool,
    },
    /// To `Changes`: the changes, or the first part of them.
    Changes(ChangesSince),
    /// To `Stream`: the next chunks, or none if there are none yet.
    Stream(StreamSlice),
    /// To `Stream`: the node has no such stream.
    NoStream,
    /// To `Gateway`: the gateway's own answer.
    Gateway(Bytes),
    /// To `Pull`: some of the values, and the id at which more follow.
    Values(Vec<Value>, Option<u64>),
}

impl Question {
    /// Lets the answer wait at the other node for at most this time.
    pub(crate) fn limit_wait(&mut self, wait_ms_max: u16) {
        let wait_ms = match self {
            Self::Stream(query) => &mut query.wait_ms,
            Self::Gateway(query) => &mut query.wait_ms,
            _ => return,
        };
        *wait_ms = wait_ms_max.min(*wait_ms);
    }
}

/// Encodes a question or a reply.
pub(crate) fn encode(body: &impl Serialize) -> Bytes {
    let bytes = postcard::to_allocvec(body);
    let bytes = bytes.expect("a question or reply has no part that cannot be serialised");
    bytes.into()
}

/// Decodes a question or a reply. Returns none if this version does not know it.
pub(crate) fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Option<T> {
    match postcard::take_from_bytes(body) {
        Ok((decoded, [])) => Some(decoded),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::chunk_log::StreamEnd;

    #[test]
    fn questions_and_replies_are_encoded_as_documented() {
        let question = Question::Routes { version: 300 };
        assert_eq!(encode(&question)[..], [0, 0xac, 2]);
        assert_eq!(decode(&[0, 0xac, 2]), Some(question));
        let replies = [Reply::NotUnderstood, Reply::Yes, Reply::NotYet];
        for (reply, byte) in replies.into_iter().zip(0..) {
            assert_eq!(encode(&reply)[..], [byte]);
            assert_eq!(decode(&[byte]), Some(reply));
        }
        let question = Question::Topic {
            scope: "s".parse().unwrap(),
            pattern: "a.*".parse().unwrap(),
        };
        let bytes = [&[1, 1][..], b"s", &[3], b"a.*"].concat();
        assert_eq!(encode(&question)[..], bytes);
        assert_eq!(decode(&bytes), Some(question));
        let sight = TopicFingerprint {
            node: "n1".parse().unwrap(),
            incarnation: 7.into(),
            version: 300,
            members: 2,
            digest: 1,
        };
        let reply = Reply::Sees {
            sights: vec![sight],
            is_all: true,
        };
        let bytes = [&[3, 1, 2][..], b"n1", &[7, 0xac, 2, 2, 1, 1]].concat();
        assert_eq!(encode(&reply)[..], bytes);
        assert_eq!(decode(&bytes), Some(reply));
        let (scope, server) = ("s".parse().unwrap(), "mcp.w".parse().unwrap());
        let question = Question::Changes(scope, server, 300);
        let bytes = [&[2, 1][..], b"s", &[5], b"mcp.w", &[0xac, 2]].concat();
        assert_eq!(encode(&question)[..], bytes);
        assert_eq!(decode(&bytes), Some(question));
        let reply = Reply::Changes(ChangesSince {
            number: 300,
            messages: vec![("mcp.w.x".parse().unwrap(), "{}".into())],
            is_complete: true,
            has_more: false,
        });
        let bytes = [&[4, 0xac, 2, 1, 7][..], b"mcp.w.x", &[2], b"{}", &[1, 0]].concat();
        assert_eq!(encode(&reply)[..], bytes);
        assert_eq!(decode(&bytes), Some(reply));
    }

    #[test]
    fn stream_questions_are_encoded_as_documented() {
        let question = Question::Stream(StreamQuery {
            scope: "s".parse().unwrap(),
            number: 3,
            from: 300,
            wait_ms: 1_000,
        });
        let bytes = [3, 1, b's', 3, 0xac, 2, 0xe8, 7];
        assert_eq!(encode(&question)[..], bytes);
        assert_eq!(decode(&bytes), Some(question));
        let piece = StreamSlice {
            at: 300,
            chunks: vec!["ab".into(), "c".into()],
            end: Some(StreamEnd::Failed("no".into())),
        };
        let reply = Reply::Stream(piece);
        let bytes = [5, 0xac, 2, 2, 2, b'a', b'b', 1, b'c', 1, 1, 2, b'n', b'o'];
        assert_eq!(encode(&reply)[..], bytes);
        assert_eq!(decode(&bytes), Some(reply));
        assert_eq!(encode(&Reply::NoStream)[..], [6]);
        let fewer_come = decode::<Reply>(&[5, 0, 0xff, 0xff, 3, 1]);
        assert_eq!(fewer_come, None);
    }

    #[test]
    fn gateway_questions_are_encoded_as_documented() {
        let question = Question::Gateway(GatewayQuery {
            gateway: "mcp".into(),
            wait_ms: 1_000,
            body: "ab".into(),
        });
        let bytes = [4, 3, b'm', b'c', b'p', 0xe8, 7, 2, b'a', b'b'];
        assert_eq!(encode(&question)[..], bytes);
        assert_eq!(decode(&bytes), Some(question));
        let reply = Reply::Gateway("c".into());
        assert_eq!(encode(&reply)[..], [7, 1, b'c']);
        assert_eq!(decode(&[7, 1, b'c']), Some(reply));
    }

    #[test]
    fn unknown_and_malformed_questions_are_not_decoded() {
        let no_scope = [1, 0, 1, b'a'];
        let more_than_come = [3, 0xff, 0xff, 0xff, 0xff, 0x0f, 1];
        for unknown in [&[][..], &[9], &[0], &[0, 1, 1], &no_scope, &more_than_come] {
            assert_eq!(decode::<Question>(unknown), None);
            let reply = decode::<Reply>(unknown);
            assert_eq!(reply.filter(|_| unknown.len() != 1), None);
        }
    }
}
