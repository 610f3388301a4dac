//! Lets a thread that delivers many messages in a row wake each subscriber once, at the end.
//!
//! A subscriber that is woken by the first message runs on another processor at once. It then takes
//! the messages one by one, contends for the mailbox, and makes a system call for each.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::task::Waker;

/// While this exists, subscribers are not woken for the messages that this thread delivers. They are
/// woken when it is dropped.
#[derive(Debug)]
#[must_use = "dropping it wakes the subscribers"]
pub(crate) struct HeldWakeUps {
    is_outermost: bool,
    /// A task that may change its thread cannot hold it across an await.
    _same_thread: PhantomData<*const ()>,
}

thread_local! {
    /// There is at most one waker for each mailbox.
    static HELD: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

impl HeldWakeUps {
    /// Begins to hold wake-ups on this thread.
    pub(crate) fn begin() -> Self {
        let is_outermost = HELD.with_borrow_mut(|held| {
            let is_outermost = held.is_none();
            held.get_or_insert_default();
            is_outermost
        });
        Self {
            is_outermost,
            _same_thread: PhantomData,
        }
    }
}

impl Drop for HeldWakeUps {
    fn drop(&mut self) {
        if self.is_outermost {
            HELD.take().into_iter().flatten().for_each(Waker::wake);
        }
    }
}

/// Wakes a subscriber now, or when this thread ends its hold.
pub(super) fn wake_soon(subscriber: Waker) {
    let mut subscriber = Some(subscriber);
    // This fails while the thread ends, and then holds nothing.
    let _ = HELD.try_with(|held| {
        if let Some(held) = &mut *held.borrow_mut() {
            held.extend(subscriber.take());
        }
    });
    subscriber.into_iter().for_each(Waker::wake);
}
