//! Delivery to queue groups, including messages that move on because their first member is gone.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_identity::NodeId;
use tidings_membership::{QueueGroup, Scope};

use super::envelope::{Origin, PASSED_ON, Recipients};
use super::mailboxes::{Arrival, ignore};
use super::publisher::Publisher;
use super::receipt::Dispatch;
use super::{Broker, Reach, envelope};
use crate::core::mailbox::Subscriber;
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::message::Message;
use crate::core::message::batch::Batch;
use crate::core::registry::SessionId;
use crate::core::routing::inbox_locations::InboxLocation;
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::queue_groups::{ChosenPeers, GroupMatch};
use crate::core::routing::routes::{Matching, Routes};

impl Broker {
    /// Delivers a batch to the queue groups whose turn is on this node. Returns the peers that get
    /// it for the other groups.
    pub(super) fn serve_groups(
        &self,
        matching: &Matching<'_>,
        publisher: Publisher,
        reach: Reach,
        batch: &Batch<'_>,
        dispatch: &mut Dispatch,
    ) -> ChosenPeers {
        let mailboxes = &self.mailboxes;
        let arrival = || Arrival::local(publisher, batch.messages());
        let wanted = |member: &&Arc<Subscriber>| !publisher.skips(member.session);
        let is_everywhere = reach != Reach::ThisNode;
        let has_room = |remote: &PeerHandle| is_everywhere && !publisher.drops_for_peer(remote);
        let mut chosen = ChosenPeers::default();
        for group in matching.groups() {
            let here = || group.local().filter(wanted);
            let skipped = publisher.skips_itself.then_some(publisher.session);
            let peer = group.peer(group.local_count(skipped), has_room);
            if batch.len() > 1 && group.is_local() {
                self.serve_group(&group, &arrival(), wanted, dispatch);
                continue;
            }
            if peer.is_none() && mailboxes.push_to_one(&arrival(), here(), dispatch) {
                continue;
            }
            match peer.or_else(|| group.peer(0, |_| is_everywhere)) {
                Some(remote) => chosen.add(remote, group.name),
                None => {
                    self.push_to_full(&arrival(), here(), dispatch);
                }
            }
        }
        chosen
    }

    /// Delivers each message to one `wanted` member of a queue group on this node. Returns the
    /// messages for which there is none.
    pub(super) fn serve_group(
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
            self.mailboxes.push_to_one(&one, here.clone(), dispatch)
                || self.push_to_full(&one, here, dispatch)
        };
        let left = left.as_deref().unwrap_or(arrival.messages).iter();
        left.filter(|message| !is_delivered(message))
            .cloned()
            .collect()
    }

    /// Deals the messages out in turns, and gives each member its part at once. Does nothing unless
    /// all members can take all messages. Returns the messages of members that have ended
    /// meanwhile.
    fn deal(
        &self,
        group: &GroupMatch<'_>,
        arrival: &Arrival<'_>,
        wanted: impl Fn(&&Arc<Subscriber>) -> bool,
        dispatch: &mut Dispatch,
    ) -> Option<Vec<Arc<Message>>> {
        let (messages, members) = (arrival.messages, group.local_count(None));
        let bytes = messages.iter().map(|message| message.size_bytes()).sum();
        let takes_all = |member: &Arc<Subscriber>| {
            wanted(&member)
                && member.may_receive(arrival.topic())
                && member.mailbox.keeps_up(messages.len(), bytes)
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
            // Push even if the mailbox has filled up since. Another member would receive this part
            // out of order.
            if !self
                .mailboxes
                .push_promised(&arrival.of(&part), member, dispatch)
            {
                left.extend(part);
            }
        }
        Some(left)
    }

    /// Delivers a message to the first of these members of a queue group that may have it, although
    /// none has room: the overflow policy of its mailbox decides. Returns false if there is none.
    fn push_to_full<'s>(
        &self,
        arrival: &Arrival<'_>,
        mut members: impl Iterator<Item = &'s Arc<Subscriber>>,
        dispatch: &mut Dispatch,
    ) -> bool {
        let first = members.find(|member| member.may_have(arrival.topic()));
        self.mailboxes
            .push(arrival, first.into_iter(), ignore, dispatch);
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
        let reader = routes.read();
        let matching = reader.matching(&message.topic);
        let groups = matching.groups();
        let Some(group) = groups.iter().find(|group| group.name == queue) else {
            return false;
        };
        let arrival = Arrival::remote(PublisherId::local(from), slice::from_ref(message));
        // No publisher waits for room after this delivery.
        let mut dispatch = Dispatch::default();
        let (mailboxes, here) = (&self.mailboxes, group.local());
        if mailboxes.push_to_one(&arrival, here, &mut dispatch) {
            return true;
        }
        let Some(remote) = self.next_peer(group, message, &self.node) else {
            return false;
        };
        let inbox_location = self.inbox_location(routes, message);
        let passed = Recipients::Passed {
            queue: queue.clone(),
            times: 1,
        };
        let (scope, from) = (&routes.scope, from.number());
        self.pass_on(&remote, from, &passed, scope, &inbox_location, message)
    }

    /// Chooses the peer for a message that came `from` a node, and that no member here takes.
    ///
    /// If the publisher may have subscriptions, the message goes back to its node to be passed on, because
    /// only that node can send them ahead. Otherwise it returns to `from` only if no other node has a member.
    pub(super) fn next_peer(
        &self,
        group: &GroupMatch<'_>,
        message: &Message,
        from: &NodeId,
    ) -> Option<Arc<PeerHandle>> {
        let origin = message.returns_to().and_then(|node| self.remote(node));
        let origin = origin.filter(|origin| origin.peer.is_linked() && !group.is_local());
        let other = || group.peer(0, |remote| remote.node != *from);
        origin.or_else(|| other().or_else(|| group.peer(0, |_| true)).cloned())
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
        let header =
            envelope::encode_header(origin, None, recipients, scope, inbox_location, message);
        self.counters.traffic().sent_remote.add(1);
        self.order_after_all_changes(&remote.peer, PASSED_ON);
        remote
            .peer
            .send(PASSED_ON, &header, &message.payload)
            .is_ok()
    }
}
