//! The encoding of a message that goes to another node.
//!
//! The body of a frame on a lane is a `postcard` header, followed by the payload as it is. The
//! header has the publisher with any names, the recipients with any request for credit, the scope,
//! the topic, the reply topic with the node of its inbox, and the headers. Its encoding shows where
//! it ends, so nothing separates it from the payload.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;
use tidings_identity::{NameError, NodeId};
use tidings_membership::{
    MemberId, QueueGroup, QueueGroupError, Scope, ScopeError, Topic, TopicError,
};

use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender::{Sender, SenderNames};
use crate::core::routing::inbox_locations::InboxLocation;

/// The publisher of a message, as its node numbers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) publisher: u64,
    /// The position for which the frame requests credit, if it does.
    pub(crate) credit_request: Option<u64>,
}

/// The recipients of a message on the node that it is sent to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recipients {
    /// All subscribers of the topic that are in no queue group.
    Topic,
    /// The same, and one member of each of these queue groups.
    Queues(Vec<QueueGroup>),
    /// All subscribers of the topic that are in no queue group, and one member of each queue group
    /// on that node. The message goes to no other node.
    Node,
    /// One member of this queue group only. Nodes without a member have passed the message
    /// on this many times.
    Passed { queue: QueueGroup, times: u8 },
    /// One subscriber.
    Member(MemberId),
    /// All subscribers of the topic that are in no queue group, and these members of queue groups.
    /// The publisher learns the outcomes.
    Assured {
        header: AssuredHeader,
        chosen: Vec<MemberId>,
    },
}

/// The part of a frame that makes its message an assured one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AssuredHeader {
    pub(crate) number: u64,
    /// The publisher's earlier message that has to arrive first.
    pub(crate) after: Option<u64>,
    /// Whether the publisher waits for acknowledgements by agents.
    pub(crate) acknowledged: bool,
    /// How much longer the publisher waits.
    left_ms: u64,
}

/// The bytes of a member's id.
pub(crate) type MemberIdBytes = [u8; 16];

impl AssuredHeader {
    pub(crate) fn new(number: u64, after: Option<u64>, acknowledged: bool, left: Duration) -> Self {
        Self {
            number,
            after,
            acknowledged,
            left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Returns how much longer the publisher waits. A peer may send any value.
    pub(crate) fn left(&self) -> Duration {
        Duration::from_millis(self.left_ms)
    }
}

/// The bytes that the names of queue groups may take in one frame. The ids of their members
/// may take as many.
pub(crate) const QUEUES_BYTES_MAX: usize = 4096;
/// The number of queue groups for which one peer can get an assured message. The frame has the ids
/// of their members.
pub(crate) const CHOSEN_MAX: usize = QUEUES_BYTES_MAX / size_of::<MemberIdBytes>();

impl Origin {
    /// Returns the origin of a message that this node passes on. Messages of one publisher share an
    /// origin, which keeps their order as far as possible. No session here has its number, so its
    /// flow control affects none of them.
    pub(crate) fn passing_on(publisher: u64) -> Self {
        Self {
            publisher: publisher | PASSED_ON,
            credit_request: None,
        }
    }
}

/// Marks the number of a publisher whose message was passed on. No session has a number this large.
pub(super) const PASSED_ON: u64 = 1 << 63;

/// The content of a frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Envelope<'a> {
    pub(crate) origin: Origin,
    pub(crate) recipients: Recipients,
    pub(crate) scope: &'a Scope,
    /// The node of the reply inbox that the message names.
    pub(crate) inbox_location: InboxLocation,
    pub(crate) message: Message,
}

/// Marks that the sender's names follow. It is in the position of the tag of [`Extra`], which has
/// no variant with this number.
const NAMED: u8 = 7;

/// The part of a header after the publisher and its names.
#[derive(Serialize, Deserialize)]
struct Header<'a> {
    #[serde(borrow)]
    extra: Extra<'a>,
    scope: &'a str,
    topic: &'a str,
    #[serde(borrow)]
    reply: Reply<'a>,
    #[serde(serialize_with = "as_bytes")]
    headers: &'a [u8],
}

/// Writes the bytes at once. serde would write the same one by one.
fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The recipients and any request for credit, which comes first. Almost all messages need only one
/// byte for them.
#[derive(Serialize, Deserialize)]
enum Extra<'a> {
    None,
    CreditRequest(u64),
    Member(Option<u64>, MemberIdBytes),
    Assured(Option<u64>, AssuredHeader, Vec<MemberIdBytes>),
    Queues(Option<u64>, #[serde(borrow)] Vec<&'a str>),
    Passed(&'a str, u8),
    Node(Option<u64>),
}

/// The reply topic.
#[derive(Serialize, Deserialize)]
enum Reply<'a> {
    None,
    To(&'a str),
    /// An inbox on the sending node.
    Here(&'a str),
    /// An inbox, and the node on which it lives.
    At(&'a str, &'a str),
}

/// An encoded header. With a few of the publisher's headers, it still needs no allocation.
pub(crate) type HeaderBytes = SmallVec<u8, SHORT_HEADER_BYTES>;

const SHORT_HEADER_BYTES: usize = 192;

pub(crate) fn encode_header(
    origin: Origin,
    sender: Option<&Sender>,
    recipients: &Recipients,
    scope: &Scope,
    inbox_location: &InboxLocation,
    message: &Message,
) -> HeaderBytes {
    let reply = match (&message.reply_to, inbox_location) {
        (None, _) => Reply::None,
        (Some(topic), InboxLocation::Unknown) => Reply::To(topic.as_str()),
        (Some(topic), InboxLocation::Sender) => Reply::Here(topic.as_str()),
        (Some(topic), InboxLocation::Node(node)) => Reply::At(topic.as_str(), node.as_str()),
    };
    // A message that is passed on is for one queue group, and no longer for the node as a whole.
    let is_passed_on = origin.publisher & PASSED_ON != 0;
    let headers = message.frame_headers().filter(|_| !is_passed_on);
    let headers = headers.unwrap_or(&message.headers);
    let header = Header {
        extra: Extra::new(origin.credit_request, recipients),
        scope: scope.as_str(),
        topic: message.topic.as_str(),
        reply,
        headers: headers.as_block(),
    };
    match sender.and_then(Sender::names) {
        Some(names) => to_bytes(&(origin.publisher, NAMED, names, header)),
        None => to_bytes(&(origin.publisher, header)),
    }
}

fn to_bytes(header: &impl Serialize) -> HeaderBytes {
    match postcard::to_slice(header, &mut [0; SHORT_HEADER_BYTES]) {
        Ok(used) => HeaderBytes::from(used),
        Err(_) => postcard::to_vec(header)
            .expect("strings and bytes always have a postcard form")
            .into(),
    }
}

/// Decodes the body of a frame. The message gets a sender if `from` names the node that sent it.
///
/// `last_scope` keeps the scope for the next frame, which usually has the same.
#[inline]
pub(crate) fn decode<'a>(
    body: &Bytes,
    from: Option<&NodeId>,
    last_scope: &'a mut Option<Scope>,
) -> Result<Envelope<'a>, EnvelopeError> {
    let (publisher, rest) = postcard::take_from_bytes::<u64>(body)?;
    let (names, rest) = match rest {
        [NAMED, rest @ ..] => postcard::take_from_bytes(rest)?,
        _ => (SenderNames::default(), rest),
    };
    let from = from.filter(|_| publisher & PASSED_ON == 0);
    let (header, payload) = postcard::take_from_bytes::<Header<'_>>(rest)?;
    // A slice of a shared body would keep many packets in memory while the message waits.
    let payload = match body.is_unique() {
        true => body.slice_ref(payload),
        false => Bytes::copy_from_slice(payload),
    };
    let (reply_to, inbox_location) = match header.reply {
        Reply::None => (None, InboxLocation::Unknown),
        Reply::To(topic) => (Some(topic), InboxLocation::Unknown),
        Reply::Here(topic) => (Some(topic), InboxLocation::Sender),
        Reply::At(topic, node) => (Some(topic), InboxLocation::Node(NodeId::parse(node)?)),
    };
    let mut message = Message::new(Topic::parse(header.topic)?, payload);
    message.reply_to = reply_to.map(Topic::parse).transpose()?;
    if !header.headers.is_empty() {
        message.headers = Headers::from_block(Bytes::copy_from_slice(header.headers));
    }
    last_scope.take_if(|last| last.as_str() != header.scope);
    let scope = match last_scope {
        Some(same) => same,
        None => last_scope.insert(Scope::parse(header.scope)?),
    };
    message.set_sender(from.map(|node| Arc::new(Sender::new(node, names))));
    let (credit_request, recipients) = header.extra.parts()?;
    Ok(Envelope {
        origin: Origin {
            publisher,
            credit_request,
        },
        recipients,
        scope,
        inbox_location,
        message,
    })
}

impl<'a> Extra<'a> {
    fn new(credit: Option<u64>, recipients: &'a Recipients) -> Self {
        match recipients {
            Recipients::Topic => credit.map_or(Self::None, Self::CreditRequest),
            Recipients::Node => Self::Node(credit),
            Recipients::Member(member) => Self::Member(credit, member.to_bytes()),
            Recipients::Assured { header, chosen } => {
                let chosen = chosen.iter().map(|member| member.to_bytes());
                Self::Assured(credit, *header, chosen.collect())
            }
            Recipients::Queues(queues) => {
                let queues = queues.iter().map(QueueGroup::as_str);
                Self::Queues(credit, queues.collect())
            }
            Recipients::Passed { queue, times } => Self::Passed(queue.as_str(), *times),
        }
    }

    fn parts(self) -> Result<(Option<u64>, Recipients), QueueGroupError> {
        Ok(match self {
            Self::None => (None, Recipients::Topic),
            Self::CreditRequest(position) => (Some(position), Recipients::Topic),
            Self::Node(credit) => (credit, Recipients::Node),
            Self::Member(credit, member) => {
                let member = MemberId::from_bytes(member);
                (credit, Recipients::Member(member))
            }
            Self::Assured(credit, header, chosen) => {
                let chosen = chosen.into_iter().map(MemberId::from_bytes).collect();
                (credit, Recipients::Assured { header, chosen })
            }
            Self::Queues(credit, queues) => {
                let queues = queues.into_iter().map(QueueGroup::parse);
                let queues = queues.collect::<Result<_, _>>()?;
                (credit, Recipients::Queues(queues))
            }
            Self::Passed(queue, times) => {
                let queue = QueueGroup::parse(queue)?;
                (None, Recipients::Passed { queue, times })
            }
        })
    }
}

/// Why the body of a frame is not a message. The node counts the frame, and closes its link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnvelopeError {
    #[error("its header cannot be decoded")]
    Header(#[from] postcard::DeserializerError<postcard::UnexpectedEnd, !>),
    #[error("its scope is not valid")]
    Scope(#[from] ScopeError),
    #[error("its topic is not valid")]
    Topic(#[from] TopicError),
    #[error("one of its queue groups is not valid")]
    Queue(#[from] QueueGroupError),
    #[error("the node of its inbox is not a valid name")]
    Node(#[from] NameError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn body(envelope: &Envelope<'_>) -> Bytes {
        let Envelope {
            origin,
            recipients,
            scope,
            inbox_location,
            message,
        } = envelope;
        [
            encode_header(*origin, None, recipients, scope, inbox_location, message).as_slice(),
            message.payload.as_ref(),
        ]
        .concat()
        .into()
    }

    #[test]
    fn a_message_travels_whole() {
        let headers = Headers::from_block(Bytes::from_static(b"NATS/1.0 503\r\na\xff\n"));
        for payload_bytes in [0, 5, 20_000] {
            let message = Message {
                reply_to: Some(Topic::parse("_INBOX.1").unwrap()),
                headers: headers.clone(),
                ..Message::new(Topic::parse("a:b").unwrap(), vec![7; payload_bytes])
            };
            let second = Duration::from_secs(1);
            let (member, queue) = (
                MemberId::from_bytes([3; 16]),
                QueueGroup::parse("q").unwrap(),
            );
            let aims = [
                Recipients::Topic,
                Recipients::Node,
                Recipients::Member(member),
                Recipients::Assured {
                    header: AssuredHeader::new(9, Some(8), true, second),
                    chosen: vec![member],
                },
                Recipients::Queues(vec![queue.clone(), queue]),
            ];
            let homes = [
                InboxLocation::Unknown,
                InboxLocation::Sender,
                InboxLocation::Node(NodeId::parse("n7").unwrap()),
            ];
            let aims = aims
                .into_iter()
                .flat_map(|recipients| [(None, recipients.clone()), (Some(u64::MAX), recipients)]);
            for ((credit_request, recipients), inbox_location) in
                aims.zip(homes.into_iter().cycle())
            {
                let envelope = Envelope {
                    origin: Origin {
                        publisher: 7,
                        credit_request,
                    },
                    recipients,
                    scope: &Scope::default(),
                    inbox_location,
                    message: message.clone(),
                };
                assert_eq!(decode(&body(&envelope), None, &mut None).unwrap(), envelope);
            }
            let envelope = Envelope {
                origin: Origin {
                    publisher: 7,
                    credit_request: None,
                },
                recipients: Recipients::Passed {
                    queue: QueueGroup::parse("q").unwrap(),
                    times: 2,
                },
                scope: &Scope::default(),
                inbox_location: InboxLocation::Unknown,
                message,
            };
            assert_eq!(decode(&body(&envelope), None, &mut None).unwrap(), envelope);
        }
    }

    #[test]
    fn payload_is_copied_only_out_of_a_shared_frame() {
        let message = Message::new("a".parse().unwrap(), "payload");
        let (origin, scope) = (Origin::passing_on(1), Scope::default());
        let (recipients, location) = (Recipients::Topic, InboxLocation::Unknown);
        let header = encode_header(origin, None, &recipients, &scope, &location, &message);
        let frame = Bytes::from([&header[..], &message.payload].concat());
        let is_copied = || {
            let payload = decode(&frame, None, &mut None).unwrap().message.payload;
            !frame.as_ptr_range().contains(&payload.as_ptr())
        };
        assert!(!is_copied());
        let _packets = frame.clone();
        assert!(is_copied());
    }

    #[test]
    fn a_frame_does_not_inherit_the_scope_of_the_one_before() {
        let mut last_scope = None;
        for name in ["a", "a", "b", "a"] {
            let envelope = Envelope {
                origin: Origin::passing_on(7),
                recipients: Recipients::Topic,
                scope: &Scope::parse(name).unwrap(),
                inbox_location: InboxLocation::Unknown,
                message: Message::new(Topic::parse("t").unwrap(), ""),
            };
            let decoded = decode(&body(&envelope), None, &mut last_scope);
            assert_eq!(decoded.unwrap(), envelope);
        }
    }

    #[test]
    fn the_recipients_take_one_byte_in_a_message_for_everyone() {
        let message = Message::new(Topic::parse("a").unwrap(), "");
        let header = |recipients| {
            let origin = Origin {
                publisher: 7,
                credit_request: None,
            };
            encode_header(
                origin,
                None,
                &recipients,
                &Scope::default(),
                &InboxLocation::Unknown,
                &message,
            )
            .len()
        };
        let names = 1 + Scope::default().as_str().len() + 1 + 1;
        let (publisher, no_reply, no_headers) = (1, 1, 1);
        assert_eq!(
            header(Recipients::Topic),
            publisher + 1 + names + no_reply + no_headers
        );
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode(&bytes.into(), None, &mut None);
        }
    }
}
