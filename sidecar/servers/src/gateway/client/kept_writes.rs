//! The kept messages of a client that the disk does not have yet. Their receipts, `+OK` and the next `PONG` wait.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use tidings::kept::{KeepError, PendingReceipt};
use tidings::{Receipt, Topic};

/// A client's kept messages that are on their way to the disk, the oldest first. The client goes on meanwhile, so
/// that its messages share syncs. With [`WRITES_MAX`] of them, its next operation waits.
#[derive(Default)]
pub(crate) struct KeptWrites(Option<Box<Writes>>);

#[derive(Default)]
struct Writes {
    queue: VecDeque<(KeptWrite, BoxFuture<'static, Result<Receipt, KeepError>>)>,
    /// Whether the client's next operation waits for all of them.
    holds_client: bool,
}

pub(crate) struct KeptWrite {
    pub(super) subject: String,
    /// The reply subject for the receipt, if the client has asked for one.
    pub(super) reply_to: Option<Topic>,
    pub(super) owes_ok: bool,
}

impl KeptWrites {
    pub(super) fn add(&mut self, subject: &str, receipt: PendingReceipt) {
        let write = KeptWrite {
            subject: subject.into(),
            reply_to: None,
            owes_ok: false,
        };
        let writes = self.0.get_or_insert_default();
        writes.queue.push_back((write, receipt.confirmed().boxed()));
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |writes| writes.queue.len())
    }

    /// Returns the newest write, if there are more than `before`.
    pub(super) fn added_since(&mut self, before: usize) -> Option<&mut KeptWrite> {
        Some(&mut self.0.as_mut()?.queue.get_mut(before)?.0)
    }

    /// Holds the client's next operation until all writes have ended. Returns whether there are any.
    pub(super) fn hold_client(&mut self) -> bool {
        self.0
            .as_mut()
            .map(|writes| writes.holds_client = true)
            .is_some()
    }

    pub(super) fn holds_client(&self) -> bool {
        let holds = |writes: &Writes| writes.holds_client || writes.queue.len() >= WRITES_MAX;
        self.0.as_deref().is_some_and(holds)
    }

    /// Waits for the end of the oldest write. Cancelling the call loses nothing.
    pub(crate) fn next(&mut self) -> impl Future<Output = Box<Ended>> {
        poll_fn(|cx| {
            let Some(Writes { queue, .. }) = self.0.as_deref_mut() else {
                return Poll::Pending;
            };
            let outcome = ready!(queue[0].1.poll_unpin(cx));
            let (write, _) = queue.pop_front().expect("an empty queue is dropped");
            self.0.take_if(|writes| writes.queue.is_empty());
            Poll::Ready(Box::new((write, outcome)))
        })
    }
}

pub(crate) type Ended = (KeptWrite, Result<Receipt, KeepError>);

const WRITES_MAX: usize = 256;
