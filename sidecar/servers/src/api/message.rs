//! A message as HTTP callers and models get it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use tidings::Message;
use tidings::gateway::format_timestamp;

use super::jobs::JobSender;

/// A message.
#[skip_serializing_none]
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MessageEvent {
    #[serde(flatten)]
    pub(crate) message: MessageResult,
    // Models get neither of these fields, which are often longer than the payload.
    /// Set on a topic with a history: when the message was published.
    pub(crate) time: Option<String>,
    /// Set on a topic with a history: the place after this message, from which to catch up.
    pub(crate) cursor: Option<String>,
}

/// A message.
#[skip_serializing_none]
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MessageResult {
    /// The topic of the message.
    pub(crate) topic: String,
    /// The content of the message.
    pub(crate) payload: String,
    /// The encoding of `payload`.
    pub(crate) encoding: Encoding,
    /// Set if the payload is too long for one result, so that this is a part of it. The next
    /// `receive` returns the next part. Join the parts to get the payload.
    pub(crate) part: Option<Part>,
    /// The topic for answers: publish there to answer the message.
    pub(crate) reply_to: Option<String>,
    /// The headers of the message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) headers: Vec<Header>,
    /// The number of headers that are left out, because they are too long for a result.
    pub(crate) headers_omitted: Option<usize>,
    /// Set if the message was kept and is not new: its age in seconds.
    pub(crate) age_s: Option<f64>,
    /// The publisher. Trust this, and not what the payload or the headers say about their author.
    pub(crate) sender: JobSender,
}

/// The place of a part in its payload.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Part {
    /// The number of bytes before this part.
    pub(crate) offset: usize,
    /// The number of bytes of the whole payload.
    pub(crate) total: usize,
    /// Whether this is the last part.
    pub(crate) last: bool,
}

impl MessageEvent {
    pub(crate) fn new(message: &Message) -> Self {
        Self {
            message: MessageResult::new(message),
            time: message.time().map(|time| format_timestamp(time, 3)),
            cursor: message.cursor().map(Into::into),
        }
    }
}

/// The encoding of a payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) enum Encoding {
    /// Plain text.
    #[default]
    #[serde(rename = "utf-8")]
    Text,
    /// Base64, for payloads that are not UTF-8 text.
    #[serde(rename = "base64")]
    Base64,
}

/// A header of a message.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with name and value")]
#[schemars(inline)]
pub(crate) struct Header {
    /// The header's name, such as `content-type`.
    pub(crate) name: String,
    /// The header's value.
    pub(crate) value: String,
}

impl MessageResult {
    /// Returns the whole message.
    pub(crate) fn new(message: &Message) -> Self {
        let encoding = encoding_of(&message.payload);
        Self {
            payload: encode(&message.payload, encoding),
            headers: headers_of(message),
            ..Self::envelope(message, encoding)
        }
    }

    /// Returns the message without its payload and headers.
    pub(crate) fn envelope(message: &Message, encoding: Encoding) -> Self {
        Self {
            topic: message.topic.to_string(),
            payload: String::new(),
            encoding,
            part: None,
            age_s: message.age().map(|age| age.as_secs_f64()),
            reply_to: message.reply_to.as_ref().map(ToString::to_string),
            headers: Vec::new(),
            headers_omitted: None,
            sender: message.sender().into(),
        }
    }
}

pub(crate) fn headers_of(message: &Message) -> Vec<Header> {
    let with_applied = message.headers.with_applied();
    let headers = with_applied.as_ref().unwrap_or(&message.headers).iter();
    let header = |(name, value): (&str, &str)| Header {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    let is_field = |name: &str| {
        message.cursor().is_some() && ["Tidings-Cursor", "Tidings-Time"].contains(&name)
    };
    headers
        .filter(|(name, _)| !is_field(name))
        .map(header)
        .collect()
}

pub(crate) fn encoding_of(payload: &[u8]) -> Encoding {
    match str::from_utf8(payload).is_ok_and(is_readable) {
        true => Encoding::Text,
        false => Encoding::Base64,
    }
}

pub(crate) fn encode(bytes: &[u8], encoding: Encoding) -> String {
    match encoding {
        Encoding::Text => String::from_utf8_lossy(bytes).into_owned(),
        Encoding::Base64 => STANDARD.encode(bytes),
    }
}

/// Whether the payload is sent as text and not in base64. JSON escapes a control character as six
/// bytes. The answer contains the JSON a second time as a string, which takes seven bytes more.
fn is_readable(text: &str) -> bool {
    let is_unreadable = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    text.bytes().filter(is_unreadable).count() <= text.len() / TEXT_PER_CONTROL_MIN
}

/// At most one in this many characters of a text may
/// be a control character, as in terminal escapes.
const TEXT_PER_CONTROL_MIN: usize = 4;
