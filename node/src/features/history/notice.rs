//! The headers with which a reader of the history gets its messages and notices.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidings_membership::Topic;

use super::cursor::Cursor;
use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::{CURSOR, NOTICE, TIME};

/// A notice from the node to a reader of the history. It arrives as a message without a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Messages may be missing here, because they have exceeded a limit or were cleared. The notice has their
    /// topic if the node knows it, and otherwise the topic `$TIDINGS.history`.
    Gap,
    /// The reader has caught up with the node, so the following messages are new. This notice is sent once,
    /// and gives a cursor even to the reader of a quiet topic.
    Live,
}

impl Message {
    /// Returns the [cursor](Cursor) after this message or notice as text, if it was read from the history.
    pub fn cursor(&self) -> Option<&str> {
        self.headers.get_for_node(CURSOR)
    }

    /// Returns when the message was published, by the clock of its node, if it was read from the history.
    pub fn time(&self) -> Option<SystemTime> {
        let time: jiff::Timestamp = self.headers.get_for_node(TIME)?.parse().ok()?;
        time.try_into().ok()
    }

    /// Returns the kind of notice, or none if this is a published message.
    pub fn notice(&self) -> Option<Notice> {
        let name = self.headers.get_for_node(NOTICE)?;
        [Notice::Gap, Notice::Live]
            .into_iter()
            .find(|notice| notice.name() == name)
    }
}

impl Notice {
    /// The topic of a notice that is not about one particular topic.
    pub const TOPIC: &str = "$TIDINGS.history";

    fn name(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::Live => "live",
        }
    }

    pub(super) fn to_message(self, topic: Option<Topic>, cursor: Option<&Cursor>) -> Message {
        let topic = topic.unwrap_or_else(|| Topic::parse(Self::TOPIC).expect("it is a topic"));
        let mut headers = Headers::default();
        headers.set(NOTICE, self.name());
        cursor.inspect(|cursor| headers.set(CURSOR, &cursor.to_string()));
        Message::new(topic, "").with_headers(headers)
    }
}

/// Adds the headers of a message from the history.
pub(super) fn add_headers(headers: &mut Headers, time_us: u64, cursor: &Cursor) {
    let time = UNIX_EPOCH + Duration::from_micros(time_us);
    let time = tidings_bounds::format_timestamp(time, 3);
    headers.prepend(format_args!("{CURSOR}: {cursor}\r\n{TIME}: {time}"));
}
