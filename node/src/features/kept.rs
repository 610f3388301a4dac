//! Kept (retained) messages: the last message of a topic, which every node stores for later
//! subscribers.
//!
//! A message to keep travels like any other, but to all peers. Its stored copy goes to a subscriber
//! that is new, that has missed the message, or that has just received an older one. Each of these
//! steps holds the lock of the map, so a subscriber gets a message either from its publisher or as a
//! copy, and never both.

pub(crate) mod file;
pub(crate) mod pending_receipt;
pub(crate) mod recent;
pub(crate) mod request;

use std::path::Path;
use std::slice;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLockWriteGuard};
use tidings_bounds::accounts::{Account, Capacity, Charge, Resource};
use tidings_membership::{Pattern, Scope, Topic};
use tracing::warn;

use self::file::{KeptFile, PendingWrite};
use self::recent::{KeptWrite, RecentWrites};
use self::request::{Keep, KeepError, restore_life};
use crate::core::broker::incoming::Incoming;
use crate::core::broker::mailboxes::{Arrival, ignore};
use crate::core::broker::publisher::Publisher;
use crate::core::broker::receipt::Dispatch;
use crate::core::broker::{Broker, Reach};
use crate::core::mailbox::Subscriber;
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::message::Message;
use crate::core::message::batch::Batch;
use crate::core::routing::routes::{Matching, Routes};
use crate::features::last_values::life::Life;
use crate::features::last_values::map::{LastValueMap, Merged};
use crate::features::last_values::value::Value;
use crate::features::last_values::{KEPT_BYTES_MAX, KEPT_MAX, LastValues};

/// Stores kept messages, and hands them and their copies to the broker.
#[derive(Debug)]
pub(crate) struct KeptMessages {
    broker: Arc<Broker>,
    values: Arc<LastValues>,
    recent: Mutex<RecentWrites>,
    /// Set before the node serves anybody, if it has a data directory.
    file: OnceLock<Arc<KeptFile>>,
}

/// Holds the lock of the map while a peer's kept message goes to its subscribers.
pub(crate) struct Stored<'a> {
    kept: &'a KeptMessages,
    map: RwLockWriteGuard<'a, LastValueMap>,
    /// The topic of the message, if the map has a newer one.
    outdated: Option<(Scope, Topic)>,
}

impl KeptMessages {
    pub(crate) fn new(broker: &Arc<Broker>, values: &Arc<LastValues>) -> Self {
        Self {
            broker: Arc::clone(broker),
            values: Arc::clone(values),
            recent: Mutex::default(),
            file: OnceLock::new(),
        }
    }

    /// Loads the messages of earlier runs, and stores all later ones in the same file.
    pub(crate) fn load(&self, data_dir: &Path) -> Arc<KeptFile> {
        Arc::clone(
            self.file
                .get_or_init(|| KeptFile::load(data_dir, &self.values)),
        )
    }

    /// Stores a message of this node, and broadcasts it. Its receipt must wait for the returned write.
    #[cold]
    pub(crate) fn publish(
        &self,
        routes: &Routes,
        (publisher, account): (Publisher, &Arc<Account>),
        mut message: Message,
        keep: Keep,
    ) -> Result<(Dispatch, Option<PendingWrite>), KeepError> {
        let (mut map, now) = (self.values.kept.write(), self.values.now_us());
        let life = keep.life(map.get(&routes.scope, &message.topic), now);
        let value = Value::of(&routes.scope, &message, &self.broker.node, life);
        let charges = match keep {
            Keep::Clear => Vec::new(),
            _ => charge(account, &map, &value, now)?,
        };
        match map.insert(value.clone(), now) {
            Merged::Full => return Err(KeepError::Full),
            Merged::Invalid => return Err(KeepError::TooLarge(message.size_bytes())),
            Merged::Untimely => return Err(KeepError::Clock),
            // The times travel in a header, which needs no agreed version of the protocol. The
            // version is unknown for frames that wait for the first link.
            _ => {
                let headers = message.frame_headers().unwrap_or(&message.headers);
                message.set_frame_headers(life.add_to(headers));
            }
        }
        let write = self.file.get().map(|file| file.write_now(value));
        map.set_charges(&routes.scope, &message.topic, charges);
        self.recent
            .lock()
            .add(routes.scope.clone(), message.topic.clone(), life.set);
        let reader = routes.read();
        let matching = match keep {
            Keep::Clear => Matching::default(),
            _ => reader.matching(&message.topic),
        };
        let message = Arc::new(message);
        let batch = Batch::single(&message);
        let mut dispatch = Dispatch::default();
        let routes = (routes, &matching);
        self.broker
            .broadcast(routes, publisher, Reach::EveryNode, &batch, &mut dispatch);
        Ok((dispatch, write))
    }

    /// Stores a message that has arrived from a peer. The caller hands it to its subscribers, and
    /// then calls [`Stored::finish`].
    #[cold]
    pub(crate) fn store(&self, incoming: &mut Incoming<'_>, life: Life) -> Stored<'_> {
        // A later subscriber may ask for the sender.
        incoming.add_sender();
        let (scope, message) = (incoming.envelope.scope, &incoming.envelope.message);
        let value = Value::of(scope, message, incoming.from.name(), life);
        let mut map = self.values.kept.write();
        let is_outdated = self.merge(&mut map, value) == Merged::Stale;
        Stored {
            kept: self,
            map,
            outdated: is_outdated.then(|| (scope.clone(), message.topic.clone())),
        }
    }

    /// Stores a message that this node had missed, and gives its subscribers a copy.
    pub(crate) fn repair(&self, value: Value) {
        let (scope, topic) = (value.scope.clone(), value.topic.clone());
        let mut map = self.values.kept.write();
        if self.merge(&mut map, value) == Merged::New {
            self.push_last(&map, &scope, &topic);
        }
    }

    /// Gives a subscriber that is not in the routes yet a copy of each kept message that matches.
    pub(crate) fn replay(
        &self,
        map: &LastValueMap,
        (scope, pattern): (&Scope, &Pattern),
        subscriber: &Arc<Subscriber>,
        is_wanted: impl Fn(&Topic) -> bool,
    ) {
        if map.is_empty() || subscriber.queue.is_some() || subscriber.is_private {
            return;
        }
        let now = self.values.now_us();
        let values = map
            .matching(scope, pattern, now)
            .filter(|value| is_wanted(&value.topic));
        for value in values.take_while(|_| subscriber.mailbox.closed().is_none()) {
            self.push_copy(value, now, [subscriber].into_iter());
        }
    }

    pub(crate) fn get(&self, scope: &Scope, topic: &Topic) -> Option<Arc<Message>> {
        let now = self.values.now_us();
        let map = self.values.kept.read();
        let value = map
            .get(scope, topic)
            .filter(|value| !value.life.is_over(now))?;
        Some(value.to_message(now))
    }

    /// Returns this node's recent writes after a number, the newest first.
    pub(crate) fn writes_after(&self, number: u64, bytes_max: usize) -> Vec<KeptWrite> {
        self.recent.lock().after(number, bytes_max)
    }

    /// Whether this node has a peer's write, or a later one.
    pub(crate) fn has(&self, write: &KeptWrite) -> bool {
        let map = self.values.kept.read();
        map.get(&write.scope, &write.topic)
            .is_some_and(|value| value.life.set >= write.set_us)
    }

    /// Removes the kept messages and tombstones that are no longer needed.
    pub(crate) fn tidy(&self) {
        let (mut map, now) = (self.values.kept.write(), self.values.now_us());
        map.forget(now);
        let messages = map.remove_future(now) as u64;
        if messages > 0 {
            let refused = &self.broker.counters.kept_refused;
            refused.fetch_add(messages, Relaxed);
            warn!(
                messages,
                "dropped kept messages, because the clock has stepped back by over a day"
            );
        }
    }

    /// Stores the kept message of another node, and counts it if that fails.
    fn merge(&self, map: &mut LastValueMap, mut value: Value) -> Merged {
        restore_life(&mut value);
        let node = value.node.clone();
        let merged = map.merge(value.clone(), self.values.now_us());
        if let Some(file) = self.file.get().filter(|_| merged == Merged::New) {
            file.write_soon(value);
        }
        if matches!(merged, Merged::Full | Merged::Untimely) {
            self.broker.counters.kept_refused.fetch_add(1, Relaxed);
        }
        if merged == Merged::Untimely {
            warn!(%node, "cannot keep a message of another node: check the clocks of both machines");
        }
        merged
    }

    /// Gives the subscribers on this node a copy of the kept message of a topic.
    fn push_last(&self, map: &LastValueMap, scope: &Scope, topic: &Topic) {
        let now = self.values.now_us();
        if let Some(value) = map.get(scope, topic)
            && !value.life.is_over(now)
            && let Some(routes) = self.broker.scopes.get(scope)
        {
            self.push_copy(value, now, routes.read().matching(topic).local());
        }
    }

    fn push_copy<'s>(
        &self,
        value: &Value,
        now: u64,
        subscribers: impl Iterator<Item = &'s Arc<Subscriber>>,
    ) {
        let message = value.to_message(now);
        let arrival = Arrival::remote(PublisherId::KEPT, slice::from_ref(&message));
        // No publisher could wait for room, so the overflow policy of a full mailbox decides.
        let dispatch = &mut Dispatch::default();
        let mailboxes = &self.broker.mailboxes;
        mailboxes.push(&arrival, subscribers, ignore, dispatch);
    }
}

/// Charges an account for a new value. Only its growth beyond the topic's present value needs room.
fn charge(
    account: &Arc<Account>,
    map: &LastValueMap,
    value: &Value,
    now: u64,
) -> Result<Vec<Charge>, KeepError> {
    let old = map
        .get(&value.scope, &value.topic)
        .filter(|old| !old.life.is_over(now));
    let limits = [
        (
            (Resource::KeptMessages, "further kept messages"),
            KEPT_MAX,
            1,
            usize::from(old.is_some()),
        ),
        (
            (Resource::KeptBytes, "the bytes of further kept messages"),
            KEPT_BYTES_MAX,
            value.bytes(),
            old.map_or(0, Value::bytes),
        ),
    ];
    let charges = limits.into_iter().enumerate().map(
        |(index, ((resource, things), max, amount, replaced))| {
            let growth = amount.saturating_sub(replaced);
            let capacity = |now| Capacity::of(max).with_used(map.fill(now)[index]);
            // Expired values do not count against the limit. Excluding them is slow, so do that
            // only if the limit seems to be reached.
            if growth > account.room(resource, capacity(None)) {
                account
                    .check(
                        resource.explained(things, "clear some, or let them expire sooner"),
                        growth,
                        capacity(Some(now)),
                    )
                    .map_err(|_| KeepError::Full)?;
            }
            Ok(account.charge_unchecked(resource, amount))
        },
    );
    charges.collect()
}

impl Stored<'_> {
    /// Releases the lock. If the subscribers have just received an outdated message, they first get
    /// the newer one again, so that the last message they see is the one that is kept.
    pub(crate) fn finish(self) {
        if let Some((scope, topic)) = &self.outdated {
            self.kept.push_last(&self.map, scope, topic);
        }
    }
}
