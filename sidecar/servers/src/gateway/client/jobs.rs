//! The state of a client's jobs: those that it submits, works on and asks about. The connection's own
//! task polls everything here, so no job has a task.

pub(super) mod answer;
mod queries;
mod silence;
pub(super) mod submissions;
pub(super) mod workers;

use std::future::poll_fn;
use std::task::{Context, Poll};

use tidings::Session;

use answer::Answer;
use queries::Queries;
use submissions::Submissions;
use workers::{Notice, Workers};

/// The beginning of all subjects of jobs.
pub(super) const JOB_PREFIX: &str = "$TIDINGS.job.";

/// The jobs of a client. They take no memory until it first uses one.
#[derive(Default)]
pub(crate) struct ClientJobs(Option<Box<Parts>>);

pub(super) struct Parts {
    pub(super) submissions: Submissions,
    pub(super) queries: Queries,
    pub(super) workers: Workers,
}

/// The things that have happened to a client's jobs, and that it has to be told.
#[derive(Default)]
pub(crate) struct JobEvents {
    pub(super) answers: Vec<Answer>,
    pub(super) notices: Vec<Notice>,
    pub(super) needs_ping: bool,
}

impl ClientJobs {
    /// Waits for the next events. Unless the output `has_room`, the only event is a PING. Cancelling
    /// the call loses nothing.
    pub(crate) fn next(
        &mut self,
        session: &Session,
        has_room: bool,
    ) -> impl Future<Output = JobEvents> {
        poll_fn(move |cx| match &mut self.0 {
            Some(parts) => parts.poll(session, has_room, cx),
            None => Poll::Pending,
        })
    }

    pub(crate) fn is_used(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the client has a job that it has not answered.
    pub(crate) fn has_attempts(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|parts| parts.workers.has_attempts())
    }

    /// Whether closing the connection would discard the result of a job.
    pub(crate) fn owes_result(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|parts| parts.workers.owes_result())
    }

    /// Notes input from the client.
    pub(crate) fn hear(&mut self) {
        if let Some(parts) = &mut self.0 {
            parts.workers.hear();
        }
    }

    /// Whether the client's next operation has to wait, because too many of its requests are open.
    pub(super) fn holds_client(&self) -> bool {
        let is_full = |parts: &Parts| {
            parts.submissions.is_full() || parts.queries.is_full() || parts.workers.is_full()
        };
        self.0.as_deref().is_some_and(is_full)
    }

    pub(super) fn has_subscription(&self, sid: &str) -> bool {
        let parts = self.0.as_ref();
        parts.is_some_and(|parts| parts.workers.has_subscription(sid))
    }

    pub(super) fn unsubscribe(&mut self, sid: &str, max: Option<u64>) {
        if let Some(parts) = &mut self.0 {
            parts.workers.unsubscribe(sid, max);
        }
    }

    pub(super) fn parts_in_use(&mut self) -> Option<&mut Parts> {
        self.0.as_deref_mut()
    }

    pub(super) fn parts(&mut self, session: &Session) -> &mut Parts {
        self.0.get_or_insert_with(|| {
            Box::new(Parts {
                submissions: Submissions::default(),
                queries: Queries::default(),
                workers: Workers::new(session.hold()),
            })
        })
    }
}

impl Parts {
    fn poll(&mut self, session: &Session, has_room: bool, cx: &mut Context<'_>) -> Poll<JobEvents> {
        let mut events = JobEvents::default();
        if self.workers.watch_silence(cx) {
            events.needs_ping = true;
            return Poll::Ready(events);
        }
        if !has_room {
            return Poll::Pending;
        }
        take_batch(&mut events.notices, Notice::size_bytes, || {
            self.workers.poll_notice(cx)
        });
        take_batch(&mut events.answers, Answer::size_bytes, || {
            self.submissions.poll_receipt(session, cx)
        });
        take_batch(&mut events.answers, Answer::size_bytes, || {
            self.queries.poll_answer(cx)
        });
        match events.notices.is_empty() && events.answers.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(events),
        }
    }
}

/// Takes the items that are ready, but so few that the client's mailbox and output stay small.
fn take_batch<T>(
    items: &mut Vec<T>,
    size_bytes: fn(&T) -> usize,
    mut poll: impl FnMut() -> Poll<T>,
) {
    const ITEMS_MAX: usize = 128;
    const BYTES_MAX: usize = 64 << 10;
    let (full, mut bytes) = (items.len() + ITEMS_MAX, 0);
    while items.len() < full
        && bytes < BYTES_MAX
        && let Poll::Ready(item) = poll()
    {
        bytes += size_bytes(&item);
        items.push(item);
    }
}
