//! Reads an agent's inbox in results of a bounded size, each of which can be read again.

use std::task::{Context, Poll, ready};

use tidings::errors::RecvError;
use tidings::gateway::{InboxItem, ResumableInbox};
use tidings::history::Notice;

use super::cursor::Cursor;
use crate::api::message::MessageResult;
use crate::mcp::format::result_size::ITEMS_BYTES_MAX;
use crate::mcp::format::results::ReceiveResult;

/// An inbox, and the place after its last result.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) inbox: ResumableInbox,
    pub(crate) next: Cursor,
    /// The place before the last result that was not empty.
    pub(crate) previous: Cursor,
    /// Whether this node has had a gap that no result has reported yet.
    pub(crate) has_gap: bool,
}

/// The options of one `receive` call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) messages_max: usize,
    /// The place to read from. Without it, reading continues after the last result.
    pub(crate) cursor: Option<Cursor>,
    /// Whether a long message gets a result of its own, and is not split into parts.
    pub(crate) whole: bool,
}

impl Reader {
    /// Returns what the inbox has from this place on, as much as is wanted and fits.
    pub(crate) fn read(&mut self, from: Cursor, wanted: Wanted) -> ReceiveResult {
        let mut result = ReceiveResult::default();
        let nearest = self.inbox.nearest(from.position);
        result.missed = nearest.saturating_sub(from.position);
        let mut at = match nearest == from.position {
            true => from,
            false => Cursor::before(nearest),
        };
        let mut room = ITEMS_BYTES_MAX;
        while !result.more
            && let Some(item) = self.item_at(at.position, &result)
        {
            if result.is_empty() {
                // Only new reading pushes older results out, so that waiting forgets nothing.
                self.inbox
                    .trim(nearest, RETAINED_BYTES_MAX, INBOXES_EXPECTED);
            }
            let mut next = Cursor::before(at.position + 1);
            match &item {
                InboxItem::Missed(UNKNOWN) => {
                    result.interrupted = true;
                    result.hint = Some(GAP_HINT.to_owned());
                }
                InboxItem::Missed(count) => result.missed += count,
                InboxItem::Message(_) if is_live_notice(&item) => {}
                InboxItem::Message(message) if message.notice().is_some() => {
                    result.interrupted = true;
                    result.hint = Some(HISTORY_GAP_HINT.to_owned());
                }
                InboxItem::Message(message) => {
                    let whole = MessageResult::whole(message, room).filter(|_| at.within.is_none());
                    let (shown, bytes) = match whole {
                        Some(whole) => whole,
                        None if !result.messages.is_empty() => {
                            result.more = true;
                            break;
                        }
                        None if wanted.whole && at.within.is_none() => {
                            (MessageResult::new(message), room)
                        }
                        None => {
                            let (part, within) = MessageResult::part(message, at.within);
                            if within.is_some() {
                                next = Cursor { within, ..at };
                            }
                            (part, room)
                        }
                    };
                    room -= bytes;
                    result.messages.push(shown);
                    result.more = room == 0 || result.messages.len() >= wanted.messages_max;
                }
            }
            if let (InboxItem::Message(message), None) = (&item, next.within) {
                result.passed.extend(message.cursor().map(str::to_owned));
            }
            at = next;
        }
        if !result.is_empty() {
            self.previous = from;
        }
        self.next = at;
        result.cursor = Some(at.to_string());
        result
    }

    /// Whether a result from this position on would repeat something.
    pub(crate) fn has_retained(&mut self, position: u64) -> bool {
        self.skip_live_notices(position) < self.inbox.end()
    }

    /// Waits until a result from this position on would not be empty.
    pub(crate) fn poll_news(
        &mut self,
        position: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        while !self.has_gap {
            let position = self.skip_live_notices(position);
            if !is_live_notice(&ready!(self.inbox.poll_at(position, cx))?) {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn skip_live_notices(&mut self, mut position: u64) -> u64 {
        while position < self.inbox.end()
            && self
                .inbox
                .try_at(position)
                .as_ref()
                .is_some_and(is_live_notice)
        {
            position = self.inbox.nearest(position) + 1;
        }
        position
    }

    /// Returns the next item for a result. A gap becomes an item, so that a cursor can read it again.
    /// Each result adds at most one, which bounds the items if an agent never advances its cursor.
    fn item_at(&mut self, position: u64, result: &ReceiveResult) -> Option<InboxItem> {
        if self.has_gap && !result.interrupted && position == self.inbox.end() {
            self.has_gap = false;
            return Some(self.inbox.push(InboxItem::Missed(UNKNOWN)));
        }
        self.inbox.try_at(position)
    }
}

/// Whether the item only brings a cursor, and has nothing for the model.
fn is_live_notice(item: &InboxItem) -> bool {
    matches!(item, InboxItem::Message(message) if message.notice() == Some(Notice::Live))
}

/// The number of missed messages that stands for a gap. A mailbox never reports it.
const UNKNOWN: u64 = 0;
const GAP_HINT: &str = "Messages from another node may have been lost, including some for you. \
    Ask again for anything that you were expecting. No mail or job is lost.";
const HISTORY_GAP_HINT: &str = "Some messages for you may be missing, for example because the history no longer has them. \
    Ask again for anything that you were expecting.";
/// The bytes of earlier results that an inbox retains. It always retains its last result.
const RETAINED_BYTES_MAX: usize = 256 << 10;
/// A small memory budget is divided among this many inboxes, so each retains less.
const INBOXES_EXPECTED: usize = 1_000;
