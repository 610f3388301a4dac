use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// A queue that publishers fill and may have to wait for: a mailbox or a window.
pub(crate) trait BlockingQueue: Debug + Send + Sync {
    /// Until when publishers wait if nothing happens. None when they need not wait, or
    /// have waited long enough.
    fn wait(&self, now: Instant, wait_max: Duration) -> Option<Instant>;

    /// Wakes all waiting publishers when they need not wait any more.
    fn room(&self) -> &Notify;
}

/// The queues that a publisher should wait for before its next message. Each existing mailbox or
/// window is there at most once, so the list needs no other bound.
#[derive(Debug, Default)]
pub(crate) struct FullQueues(Mutex<List>);

#[derive(Debug, Default)]
struct List {
    order: Vec<Weak<dyn BlockingQueue>>,
    /// The addresses of the queues in `order`. An address is unique while its entry exists.
    known: HashSet<usize>,
    /// The length at which entries of dropped queues are removed.
    prune_at: usize,
}

impl FullQueues {
    /// Makes the next call of [`room`](Self::room) wait for these queues too.
    pub(crate) fn add(&self, queues: Vec<Arc<dyn BlockingQueue>>) {
        let mut list = self.0.lock();
        for queue in queues {
            let queue = Arc::downgrade(&queue);
            if list.known.insert(address(&queue)) {
                list.order.push(queue);
            }
        }
        // A publisher that never awaits `room` would otherwise collect dropped queues for ever.
        if list.order.len() >= list.prune_at {
            let List { order, known, .. } = &mut *list;
            order.retain(|queue| queue.strong_count() > 0 || !known.remove(&address(queue)));
            list.prune_at = 2 * list.order.len() + PRUNED_MIN;
        }
    }

    pub(crate) fn queues(&self) -> Vec<Arc<dyn BlockingQueue>> {
        let list = self.0.lock();
        list.order.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().order.is_empty()
    }

    /// Waits until each queue has room, or waiting for it is of no use.
    pub(crate) async fn room(&self, wait_max: Duration) {
        loop {
            // One at a time, so that the others stay in the list if this call is cancelled.
            let Some(weak) = self.0.lock().order.last().cloned() else {
                return;
            };
            let queue = weak.upgrade();
            if let Some(queue) = &queue {
                room(&**queue, wait_max).await;
            }
            let mut list = self.0.lock();
            // Another publisher may have filled it again.
            let is_full =
                |queue: &Arc<dyn BlockingQueue>| queue.wait(Instant::now(), wait_max).is_some();
            if !queue.as_ref().is_some_and(is_full) && list.known.remove(&address(&weak)) {
                let at = list.order.iter().rposition(|queue| queue.ptr_eq(&weak));
                at.map(|at| list.order.remove(at));
            }
        }
    }
}

fn address(queue: &Weak<dyn BlockingQueue>) -> usize {
    queue.as_ptr().addr()
}

async fn room(queue: &dyn BlockingQueue, wait_max: Duration) {
    loop {
        // Created before the check, so that no later change is missed.
        let room = queue.room().notified();
        let Some(until) = queue.wait(Instant::now(), wait_max) else {
            return;
        };
        // On a timeout, `wait` decides again too.
        let _ = timeout_at(until, room).await;
    }
}

/// Shorter lists are not searched for dropped queues.
const PRUNED_MIN: usize = 64;
