//! Lets a thread that delivers many messages in a row lock each mailbox once, whatever their topics.
//!
//! A mailbox that is less than half full promises the thread a little room. The thread gathers the
//! messages for it in a *parcel*, and puts them in together. Any message that does not join a parcel
//! must [wait for them](deliver_all), or it would overtake the earlier messages of its publisher.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::core::mailbox::budget_charge::MESSAGE_BYTES;
use crate::core::mailbox::delivery::Addressee;
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::mailbox::wake_ups::HeldWakeUps;
use crate::core::mailbox::{Mailbox, Subscriber};
use crate::core::message::Message;
use crate::core::stats::Counters;

/// While this exists, the messages that this thread broadcasts may gather, and wake no subscriber.
/// They are all in their mailboxes once it is dropped. Hold it while publishing the messages that have
/// arrived together. It cannot be held across an await.
#[derive(Debug)]
#[must_use = "dropping it delivers the messages"]
pub struct Burst {
    is_outermost: bool,
    _wake_ups: HeldWakeUps,
}

/// The messages of one publisher for one mailbox, within the room that the mailbox has promised.
struct Parcel {
    mailbox: Arc<Mailbox>,
    source: PublisherId,
    /// The bytes that are left of the promise, with the fixed cost of each message.
    room: usize,
    messages: Vec<(Addressee, Arc<Message>)>,
    counters: Arc<Counters>,
}

thread_local! {
    /// The number of messages in this thread's burst; none outside a burst.
    static MESSAGES: Cell<Option<usize>> = const { Cell::new(None) };
    /// Empty, or [`PLACES`] long. The number of a session decides the place of its parcel.
    static PARCELS: RefCell<Vec<Option<Parcel>>> = const { RefCell::new(Vec::new()) };
}

impl Burst {
    /// Begins a burst on this thread.
    pub fn begin() -> Self {
        let messages = MESSAGES.get();
        MESSAGES.set(messages.or(Some(0)));
        Self {
            is_outermost: messages.is_none(),
            _wake_ups: HeldWakeUps::begin(),
        }
    }
}

impl Drop for Burst {
    fn drop(&mut self) {
        if self.is_outermost {
            deliver_all();
            MESSAGES.set(None);
        }
    }
}

impl Drop for Parcel {
    fn drop(&mut self) {
        let messages = std::mem::take(&mut self.messages);
        let lost = self.mailbox.redeem(self.source, messages);
        if lost > 0 {
            self.counters.dropped_session_ended.fetch_add(lost, Relaxed);
        }
    }
}

/// Counts a message of this thread. Returns whether it should [join](add) parcels.
#[inline]
pub(super) fn count_message() -> bool {
    let messages = MESSAGES.get().map(|messages| messages.saturating_add(1));
    MESSAGES.set(messages);
    messages > Some(UNGATHERED_MAX)
}

/// Adds a message to the parcel for a subscriber. If that is not possible, it returns false, and no
/// message for that mailbox is left in a parcel.
#[inline]
pub(super) fn add(
    source: PublisherId,
    subscriber: &Subscriber,
    message: &Arc<Message>,
    counters: &Arc<Counters>,
) -> bool {
    let (mailbox, cost) = (&subscriber.mailbox, message.size_bytes() + MESSAGE_BYTES);
    PARCELS.with_borrow_mut(|parcels| {
        if parcels.is_empty() {
            parcels.resize_with(PLACES, || None);
        }
        let place = &mut parcels[subscriber.session.number() as usize % PLACES];
        match place {
            Some(other) if !Arc::ptr_eq(&other.mailbox, mailbox) => return false,
            Some(parcel) if parcel.source == source && parcel.room >= cost => {}
            _ => {
                *place = None;
                *place = mailbox.promise(cost, PLACES).map(|room| Parcel {
                    mailbox: Arc::clone(mailbox),
                    source,
                    room,
                    messages: Vec::with_capacity(USUAL_MESSAGES),
                    counters: Arc::clone(counters),
                });
            }
        }
        let Some(parcel) = place else { return false };
        parcel.room -= cost;
        let addressed = (subscriber.addressee(), Arc::clone(message));
        parcel.messages.push(addressed);
        true
    })
}

/// Puts the parcels of this thread into their mailboxes.
#[inline]
pub(crate) fn deliver_all() {
    if MESSAGES.get() > Some(UNGATHERED_MAX) {
        MESSAGES.set(Some(0));
        PARCELS.with_borrow_mut(Vec::clear);
    }
}

/// A parcel takes two locks, so the first messages of a burst go without one.
const UNGATHERED_MAX: usize = 4;
/// The most parcels of a thread. Messages for further mailboxes go one by one.
const PLACES: usize = 64;
const USUAL_MESSAGES: usize = 128;
