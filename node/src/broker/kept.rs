//! Stores kept messages and delivers them, each step under the lock of their map.
//!
//! A message to keep travels like any other, and to all peers. Its kept copy goes to a subscriber
//! that is new, that has missed it, or that has just got an older one.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::{Pattern, Scope, Topic};
use tracing::warn;

use super::outgoing::{Outgoing, Publisher};
use super::{Broker, Reach};
use crate::batch::Batch;
use crate::last_values::keep::{Keep, KeepError};
use crate::last_values::map::{LastValueMap, Merged};
use crate::last_values::value::Value;
use crate::mailbox::Subscriber;
use crate::mailbox::local_delivery::{Arrival, ignore};
use crate::mailbox::publisher_id::PublisherId;
use crate::message::Message;
use crate::routing::queue_groups::ChosenPeers;
use crate::routing::routes::{Matching, Routes};
use crate::session::receipt::{Dispatch, Receipt};

impl Broker {
    /// Keeps a message of this node, and broadcasts it.
    pub(crate) fn broadcast_kept(
        &self,
        routes: &Routes,
        publisher: Publisher,
        mut message: Message,
        keep: Keep,
    ) -> Result<Dispatch, KeepError> {
        let (mut map, now) = (self.last_values.kept.write(), self.last_values.now_us());
        let life = keep.life(map.get(&routes.scope, &message.topic), now);
        match map.insert(Value::of(&routes.scope, &message, &self.node, life), now) {
            Merged::Full => return Err(KeepError::Full),
            Merged::Invalid => return Err(KeepError::TooLarge(message.size_bytes())),
            Merged::Untimely => return Err(KeepError::Clock),
            _ => message.set_life(life),
        }
        let matching = match keep {
            Keep::Clear => Matching::default(),
            Keep::For(_) => routes.matching(&message.topic),
        };
        let message = Arc::new(message);
        let batch = Batch::single(&message);
        Ok(self.broadcast((routes, &matching), publisher, Reach::Everywhere, &batch))
    }

    /// Sends a message to keep to the peers that do not get it for subscribers. The receipt leaves
    /// them out, because it tells whether anybody listens.
    pub(super) fn send_to_keepers(
        &self,
        matching: &Matching,
        chosen: &ChosenPeers,
        outgoing: &mut Outgoing<'_>,
        dispatch: &mut Dispatch,
    ) {
        let mut subscribed: Vec<_> = matching.peers().map(|remote| &remote.node).collect();
        subscribed.sort_unstable();
        let Receipt { nodes, held, .. } = dispatch.receipt;
        for remote in self.remotes.pin().values() {
            if subscribed.binary_search(&&remote.node).is_err() && !chosen.has(remote) {
                outgoing.send(remote, dispatch);
            }
        }
        dispatch.receipt.nodes = nodes;
        dispatch.receipt.held = held;
    }

    /// Stores a kept message that this node has missed, and delivers it.
    pub(crate) fn repair_kept(&self, value: Value) {
        let (scope, topic) = (value.scope.clone(), value.topic.clone());
        let mut map = self.last_values.kept.write();
        if self.merge_kept(&mut map, value) == Merged::New {
            self.deliver_last(&map, &scope, &topic);
        }
    }

    /// Delivers the kept message of a topic to its subscribers on this node.
    pub(super) fn deliver_last(&self, map: &LastValueMap, scope: &Scope, topic: &Topic) {
        let now = self.last_values.now_us();
        if let Some(value) = map.get(scope, topic).filter(|own| !own.life.is_over(now))
            && let Some(matching) = self.scopes.matching(scope, topic)
        {
            self.deliver_copy(value, now, matching.local());
        }
    }

    /// Delivers the kept messages that match to a subscriber that is not in the routes yet.
    pub(crate) fn replay(
        &self,
        map: &LastValueMap,
        (scope, pattern): (&Scope, &Pattern),
        subscriber: &Arc<Subscriber>,
    ) {
        if map.is_empty() || subscriber.queue.is_some() || subscriber.is_private {
            return;
        }
        let now = self.last_values.now_us();
        let values = map.matching(scope, pattern, now);
        for value in values.take_while(|_| subscriber.mailbox.closed().is_none()) {
            self.deliver_copy(value, now, [subscriber].into_iter());
        }
    }

    /// Stores the kept message of another node.
    pub(super) fn merge_kept(&self, map: &mut LastValueMap, value: Value) -> Merged {
        let node = value.node.clone();
        let merged = map.merge(value, self.last_values.now_us());
        if matches!(merged, Merged::Full | Merged::Untimely) {
            self.counters.kept_refused.fetch_add(1, Relaxed);
        }
        if merged == Merged::Untimely {
            warn!(%node, "cannot keep a message of another node: check the clocks of both machines");
        }
        merged
    }

    /// Removes the kept messages and tombstones that are no longer needed.
    pub(crate) fn tidy_kept(&self) {
        let (mut map, now) = (self.last_values.kept.write(), self.last_values.now_us());
        map.forget(now);
        let messages = map.remove_future(now) as u64;
        if messages > 0 {
            self.counters.kept_refused.fetch_add(messages, Relaxed);
            warn!(
                messages,
                "dropped kept messages, because the clock has stepped back by over a day"
            );
        }
    }

    fn deliver_copy<'s>(
        &self,
        value: &Value,
        now: u64,
        subscribers: impl Iterator<Item = &'s Arc<Subscriber>>,
    ) {
        let message = value.to_message(now);
        let arrival = Arrival::remote(PublisherId::KEPT, slice::from_ref(&message));
        // Nobody could wait for room, so the policy of a full mailbox decides.
        let dispatch = &mut Dispatch::default();
        self.mailboxes
            .deliver(&arrival, subscribers, ignore, dispatch);
    }
}
