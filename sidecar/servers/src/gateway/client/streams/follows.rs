//! Streams that the node pushes to a client. Each has its own window, so one that the client does not
//! read delays no other. A message asks for credit by naming a reply subject.

use std::collections::{BTreeMap, HashMap};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll, unfold};
use serde::Serialize;
use serde_json::Value;
use tidings::streams::StreamEnd;
use tidings::{Message, Topic};
use tokio::sync::watch;
use tokio::time::sleep;

use super::polls::Page;
use super::sources::Source;

/// The beginning of the subjects for credit. The number of a follow and a [`Progress`] come after it.
pub(crate) const CREDIT_PREFIX: &str = "$TIDINGS.credit.";

/// The follows of a client, up to [`FOLLOWS_MAX`]. One more is refused.
#[derive(Default)]
pub(crate) struct Follows {
    open: BTreeMap<u64, Follow>,
    by_reply: HashMap<Topic, u64>,
    last_number: u64,
    /// The messages of each follow with its number, and then none.
    messages: SelectAll<BoxStream<'static, (u64, Option<Part>)>>,
}

#[derive(Debug, thiserror::Error)]
#[error("this client already follows {FOLLOWS_MAX} streams")]
pub(crate) struct TooManyFollows;

struct Follow {
    reply: Topic,
    /// The tag of the subscription that gets the messages.
    tag: u64,
    /// Dropping it ends the reader.
    consumed: watch::Sender<Progress>,
}

/// A message for the subscription with this tag.
pub(crate) struct Pushed {
    pub(crate) tag: u64,
    pub(crate) message: Message,
}

/// A position in a follow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Progress {
    /// The cost of all messages so far.
    bytes: u64,
    offset: u64,
}

/// A payload, and the position that the client should report once it has consumed the payload.
type Part = (Vec<u8>, Option<Progress>);

/// Turns one stream into messages.
struct Reader {
    source: Source,
    consumed: watch::Receiver<Progress>,
    sent_bytes: u64,
    /// The last position for which a message has asked for credit.
    asked: Progress,
    has_ended: bool,
}

/// The first line of a message. The chunks follow it.
#[derive(Serialize)]
struct Head<'a> {
    from: u64,
    sizes: Vec<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    /// Set only after a gap, whose cause is then a faster reader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    writer_waits: bool,
}

impl Follows {
    /// Begins a follow, in place of any other with this reply subject.
    pub(crate) fn start(
        &mut self,
        source: Source,
        reply: &Topic,
        tag: u64,
    ) -> Result<(), TooManyFollows> {
        self.cancel(reply);
        // A cancelled reader stays until it is polled, and that waits while the client does not read.
        if self.open.len() >= FOLLOWS_MAX || self.messages.len() >= 2 * FOLLOWS_MAX {
            return Err(TooManyFollows);
        }
        self.last_number += 1;
        let number = self.last_number;
        let consumed = watch::Sender::default();
        let reader = Reader {
            source,
            consumed: consumed.subscribe(),
            sent_bytes: 0,
            asked: Progress::default(),
            has_ended: false,
        };
        let parts = unfold(Some(reader), async |reader| {
            let mut reader = reader?;
            let part = reader.next().await;
            let reader = part.is_some().then_some(reader);
            Some((part, reader))
        });
        self.messages
            .push(parts.map(move |part| (number, part)).boxed());
        self.by_reply.insert(reply.clone(), number);
        let reply = reply.clone();
        self.open.insert(
            number,
            Follow {
                reply,
                tag,
                consumed,
            },
        );
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn cancel(&mut self, reply: &Topic) {
        if let Some(number) = self.by_reply.remove(reply) {
            self.open.remove(&number);
        }
    }

    /// Ends the follows whose messages go to this subscription.
    pub(crate) fn unsubscribe(&mut self, tag: u64) {
        for (_, follow) in self.open.extract_if(.., |_, follow| follow.tag == tag) {
            self.by_reply.remove(&follow.reply);
        }
    }

    /// Takes credit, by its subject after [`CREDIT_PREFIX`]. Credit for no open follow is ignored.
    pub(crate) fn credit(&self, subject: &str) {
        let mut numbers = subject.split('.').map_while(|number| number.parse().ok());
        if let [Some(number), Some(bytes), Some(offset)] = std::array::from_fn(|_| numbers.next())
            && let Some(follow) = self.open.get(&number)
        {
            let progress = Progress { bytes, offset };
            follow
                .consumed
                .send_modify(|known| *known = progress.max(*known));
        }
    }

    /// Takes the messages that are ready, but so few that the client's output stays small.
    pub(super) fn take_ready(&mut self, cx: &mut Context<'_>) -> Vec<Pushed> {
        let mut ready = Vec::new();
        let mut ready_bytes = 0;
        while ready_bytes < BATCH_BYTES
            && let Poll::Ready(Some((number, part))) = self.messages.poll_next_unpin(cx)
        {
            let Some(follow) = self.open.get(&number) else {
                continue;
            };
            let reply = follow.reply.clone();
            let Some((payload, asked)) = part else {
                self.cancel(&reply);
                continue;
            };
            ready_bytes += cost(&payload);
            let mut message = Message::new(reply, payload);
            message.reply_to = asked.and_then(|Progress { bytes, offset }| {
                Topic::parse(&format!("{CREDIT_PREFIX}{number}.{bytes}.{offset}")).ok()
            });
            ready.push(Pushed {
                tag: follow.tag,
                message,
            });
        }
        ready
    }
}

impl Reader {
    /// Waits for the next message and for room in the window. Returns none when the follow is over.
    async fn next(&mut self) -> Option<Part> {
        loop {
            let consumed = *self.consumed.borrow_and_update();
            self.source.confirm(consumed.offset);
            if self.has_ended && consumed >= self.asked {
                return None;
            }
            // The stream of a waiting writer keeps its last chunks until they are confirmed.
            let may_give_up = self.has_ended && !self.source.writer_waits();
            let has_room = self.sent_bytes.saturating_sub(consumed.bytes) < WINDOW_BYTES;
            let read = self.source.page(self.sent_bytes == 0);
            tokio::select! {
                biased;
                changed = self.consumed.changed() => changed.ok()?,
                () = async { sleep(LAST_CREDIT_WAIT).await }, if may_give_up => return None,
                page = read, if has_room && !self.has_ended => return Some(self.message(page)),
            }
        }
    }

    fn message(&mut self, page: Result<Page, Value>) -> Part {
        let Page {
            from,
            chunks,
            end,
            follows_gap,
        } = match page {
            Ok(page) => page,
            Err(answer) => {
                self.has_ended = true;
                self.asked = Progress::default();
                return (answer.to_string().into(), None);
            }
        };
        let head = Head {
            from,
            sizes: chunks.iter().map(Bytes::len).collect(),
            end: end.as_ref().map(StreamEnd::name),
            reason: end.as_ref().map_or("", StreamEnd::reason),
            writer_waits: follows_gap && self.source.writer_waits(),
        };
        let mut payload = serde_json::to_vec(&head).expect("texts and numbers always serialise");
        payload.push(b'\n');
        chunks
            .iter()
            .for_each(|chunk| payload.extend_from_slice(chunk));
        self.has_ended = end.is_some();
        self.sent_bytes += cost(&payload);
        // A waiting writer may have no room until this very chunk is confirmed.
        let asks = self.sent_bytes - self.asked.bytes >= WINDOW_BYTES / 4
            || (!chunks.is_empty() && self.source.writer_waits());
        if asks {
            self.asked = Progress {
                bytes: self.sent_bytes,
                offset: from.saturating_add(chunks.len() as u64),
            };
        }
        (payload, asks.then_some(self.asked))
    }
}

/// The part of the window that a message takes. A client needs memory even for a tiny one.
fn cost(payload: &[u8]) -> u64 {
    payload.len() as u64 + 256
}

const FOLLOWS_MAX: usize = 2_048;
/// A follow pauses while its messages without credit cost this much.
const WINDOW_BYTES: u64 = 512 << 10;
const BATCH_BYTES: u64 = 64 << 10;
/// A drain keeps a connection until its follows are over, because credit that is sent to a closed socket
/// discards the client's unread input. A careless client never sends its last credit.
const LAST_CREDIT_WAIT: Duration = Duration::from_secs(10);
