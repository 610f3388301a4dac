//! Both ends of the change streams of a test's node. Each message is one change.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_transport::{ChangeSink, ChangeSource, Pending, Violation};
use tokio::sync::watch;

use super::UNFIT;

/// A change for which no node has room.
pub(crate) const TOO_LARGE: &[u8] = b"too large";

#[derive(Default)]
pub(crate) struct ChangeLog {
    own: watch::Sender<Vec<Bytes>>,
    /// The number of own changes that the transport has asked for.
    pub(crate) taken: Mutex<usize>,
    /// The changes of the node's only peer that makes any.
    pub(crate) applied: Mutex<Vec<Bytes>>,
    pub(crate) is_paused: watch::Sender<bool>,
}

pub(super) struct Source(pub(super) Arc<ChangeLog>, pub(super) usize);
pub(super) struct Sink(pub(super) Arc<ChangeLog>);

impl ChangeLog {
    /// Makes a change, and returns its number.
    pub(crate) fn push(&self, change: impl Into<Bytes>) -> u64 {
        self.own.send_modify(|own| own.push(change.into()));
        self.own.borrow().len() as u64
    }
}

impl ChangeSource for Source {
    fn changed(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            let mut own = self.0.own.subscribe();
            own.wait_for(|own| own.len() > self.1).await.unwrap();
        })
    }

    fn next_message(&mut self) -> Option<Bytes> {
        let message = self.0.own.borrow().get(self.1)?.clone();
        self.1 += 1;
        *self.0.taken.lock() = self.1;
        Some(message)
    }
}

impl ChangeSink for Sink {
    fn last_change(&self) -> u64 {
        self.0.applied.lock().len() as u64
    }

    fn apply<'a>(&'a mut self, messages: &'a [Bytes]) -> Pending<'a, Result<bool, Violation>> {
        Box::pin(async {
            let mut is_paused = self.0.is_paused.subscribe();
            is_paused.wait_for(|is_paused| !is_paused).await.unwrap();
            for message in messages.iter().cloned() {
                match &message[..] {
                    UNFIT => return Err(Violation::new("this is unfit")),
                    TOO_LARGE => return Ok(false),
                    _ => self.0.applied.lock().push(message),
                }
            }
            Ok(true)
        })
    }
}
