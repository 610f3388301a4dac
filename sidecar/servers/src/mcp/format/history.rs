//! The arguments and the result of the tool `history`.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::gateway::format_timestamp;
use tidings::history::HistoryPage;
use tidings::{Message, Pattern, Scope, Sender};

use super::message_result::{self, PART_BYTES_MIN};
use super::result_size::{ITEMS_BYTES_MAX, bytes_of, count_fitting};
use crate::api::message::Encoding;
use crate::api::message::{encode, encoding_of};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryArguments {
    /// The topic or pattern.
    pub(crate) topic: Pattern,
    /// The `next` of an earlier result, or `start` for the oldest messages.
    pub(crate) after: Option<String>,
    /// The maximum number of messages.
    #[serde(default)]
    #[schemars(range(min = 1))]
    pub(crate) limit: usize,
    /// The scope, if it is not your own.
    pub(crate) scope: Option<Scope>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct HistoryResult {
    /// The messages, oldest first.
    messages: Vec<ShortMessage>,
    /// The value for `after` that returns the later messages, now or at any other time.
    next: String,
    /// Whether there are later messages already.
    more: bool,
    /// Set if messages may be missing before or between these.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    gap: bool,
    /// Says which messages the result lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<&'static str>,
}

/// A message, without its headers.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, JsonSchema)]
struct ShortMessage {
    /// The topic, if you have asked for a pattern.
    topic: Option<String>,
    /// When the message was published.
    time: Option<String>,
    /// The identity that the publisher has proved, or `unverified`.
    identity: String,
    /// The name that the publisher gave itself. It proves nothing.
    agent: Option<String>,
    /// The content of the message.
    payload: String,
    /// Set if `payload` is not plain text.
    encoding: Option<Encoding>,
    /// Set if the payload is too long for a result: the number of bytes that are cut off.
    bytes_omitted: Option<usize>,
}

impl HistoryResult {
    /// Returns up to `count_max` messages from the end of the page, as many as fit.
    pub(crate) fn latest(page: &HistoryPage, pattern: &Pattern, count_max: usize) -> Self {
        let mut messages = fitting(page.messages.iter().rev().take(count_max), pattern);
        messages.reverse();
        let earlier = (messages.len() < page.messages.len()).then_some(EARLIER);
        let result = Self::new(messages, page);
        Self {
            hint: result.hint.or(earlier),
            ..result
        }
    }

    /// Returns the messages from the beginning of the page, as many as fit.
    pub(crate) fn earliest(page: &HistoryPage, pattern: &Pattern) -> Self {
        let mut result = Self::new(fitting(page.messages.iter(), pattern), page);
        if let (shown, [_, ..]) = page.messages.split_at(result.messages.len())
            && let Some(cursor) = shown.last().and_then(|last| last.cursor())
        {
            result.next = cursor.to_owned();
            result.more = true;
        }
        result
    }

    fn new(messages: Vec<ShortMessage>, page: &HistoryPage) -> Self {
        Self {
            messages,
            next: page.cursor.to_string(),
            more: page.has_more,
            gap: page.has_gap,
            hint: page.has_gap.then_some(GAP),
        }
    }
}

/// Shortens messages until the result is full. It takes at least one.
fn fitting<'a>(
    messages: impl Iterator<Item = &'a Arc<Message>>,
    pattern: &Pattern,
) -> Vec<ShortMessage> {
    let mut bytes = 0;
    let mut short: Vec<_> = messages
        .map(|message| ShortMessage::new(message, pattern))
        .take_while(|message| {
            let has_room = bytes <= MESSAGES_BYTES_MAX;
            bytes += message.payload.len();
            has_room
        })
        .collect();
    short.truncate(count_fitting(&short, MESSAGES_BYTES_MAX));
    short
}

impl ShortMessage {
    fn new(message: &Message, pattern: &Pattern) -> Self {
        let sender = message.sender();
        let identity = sender.and_then(|sender| sender.identity.as_deref());
        let encoding = encoding_of(&message.payload);
        let mut short = Self {
            topic: Some(message.topic.to_string()).filter(|topic| topic != pattern.as_str()),
            time: message.time().map(|time| format_timestamp(time, 0)),
            identity: identity.unwrap_or(Sender::UNVERIFIED).into(),
            agent: sender.and_then(|sender| sender.agent.as_ref().map(ToString::to_string)),
            payload: String::new(),
            encoding: (encoding != Encoding::Text).then_some(encoding),
            bytes_omitted: None,
        };
        let room = MESSAGES_BYTES_MAX.saturating_sub(bytes_of(&short));
        let taken =
            message_result::count_fitting(&message.payload, encoding, room.max(PART_BYTES_MIN));
        short.payload = encode(&message.payload[..taken], encoding);
        short.bytes_omitted = Some(message.payload.len() - taken).filter(|bytes| *bytes > 0);
        short
    }
}

/// Leaves room for the longest `next`.
const MESSAGES_BYTES_MAX: usize = ITEMS_BYTES_MAX - 1_024;
const EARLIER: &str = "There are earlier messages. To read them, set after to \"start\".";
const GAP: &str = "Some messages may be missing, for example because the history no longer has them. \
    Ask again for anything that you were expecting.";
