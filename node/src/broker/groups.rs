//! Delivery to queue groups, and the way of messages that their first member did not get.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::{QueueGroup, Scope};

use super::Broker;
use super::envelope::{self, Origin, Recipients};
use crate::mailbox::Subscriber;
use crate::mailbox::local_delivery::{Arrival, ignore};
use crate::mailbox::publisher_id::PublisherId;
use crate::message::Message;
use crate::routing::inbox_locations::InboxLocation;
use crate::routing::peer_handle::PeerHandle;
use crate::routing::queue_groups::GroupMatch;
use crate::routing::routes::Routes;
use crate::session::receipt::Dispatch;
use crate::session::registry::SessionId;

impl Broker {
    /// Delivers each message to one `wanted` member of a queue group on this node. Returns the
    /// messages for which there is none.
    pub(super) fn deliver_to_group(
        &self,
        group: &GroupMatch<'_>,
        arrival: &Arrival<'_>,
        wanted: impl Fn(&&Arc<Subscriber>) -> bool + Copy,
        dispatch: &mut Dispatch,
    ) -> Vec<Arc<Message>> {
        let left = self.deal(group, arrival, wanted, dispatch);
        let mut is_delivered = |message| {
            let (one, here) = (
                arrival.of(slice::from_ref(message)),
                group.local().filter(wanted),
            );
            self.mailboxes.deliver_to_one(&one, here.clone(), dispatch)
                || self.deliver_to_full(&one, here, dispatch)
        };
        let left = left.as_deref().unwrap_or(arrival.messages).iter();
        left.filter(|message| !is_delivered(message))
            .cloned()
            .collect()
    }

    /// Deals the messages out in turns, and gives each member its part at once. Does nothing unless
    /// all members can take all messages. Returns those of members that have ended meanwhile.
    fn deal(
        &self,
        group: &GroupMatch<'_>,
        arrival: &Arrival<'_>,
        wanted: impl Fn(&&Arc<Subscriber>) -> bool,
        dispatch: &mut Dispatch,
    ) -> Option<Vec<Arc<Message>>> {
        let (messages, members) = (arrival.messages, group.local_count(None));
        let bytes = messages.iter().map(|message| message.size_bytes()).sum();
        let takes_all = |own: &Arc<Subscriber>| {
            wanted(&own)
                && own.may_receive(arrival.topic())
                && own.mailbox.keeps_up(messages.len(), bytes)
        };
        if !(1..messages.len()).contains(&members) || !group.members().all(takes_all) {
            return None;
        }
        let mut parts = vec![Vec::new(); members];
        for message in messages {
            parts[group.next_place(members)].push(Arc::clone(message));
        }
        let mut left = Vec::new();
        for (member, part) in group
            .members()
            .zip(parts)
            .filter(|(_, part)| !part.is_empty())
        {
            // Another member would get this part after later messages.
            if !self
                .mailboxes
                .deliver_promised(&arrival.of(&part), member, dispatch)
            {
                left.extend(part);
            }
        }
        Some(left)
    }

    /// Delivers a message to the first of these members of a queue group that may have it, although
    /// none has room: the overflow policy of its mailbox decides. Returns false if there is none.
    pub(super) fn deliver_to_full<'s>(
        &self,
        arrival: &Arrival<'_>,
        mut members: impl Iterator<Item = &'s Arc<Subscriber>>,
        dispatch: &mut Dispatch,
    ) -> bool {
        let first = members.find(|own| own.may_have(arrival.topic()));
        self.mailboxes
            .deliver(arrival, first.into_iter(), ignore, dispatch);
        first.is_some()
    }

    /// Gives a message that a member of a queue group did not receive to another member. Counts it
    /// as lost if no member has room.
    pub(crate) fn hand_over(
        &self,
        routes: &Routes,
        from: SessionId,
        queue: &QueueGroup,
        message: &Arc<Message>,
    ) {
        let counted = match self.give_to_another(routes, from, queue, message) {
            true => &self.counters.handed_over,
            false => &self.counters.dropped_session_ended,
        };
        counted.fetch_add(1, Relaxed);
    }

    /// Gives a message to another member of a queue group. Returns false if
    /// no known member has room.
    pub(crate) fn give_to_another(
        &self,
        routes: &Routes,
        from: SessionId,
        queue: &QueueGroup,
        message: &Arc<Message>,
    ) -> bool {
        let matching = routes.matching(&message.topic);
        let groups = matching.groups();
        let Some(group) = groups.iter().find(|group| group.name == queue) else {
            return false;
        };
        let arrival = Arrival::remote(PublisherId::local(from), slice::from_ref(message));
        // No publisher waits for room after this delivery.
        let mut dispatch = Dispatch::default();
        let (mailboxes, here) = (&self.mailboxes, group.local());
        if mailboxes.deliver_to_one(&arrival, here, &mut dispatch) {
            return true;
        }
        let Some(remote) = group.peer(0, |_| true) else {
            return false;
        };
        let inbox_location = self.inbox_location(routes, message);
        let passed = Recipients::Passed {
            queue: queue.clone(),
            times: 1,
        };
        let (scope, from) = (&routes.scope, from.number());
        self.pass_on(remote, from, &passed, scope, &inbox_location, message)
    }

    /// Passes a message for a queue group on to a peer. Returns whether its lane had room.
    pub(super) fn pass_on(
        &self,
        remote: &PeerHandle,
        publisher: u64,
        recipients: &Recipients,
        scope: &Scope,
        inbox_location: &InboxLocation,
        message: &Message,
    ) -> bool {
        let origin = Origin::passing_on(publisher);
        let frame = envelope::encode(origin, None, recipients, scope, inbox_location, message);
        self.counters.traffic().sent_remote.add(1);
        remote.peer.send(origin.publisher, &frame).is_ok()
    }
}
