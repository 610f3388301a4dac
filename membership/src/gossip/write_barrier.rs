use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::watch;

/// A write barrier: lets callers wait until the gossip state contains this node's memberships.
///
/// There is no queue that could fill. Each caller takes the next number, and one write
/// serves all numbers taken before it.
#[derive(Debug, Default)]
pub(crate) struct WriteBarrier {
    taken: watch::Sender<u64>,
    /// The last ticket that should be served as soon as possible.
    urgent: AtomicU64,
    served: watch::Sender<Served>,
}

/// One write barrier: its last ticket and the keys that must still be written for it.
#[derive(Debug)]
pub(crate) struct PendingBarrier {
    pub(super) ticket: u64,
    pub(super) unwritten: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Served {
    /// All tickets up to this one are served.
    ticket: u64,
    /// The version of the gossip state that contains their memberships.
    version: u64,
}

impl WriteBarrier {
    /// Waits until the gossip state contains all current memberships, and returns its version.
    /// Pends forever once gossip has ended.
    pub(crate) fn wait(&self) -> impl Future<Output = u64> + Send + use<> {
        let mut mine = 0;
        let mut served = self.served.subscribe();
        self.taken.send_modify(|taken| {
            *taken += 1;
            mine = *taken;
        });
        async move {
            let served = served.wait_for(|served| served.ticket >= mine).await;
            let version = served.ok().map(|served| served.version);
            match version {
                Some(version) => version,
                None => std::future::pending().await,
            }
        }
    }

    /// Asks that all tickets so far are served as soon as possible.
    pub(crate) fn hurry(&self) {
        self.taken
            .send_modify(|taken| self.urgent.store(*taken, SeqCst));
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent.load(SeqCst) > self.served.borrow().ticket
    }

    /// Changes whenever a ticket is taken or hurried.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.taken.subscribe()
    }

    /// Returns the last ticket, unless it has been served.
    pub(crate) fn unserved(&self) -> Option<u64> {
        let taken = *self.taken.borrow();
        (taken > self.served.borrow().ticket).then_some(taken)
    }

    /// Serves all tickets up to this one. Their memberships are in the
    /// gossip state at this version.
    pub(crate) fn serve(&self, ticket: u64, version: u64) {
        self.served.send_replace(Served { ticket, version });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn barrier_serves_all_earlier_waiters_and_no_later_ones() {
        let barrier = WriteBarrier::default();
        let mut cx = Context::from_waker(Waker::noop());
        assert_eq!(barrier.unserved(), None);
        let (mut one, mut two) = (pin!(barrier.wait()), pin!(barrier.wait()));
        let ticket = barrier.unserved().unwrap();
        let mut late = pin!(barrier.wait());
        assert!(one.as_mut().poll(&mut cx).is_pending());
        barrier.serve(ticket, 7);
        assert_eq!(one.as_mut().poll(&mut cx), Poll::Ready(7));
        assert_eq!(two.as_mut().poll(&mut cx), Poll::Ready(7));
        assert!(late.as_mut().poll(&mut cx).is_pending());
        barrier.serve(barrier.unserved().unwrap(), 9);
        assert_eq!(late.as_mut().poll(&mut cx), Poll::Ready(9));
        assert_eq!(barrier.unserved(), None);
    }
}
