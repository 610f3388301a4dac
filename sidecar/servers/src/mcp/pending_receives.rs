use parking_lot::Mutex;
use rmcp::model::{CancelledNotification, RequestId};
use tidings::access::Access;
use tokio_util::sync::CancellationToken;

use super::format::json_size::is_too_long;

/// The calls that wait for messages or for a job to take, by the id of the request.
///
/// A client of a revision before 2026 cancels a call by a notification on another
/// connection. Without sessions, the node cannot know whose call that is, because
/// clients count their ids from 0. So it ends all calls with this id and identity.
/// A call that was ended by mistake returns no messages, and its agent calls again.
#[derive(Debug, Default)]
pub(super) struct PendingReceives(Mutex<Vec<Entry>>);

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
        let mut calls = self.0.lock();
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

    /// Ends the calls that this message cancels, if it is a cancellation.
    pub(super) fn cancel(&self, message: &[u8], access: &Access) {
        if message.len() > MESSAGE_BYTES_MAX {
            return;
        }
        let Ok(cancelled) = serde_json::from_slice::<CancelledNotification>(message) else {
            return;
        };
        for call in self.0.lock().iter() {
            let is_named = cancelled.params.request_id.as_ref() == Some(&call.id);
            if is_named && call.access.is_same(access) {
                call.token.cancel();
            }
        }
    }
}

/// The maximum length of a cancellation.
const MESSAGE_BYTES_MAX: usize = 8 << 10;
