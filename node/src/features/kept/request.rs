//! The headers with which a publisher asks to keep a message, and a subscriber learns its age.

use std::time::Duration;

use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::AGE;
use crate::features::last_values::life::Life;
use crate::features::last_values::map::CONTENT_BYTES_MAX;
use crate::features::last_values::value::{Value, micros};
use crate::features::last_values::{KEEP_MAX, KEPT_BYTES_MAX, KEPT_MAX};

/// The header that asks to keep a message: `true`, a time such as `1h` after which it expires, or `clear`.
pub const KEEP_HEADER: &str = "Tidings-Keep";
/// The header that marks a kept message with its age in seconds, such as `12.345`.
pub const AGE_HEADER: &str = AGE;

/// The publisher's request, parsed from [`KEEP_HEADER`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Keep the message until it is replaced or cleared.
    Always,
    For(Duration),
    /// Remove the kept message, and deliver nothing.
    Clear,
}

/// Why a message cannot be kept. Nobody has received it, unless the error is [`NotStored`](Self::NotStored).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeepError {
    /// The header has another value.
    #[error("{KEEP_HEADER} must be true, false, clear or a time from 1ms to 30days")]
    Header,
    /// The message is not a plain broadcast.
    #[error(
        "a kept message is a plain broadcast: not assured, not an answer, not for one node or member, \
         and not on a topic that begins with _INBOX. or mcp."
    )]
    Audience,
    /// Payload and headers have this many bytes, which are too many.
    #[error(
        "payload and headers have {0} bytes, the limit for a kept message is {CONTENT_BYTES_MAX}; no setting raises it, so send the data as a stream"
    )]
    TooLarge(usize),
    /// The kept message of the topic is from the far future. The node drops it within seconds.
    #[error("the node's clock has just stepped back by over a day: try again in some seconds")]
    Clock,
    /// There is no room.
    #[error(
        "the cluster has no room for this client within its {KEPT_MAX} kept messages and {} MiB: clear some, or keep them for a limited time",
        KEPT_BYTES_MAX >> 20
    )]
    Full,
    /// The node's disk has not taken the message, for this reason. Subscribers and other nodes have got it
    /// nevertheless, and the node goes on trying to write it.
    #[error("the change is published but not stored, so a restart may undo it: {0}")]
    NotStored(String),
}

impl Message {
    /// Asks the cluster to keep the message until another kept one replaces it, or it is [cleared](crate::Session::clear_kept).
    ///
    /// A later subscriber on any node gets the kept message of each matching topic first, with its
    /// [age](Self::age). Members of queue groups get none. The request is a header, so call this
    /// after [`with_headers`](Self::with_headers).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::{Config, Delivery, Message, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, mut inbox) = node.session(SessionOptions::default())?;
    /// session.broadcast(Message::new("weather.sf".parse()?, "18").kept())?;
    /// session.subscribe(&"weather.*".parse()?)?;
    /// if let Delivery::Message { message, .. } = inbox.recv().await? {
    ///     assert_eq!(message.payload, "18");
    ///     assert!(message.age().is_some());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn kept(mut self) -> Self {
        self.headers.set(KEEP_HEADER, "true");
        self
    }

    /// Like [`kept`](Self::kept), but the message expires after a time from 1 ms to 30 days.
    pub fn kept_for(mut self, time: Duration) -> Self {
        let time = tidings_bounds::format_duration(time);
        self.headers.set(KEEP_HEADER, &time);
        self
    }

    /// Returns the age of a kept message at the time when its node put it into the mailbox. A message
    /// that comes straight from its publisher has none.
    pub fn age(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.headers.get(AGE)?.parse().ok()?).ok()
    }
}

impl Keep {
    /// Returns the request in the headers of a message.
    #[inline]
    pub(crate) fn of(message: &Message) -> Result<Option<Self>, KeepError> {
        let text = message.headers.get_for_node(KEEP_HEADER);
        text.map_or(Ok(None), Self::parse)
    }

    fn parse(text: &str) -> Result<Option<Self>, KeepError> {
        Ok(Some(match &*text.to_ascii_lowercase() {
            "false" | "no" | "0" => return Ok(None),
            "true" | "yes" | "1" => Self::Always,
            "clear" => Self::Clear,
            time => match tidings_bounds::parse_duration(time) {
                Ok(time) if (Duration::from_millis(1)..=KEEP_MAX).contains(&time) => {
                    Self::For(time)
                }
                _ => return Err(KeepError::Header),
            },
        }))
    }

    /// Returns the times of a value that replaces the `old` one now, even if the clock that set the
    /// old value is ahead.
    pub(crate) fn life(self, old: Option<&Value>, now: u64) -> Life {
        let set = old.map_or(now, |old| now.max(old.life.set + 1));
        let (expires, forgotten) = match self {
            Self::Always => (NEVER, NEVER),
            Self::For(time) => (set + micros(time), set + micros(time)),
            // The other side of a partition may keep a message that this node has never seen.
            Self::Clear => (set, NEVER),
        };
        Life {
            set,
            expires,
            forgotten: old.map_or(forgotten, |old| forgotten.max(old.life.forgotten)),
        }
    }
}

/// Undoes the limit of [`KEEP_MAX`] that a node of release 0.6 puts on the times of every value that it stores.
pub(super) fn restore_life(value: &mut Value) {
    let life = &mut value.life;
    let limit = life.set.saturating_add(micros(KEEP_MAX));
    if life.forgotten != limit {
        return;
    }
    let headers = Headers::from_block(value.headers.clone());
    let asked = headers.get_for_node(KEEP_HEADER).map(Keep::parse);
    if life.expires < limit {
        life.forgotten = NEVER;
    } else if asked == Some(Ok(Some(Keep::Always))) {
        (life.expires, life.forgotten) = (NEVER, NEVER);
    }
}

const NEVER: u64 = u64::MAX;
