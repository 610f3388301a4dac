//! Assured messages: their publisher learns the outcome with each member.
//!
//! One side tracks what this node's sessions have published, asks for outcomes, and sends lost
//! messages again. The other side remembers what has arrived, so that nothing is delivered twice,
//! and reports outcomes. Both sides use the broker to deliver, and nothing here outlives the node.

mod control;
mod ended_members;
pub(crate) mod exchange;
mod node_delivery;
pub(crate) mod outcome;
mod outcome_tracker;
mod pending;
pub(crate) mod quorum;
pub(crate) mod receiver;
pub(crate) mod tracker;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use self::outcome::{AssuredOptions, Copies, Outcomes};
use self::tracker::{Accepted, AssuredTracker};

/// The future [`Outcomes`] of an assured message.
///
/// It is ready within the timeout of the message. The message is sent even if nobody awaits this.
/// Once this is dropped, the node does not send the message again.
#[derive(derive_more::Debug)]
#[debug("Assured {{ id: {id}, members: {members}, .. }}")]
#[must_use = "await the outcomes, or use `broadcast` if you do not need them"]
pub struct Assured {
    tracker: Arc<AssuredTracker>,
    id: u64,
    members: usize,
    done: oneshot::Receiver<Outcomes>,
    timeout: Pin<Box<Sleep>>,
    /// Set if the message is recorded in the history.
    safety: Option<Safety>,
}

/// Follows the copies of a message in the history.
pub(crate) struct Safety {
    /// Resolves once the message is safe, or there is no point in waiting for that. None afterwards.
    pub(crate) settled: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    pub(crate) copies: Box<dyn Fn() -> Copies + Send + Sync>,
}

impl Assured {
    pub(crate) fn new(
        tracker: Arc<AssuredTracker>,
        accepted: Accepted,
        options: AssuredOptions,
        safety: Option<Safety>,
    ) -> Self {
        Self {
            tracker,
            id: accepted.id,
            members: accepted.members,
            done: accepted.done,
            timeout: Box::pin(sleep(options.timeout.get())),
            safety,
        }
    }

    /// Returns the number of members whose outcome is reported.
    pub fn members(&self) -> usize {
        self.members
    }
}

impl Future for Assured {
    type Output = Outcomes;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcomes> {
        let Self {
            safety, timeout, ..
        } = &mut *self;
        if let Some(safety) = safety
            && let Some(settled) = &mut safety.settled
        {
            if settled.as_mut().poll(cx).is_pending() {
                ready!(timeout.as_mut().poll(cx));
            }
            safety.settled = None;
        }
        loop {
            if let Poll::Ready(done) = Pin::new(&mut self.done).poll(cx) {
                let mut outcomes = done.expect("closing a message sends its outcomes");
                outcomes.copies = self.safety.as_ref().map(|safety| (safety.copies)());
                return Poll::Ready(outcomes);
            }
            ready!(self.timeout.as_mut().poll(cx));
            self.tracker.close(self.id);
        }
    }
}

impl Drop for Assured {
    fn drop(&mut self) {
        self.tracker.close(self.id);
    }
}
