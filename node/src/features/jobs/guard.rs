//! Lets the program decide whether a schedule may still run, because the library knows no identities.

use futures_util::StreamExt;
use futures_util::stream::poll_fn;
use parking_lot::Mutex;
use tidings_membership::{Scope, Topic};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::core::message::sender::Sender;

/// A run that a schedule is about to create. See [`Node::guard_schedules`](crate::Node::guard_schedules).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ScheduledRun {
    /// The submitter of the schedule. None if its node was revoked, or that node's signature is invalid.
    pub sender: Option<Sender>,
    /// The scope of the schedule.
    pub scope: Scope,
    /// The topic of the schedule.
    pub topic: Topic,
}

/// The runs that wait for the program's decision.
#[derive(Debug)]
pub(crate) struct ScheduleGuard {
    sender: mpsc::UnboundedSender<Check>,
    /// None once the program answers.
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Check>>>,
}

type Check = (ScheduledRun, oneshot::Sender<bool>);

impl Default for ScheduleGuard {
    fn default() -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the scheduler bounds its open checks"
        )]
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }
}

impl ScheduleGuard {
    pub(super) fn ask(&self, run: ScheduledRun) -> oneshot::Receiver<bool> {
        let (answer, answered) = oneshot::channel();
        // It fails only when the node stops.
        let _ = self.sender.send((run, answer));
        answered
    }

    /// Answers all checks, and notifies `answered` after each one.
    pub(super) async fn answer<F: Future<Output = bool>>(
        &self,
        may_run: impl Fn(ScheduledRun) -> F,
        answered: &Notify,
    ) {
        let Some(mut checks) = self.receiver.lock().take() else {
            return;
        };
        let decide = move |(run, answer): Check| {
            let decision = may_run(run);
            async move {
                let _ = answer.send(decision.await);
                answered.notify_one();
            }
        };
        poll_fn(|cx| checks.poll_recv(cx))
            .for_each_concurrent(AT_ONCE, decide)
            .await;
    }
}

/// A check may call another node, and must leave room for the other calls on that link.
const AT_ONCE: usize = 8;
