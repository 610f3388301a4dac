use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use rmcp::model::{CancelledNotification, RequestId};
use tidings::access::Access;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::format::json_size::is_too_long;

/// The calls that wait for messages or for a job to take, by the id of the request.
///
/// A client of a revision before 2026 cancels a call by a notification on another
/// connection. Without sessions, the node cannot know whose call that is, because
/// clients count their ids from 0. So it ends all calls with this id and identity.
/// A call that was ended by mistake returns no messages, and its agent calls again.
///
/// A cancellation can also cross the result, which the client then ignores. If it names no
/// waiting call, it applies to the newest result with its id. A mistake then repeats messages.
#[derive(Debug, Default)]
pub(super) struct PendingReceives {
    waiting: Mutex<Vec<Entry>>,
    /// The last result of each inbox, oldest first. Beyond [`ANSWERED_MAX`], the oldest is forgotten.
    answered: Mutex<VecDeque<Answered>>,
}

/// A call without a cursor that has returned messages.
#[derive(Debug)]
pub(super) struct Answered {
    id: RequestId,
    access: Access,
    at: Instant,
    pub(super) inbox: String,
    /// The cursor in its result.
    pub(super) cursor: String,
}

#[derive(Debug)]
struct Entry {
    id: RequestId,
    access: Access,
    token: CancellationToken,
}

impl PendingReceives {
    /// Adds a call. Returns a token that reports its cancellation. Cancel the token when the call
    /// ends, so that the next one removes it from the list. The caller must hold a place for a long
    /// request, which bounds the length of the list.
    pub(super) fn begin(&self, id: &RequestId, access: &Access) -> CancellationToken {
        let token = CancellationToken::new();
        let mut calls = self.waiting.lock();
        calls.retain(|call| !call.token.is_cancelled());
        // No cancellation can name a longer id.
        if !is_too_long(id) {
            calls.push(Entry {
                id: id.clone(),
                access: access.clone(),
                token: token.clone(),
            });
        }
        token
    }

    /// Records the result of a call, in case that its cancellation is under way.
    pub(super) fn record(&self, id: &RequestId, access: &Access, inbox: &str, cursor: &str) {
        let mut answered = self.answered.lock();
        answered.retain(|call| call.inbox != inbox);
        if answered.len() >= ANSWERED_MAX {
            answered.pop_front();
        }
        if !is_too_long(id) {
            answered.push_back(Answered {
                id: id.clone(),
                access: access.clone(),
                at: Instant::now(),
                inbox: inbox.to_owned(),
                cursor: cursor.to_owned(),
            });
        }
    }

    /// Ends the calls that this message cancels, if it is a cancellation. Returns the call if it has
    /// been answered already.
    pub(super) fn cancel(&self, message: &[u8], access: &Access) -> Option<Answered> {
        if message.len() > MESSAGE_BYTES_MAX {
            return None;
        }
        let cancelled: CancelledNotification = serde_json::from_slice(message).ok()?;
        let id = cancelled.params.request_id?;
        let mut was_waiting = false;
        for call in self.waiting.lock().iter() {
            if call.id == id && call.access.is_same(access) && !call.token.is_cancelled() {
                call.token.cancel();
                was_waiting = true;
            }
        }
        if was_waiting {
            return None;
        }
        let mut answered = self.answered.lock();
        let index = answered
            .iter()
            .rposition(|call| call.id == id && call.access.is_same(access))?;
        answered
            .remove(index)
            .filter(|call| call.at.elapsed() < CROSSING_MAX)
    }
}

const ANSWERED_MAX: usize = 1_024;
/// How long after a result its cancellation may arrive.
const CROSSING_MAX: Duration = Duration::from_secs(30);
/// The maximum length of a cancellation.
const MESSAGE_BYTES_MAX: usize = 8 << 10;
