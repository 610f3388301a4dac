//! The messages of the control stream, and their encoding.
//!
//! Each message is a length (`u32`, big endian, of what follows), a kind (`u8`) and a body. The
//! body of Hello begins with the protocol version (`u16`). Its place never changes, so a node can
//! refuse a version about which it knows nothing else.
//!
//! Each node sends the newest version that it speaks, and a link uses the lower of the two. Only
//! the newer node knows whether it still speaks that version. So the older node accepts a newer
//! Hello, and ignores the fields behind those that it knows.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{ReadExactError, RecvStream};
use serde::{Deserialize, Serialize};
use tidings_identity::Incarnation;

use crate::LinkNumber;
use crate::release_0_6::LIMIT_VERSION;
use crate::wire::LANES_MAX;

/// A message on the control stream.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Control {
    /// The first message each way.
    Hello(Hello),
    /// The dialler's last message of the handshake: the link is up.
    Ready,
    /// A gossip message of the membership layer.
    Gossip(Bytes),
    /// The sender has room again for the messages of a publisher on the receiving node.
    Credit(Credit),
    /// The sender has read this many bytes of a lane on this link, after its header, and has
    /// delivered all whole frames in them.
    Confirm { lane: u8, bytes: u64 },
    /// The total number of frames from the receiver's present incarnation that were
    /// lost with links. Repeating it changes nothing, so it also keeps a silent link alive.
    Lost(u64),
    /// A message about assured messages, which the transport does not interpret.
    Assurance(Bytes),
    /// A revocation list that is not parsed yet. Comparing it with the known lists is cheaper than
    /// checking its signature.
    Revoked(Bytes),
    /// A signed policy that is not parsed yet.
    Policy(Bytes),
    /// A question. The asking end chooses the number.
    Ask { number: u64, body: Bytes },
    /// The answer to the question with this number. An empty one means that nobody answers it.
    Answer { number: u64, body: Bytes },
}

/// Credit for a publisher on another node: this node has room again for everything that the
/// publisher had sent up to `position`.
///
/// The transport only delivers it, on the control stream. Its users decide what a position counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credit {
    /// The number of the publisher on its own node.
    pub publisher: u64,
    /// The publisher's position when it sent the messages that this credit covers.
    pub position: u64,
}

/// A node's introduction on a new connection. Its name is in its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The newest protocol version that the node speaks. It is encoded in front of the other fields.
    #[serde(skip)]
    pub(crate) version: u16,
    pub(crate) incarnation: Incarnation,
    pub(crate) advertised: SocketAddr,
    /// The number of lanes that the node will open.
    pub(crate) lanes: u8,
    /// The number of the link. `mesh/pair.rs` explains how the two nodes agree on it.
    pub(crate) number: LinkNumber,
    /// The largest frame that the node accepts. It follows the other fields from [`LIMIT_VERSION`] on.
    #[serde(skip)]
    pub(crate) frame_bytes_max: Option<usize>,
}

/// An error while reading the control stream, which cannot be read any further.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    #[error("the control stream ended")]
    Read(#[from] ReadExactError),
    #[error("control message of {0} bytes, allowed are 1 to {CONTROL_BYTES_MAX}")]
    Length(u32),
    #[error("control message of unknown kind {0}")]
    Kind(u8),
    /// Both nodes log this text, so it does not say "this node".
    #[error(
        "a node of protocol version {0} cannot link with one of version {VERSION}: \
         upgrade one release at a time"
    )]
    TooOld(u16),
    #[error(
        "peer speaks protocol version {0}, and this node {VERSION}: upgrade one release at a time"
    )]
    TooNew(u16),
    #[error("malformed hello: {0}")]
    Hello(&'static str),
    #[error("malformed credit")]
    Credit,
    #[error("malformed confirmation")]
    Confirm,
    #[error("malformed number of lost frames")]
    Lost,
    #[error("unexpected {0} message")]
    Unexpected(&'static str),
    #[error("malformed question or answer")]
    Question,
    #[error("more than {OPEN_MAX} unanswered questions")]
    TooManyQuestions,
    #[error("answer to question {0}, which is not open")]
    Unasked(u64),
}

impl Control {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Hello(hello) => {
                let mut fields = to_postcard(hello);
                fields.extend(hello.frame_bytes_max.iter().flat_map(to_postcard));
                encode(HELLO, &hello.version.to_be_bytes(), &fields)
            }
            Self::Ready => encode(READY, &[], &[]),
            Self::Gossip(message) => encode(GOSSIP, &[], message),
            Self::Credit(credit) => encode(CREDIT, &[], &to_postcard(credit)),
            Self::Confirm { lane, bytes } => encode(CONFIRM, &[*lane], &bytes.to_be_bytes()),
            Self::Lost(frames) => encode(LOST, &frames.to_be_bytes(), &[]),
            Self::Assurance(message) => encode(ASSURANCE, &[], message),
            Self::Revoked(list) => encode(REVOKED, &[], list),
            Self::Policy(policy) => encode(POLICY, &[], policy),
            Self::Ask { number, body } => encode(ASK, &number.to_be_bytes(), body),
            Self::Answer { number, body } => encode(ANSWER, &number.to_be_bytes(), body),
        }
    }

    /// Reads the next message. Not cancel-safe: a partly read message is lost.
    pub(crate) async fn read(stream: &mut RecvStream) -> Result<Self, ControlError> {
        let mut length = [0; LENGTH_BYTES];
        stream.read_exact(&mut length).await?;
        let bytes = u32::from_be_bytes(length);
        let length = usize::try_from(bytes).unwrap_or(usize::MAX);
        if length == 0 || length > CONTROL_BYTES_MAX {
            return Err(ControlError::Length(bytes));
        }
        let mut body = BytesMut::zeroed(length);
        stream.read_exact(&mut body).await?;
        Self::decode(body.freeze())
    }

    /// Decodes a message without its length.
    pub(crate) fn decode(mut body: Bytes) -> Result<Self, ControlError> {
        match body.get_u8() {
            HELLO => Hello::decode(body).map(Self::Hello),
            READY if body.is_empty() => Ok(Self::Ready),
            GOSSIP => Ok(Self::Gossip(body)),
            REVOKED => Ok(Self::Revoked(body)),
            POLICY => Ok(Self::Policy(body)),
            ASSURANCE => Ok(Self::Assurance(body)),
            CREDIT => match postcard::take_from_bytes(&body) {
                Ok((credit, [])) => Ok(Self::Credit(credit)),
                _ => Err(ControlError::Credit),
            },
            CONFIRM => match (body.try_get_u8(), body.try_get_u64()) {
                (Ok(lane), Ok(bytes)) if body.is_empty() => Ok(Self::Confirm { lane, bytes }),
                _ => Err(ControlError::Confirm),
            },
            LOST => match body.try_get_u64() {
                Ok(frames) if body.is_empty() => Ok(Self::Lost(frames)),
                _ => Err(ControlError::Lost),
            },
            ASK => take_question(body, QUESTION_BYTES_MAX)
                .map(|(number, body)| Self::Ask { number, body }),
            ANSWER => take_question(body, ANSWER_BYTES_MAX)
                .map(|(number, body)| Self::Answer { number, body }),
            kind => Err(ControlError::Kind(kind)),
        }
    }
}

impl Hello {
    fn decode(mut body: Bytes) -> Result<Self, ControlError> {
        let version = body
            .try_get_u16()
            .map_err(|_| ControlError::Hello("no version"))?;
        if version < OLDEST {
            return Err(ControlError::TooOld(version));
        }
        let is_newer = version > VERSION;
        let fields = match version {
            ..LIMIT_VERSION => postcard::take_from_bytes::<Self>(&body),
            _ => postcard::take_from_bytes::<(Self, usize)>(&body).map(|((hello, limit), rest)| {
                let frame_bytes_max = Some(limit);
                (
                    Self {
                        frame_bytes_max,
                        ..hello
                    },
                    rest,
                )
            }),
        };
        let (hello, rest) = match fields {
            Ok(decoded) => decoded,
            Err(_) if is_newer => return Err(ControlError::TooNew(version)),
            Err(_) => return Err(ControlError::Hello("cannot be decoded")),
        };
        if !rest.is_empty() && !is_newer {
            return Err(ControlError::Hello("trailing bytes"));
        }
        if !(1..=LANES_MAX).contains(&hello.lanes) {
            return Err(ControlError::Hello("number of lanes out of bounds"));
        }
        if hello.advertised.ip().is_unspecified() || hello.advertised.port() == 0 {
            return Err(ControlError::Hello("advertised address cannot be dialled"));
        }
        Ok(Self { version, ..hello })
    }
}

/// Encodes a message whose body has a `start` and a `rest`.
fn encode(kind: u8, start: &[u8], rest: &[u8]) -> Bytes {
    let length = KIND_BYTES + start.len() + rest.len();
    let mut bytes = BytesMut::with_capacity(LENGTH_BYTES + length);
    bytes.put_u32(u32::try_from(length).expect("queued messages are far shorter than 4 GiB"));
    bytes.put_u8(kind);
    bytes.put_slice(start);
    bytes.put_slice(rest);
    bytes.freeze()
}

fn to_postcard(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("numbers and addresses always have a postcard form")
}

fn take_question(mut body: Bytes, bytes_max: usize) -> Result<(u64, Bytes), ControlError> {
    match body.try_get_u64() {
        Ok(number) if body.len() <= bytes_max => Ok((number, body)),
        _ => Err(ControlError::Question),
    }
}

/// The newest protocol version that this node speaks.
pub(crate) const VERSION: u16 = 14;
/// The oldest protocol version that this node still speaks: that of the previous release.
const OLDEST: u16 = 13;
/// The size of the longest message, whatever the settings of the two nodes are.
pub(crate) const CONTROL_BYTES_MAX: usize = 1 << 20;
/// The bytes that encoding adds to gossip or a revocation list, without the length.
pub(crate) const KIND_BYTES: usize = 1;
/// The number of unanswered questions that each end of a link may have.
pub(crate) const OPEN_MAX: usize = 32;
/// The size of the longest question.
pub(crate) const QUESTION_BYTES_MAX: usize = 16 << 10;
/// The size of the longest answer.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 10;
const LENGTH_BYTES: usize = 4;
const HELLO: u8 = 1;
const READY: u8 = 2;
const GOSSIP: u8 = 3;
const CREDIT: u8 = 4;
const LOST: u8 = 5;
const REVOKED: u8 = 6;
const ASK: u8 = 7;
const ANSWER: u8 = 8;
const POLICY: u8 = 9;
const CONFIRM: u8 = 10;
const ASSURANCE: u8 = 20;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            version: VERSION,
            incarnation: 1_700_000_000_000.into(),
            advertised: ([10, 0, 0, 1], 7400).into(),
            lanes: 4,
            number: LinkNumber::default(),
            frame_bytes_max: Some(1 << 20),
        }
    }

    fn hello_in(version: u16) -> Control {
        Control::Hello(Hello {
            version,
            frame_bytes_max: hello().frame_bytes_max.filter(|_| version >= LIMIT_VERSION),
            ..hello()
        })
    }

    fn decode(encoded: &Bytes) -> Result<Control, ControlError> {
        Control::decode(encoded.slice(LENGTH_BYTES..))
    }

    #[test]
    fn messages_survive_the_wire() {
        let gossip = Control::Gossip(Bytes::from_static(b"digest"));
        let credit = Control::Credit(Credit {
            publisher: 7,
            position: 1 << 40,
        });
        let lost = Control::Lost(1 << 40);
        for message in [
            Control::Hello(hello()),
            Control::Ready,
            gossip,
            credit,
            lost,
            Control::Confirm {
                lane: 3,
                bytes: 1 << 40,
            },
            Control::Revoked(Bytes::from_static(b"list")),
            Control::Ask {
                number: 1 << 40,
                body: Bytes::from_static(b"who?"),
            },
            Control::Answer {
                number: 0,
                body: Bytes::new(),
            },
            Control::Assurance(Bytes::from_static(b"taken")),
        ] {
            let encoded = message.encode();
            let length = u32::from_be_bytes(encoded[..LENGTH_BYTES].try_into().unwrap());
            assert_eq!(length as usize, encoded.len() - LENGTH_BYTES);
            assert_eq!(decode(&encoded).unwrap(), message);
        }
    }

    /// Decodes this node's Hello with another version in it and `more` behind it.
    fn hello_of(version: u16, more: &[u8]) -> Result<Control, ControlError> {
        let mut encoded = hello_in(version).encode().to_vec();
        encoded.extend_from_slice(more);
        decode(&encoded.into())
    }

    #[test]
    fn other_protocol_version_is_distinguished_from_garbage() {
        for unreadable in [OLDEST - 1, VERSION + 1] {
            let mut bytes = vec![HELLO];
            bytes.put_u16(unreadable);
            bytes.put_slice(&[0xff; 2]);
            let decoded = Control::decode(bytes.into());
            let Err(ControlError::TooOld(version) | ControlError::TooNew(version)) = decoded else {
                panic!("{decoded:?}");
            };
            assert_eq!(version, unreadable);
        }
    }

    #[test]
    fn peers_speak_a_protocol_version_that_both_know() {
        for version in OLDEST..=VERSION {
            assert_eq!(hello_of(version, &[]).unwrap(), hello_in(version));
            assert_matches!(
                hello_of(version, &[1]),
                Err(ControlError::Hello("trailing bytes"))
            );
        }
        // A newer node speaks this version, or refuses the link itself.
        let newer = hello_of(VERSION + 1, &[1, 2, 3]);
        assert_eq!(newer.unwrap(), hello_in(VERSION + 1));
        let refusal = hello_of(OLDEST - 1, &[]).unwrap_err().to_string();
        for version in [OLDEST - 1, VERSION] {
            assert!(refusal.contains(&version.to_string()), "{refusal}");
        }
    }

    #[test]
    fn a_hello_that_cannot_be_acted_on_is_refused() {
        let refused = |change: fn(&mut Hello)| {
            let mut hello = hello();
            change(&mut hello);
            matches!(
                decode(&Control::Hello(hello).encode()),
                Err(ControlError::Hello(_))
            )
        };
        assert!(refused(|h| h.lanes = 0));
        assert!(refused(|h| h.lanes = 17));
        assert!(refused(|h| h.advertised.set_port(0)));
        assert!(refused(|h| h.advertised = ([0, 0, 0, 0], 7400).into()));
    }

    #[test]
    fn a_question_or_answer_that_is_too_long_is_refused() {
        for (kind, bytes_max) in [(ASK, QUESTION_BYTES_MAX), (ANSWER, ANSWER_BYTES_MAX)] {
            let body = |bytes: usize| {
                let mut body = vec![0; 1 + 8 + bytes];
                body[0] = kind;
                Control::decode(body.into())
            };
            assert!(body(bytes_max).is_ok());
            assert_matches!(body(bytes_max + 1), Err(ControlError::Question));
            let short = Control::decode(vec![kind; 8].into());
            assert_matches!(short, Err(ControlError::Question));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(body in proptest::collection::vec(any::<u8>(), 1..64)) {
            let decoded = Control::decode(body.clone().into());
            if let Ok(message) = decoded {
                let is_known = (HELLO..=CONFIRM).contains(&body[0]) || body[0] == ASSURANCE;
                prop_assert!(is_known, "{message:?}");
            }
        }
    }
}
