//! The tasks of a host, which pause while it is frozen and end with its node.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use crate::log;

/// The tasks of one incarnation of a host: those of its node, of quinn and of its agents.
#[derive(Debug, Clone)]
pub struct TaskGroup {
    /// Pauses the tasks while the host is frozen.
    pub gate: Gate,
    /// Cancelled when the tasks end.
    pub token: CancellationToken,
    /// Tracks the tasks.
    pub tracker: TaskTracker,
    /// Aborts the tasks, because checking the token at each poll would cost more than most polls.
    running: Arc<Mutex<Vec<AbortHandle>>>,
    span: Span,
}

impl TaskGroup {
    /// Returns a group without tasks for this host.
    pub fn new(host: usize) -> Self {
        Self {
            gate: Gate::default(),
            token: CancellationToken::new(),
            tracker: TaskTracker::new(),
            running: Arc::default(),
            span: log::span_of(host),
        }
    }

    /// Spawns a task that pauses and ends with the host.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = task.instrument(self.span.clone());
        let task = self.tracker.spawn(self.gate.guard(task));
        let mut running = self.running.lock();
        if running.len() == running.capacity() {
            running.retain(|task| !task.is_finished());
        }
        running.push(task.abort_handle());
        drop(running);
        if self.token.is_cancelled() {
            task.abort();
        }
    }

    /// Ends all tasks, even paused ones.
    pub fn end(&self) {
        self.token.cancel();
        self.running.lock().drain(..).for_each(|task| task.abort());
    }
}

/// Pauses and resumes a group of tasks.
///
/// While the gate is shut, none of its tasks is polled. When
/// it opens, they see what has happened in the meantime.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    shut: bool,
    /// The wakers of tasks that were polled while the gate was shut.
    waiting: Vec<Waker>,
}

impl Gate {
    /// Pauses all tasks of the gate.
    pub fn shut(&self) {
        self.state.lock().shut = true;
    }

    /// Resumes all tasks of the gate.
    pub fn open(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.shut = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Returns whether the tasks are paused.
    pub fn is_shut(&self) -> bool {
        self.state.lock().shut
    }

    /// Wraps a task, so that the gate can pause it.
    pub fn guard<F: Future>(&self, task: F) -> PausableTask<F> {
        PausableTask {
            gate: self.clone(),
            task: Box::pin(task),
        }
    }
}

/// A task that a [`Gate`] can pause.
#[derive(Debug)]
pub struct PausableTask<F> {
    gate: Gate,
    task: Pin<Box<F>>,
}

impl<F: Future> Future for PausableTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let mut state = self.gate.state.lock();
        if state.shut {
            state.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        drop(state);
        self.task.as_mut().poll(cx)
    }
}
