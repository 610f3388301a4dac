//! Ends a session: removes its memberships, and hands its undelivered messages to other members of
//! their queue groups.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use tidings_membership::{MemberId, Pattern, QueueGroup, Scope};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;

use super::{ENDED_AT_ONCE_MAX, Remains, Session, SessionState, Sessions, Subscription};
use crate::core::broker::mailboxes::SessionTask;
use crate::core::mailbox::delivery::{Delivery, RecvError};
use crate::core::mailbox::{Undelivered, can_be_handed_over};
use crate::core::message::Message;
use crate::core::routing::route::RouteChange;

impl Session {
    /// Ends all memberships like [`unsubscribe`](Self::unsubscribe) and accepts no new
    /// messages. The [`Inbox`](crate::Inbox) delivers what waits and then returns
    /// [`RecvError::Finished`]. The session may still publish.
    ///
    /// Other tasks run in between. If the call is cancelled, some memberships remain
    /// until it is called again or the session is dropped.
    pub async fn finish(&self) {
        loop {
            let members: Vec<MemberId> = {
                let subscriptions = self.state.subscriptions.lock();
                if subscriptions.made.is_empty() {
                    // Subscriptions are made under the same lock, so none is made that
                    // could receive nothing.
                    self.state.mailbox.close(RecvError::Finished);
                    return;
                }
                let members = subscriptions.made.keys();
                members.take(ENDED_AT_ONCE_MAX).copied().collect()
            };
            // Some may have ended meanwhile, if the session was cut off.
            self.unsubscribe_many(members);
            yield_now().await;
        }
    }

    /// Gives a message that was received for a queue group to another member of the
    /// group that has room. If there is none, the message is counted as lost
    /// ([`Stats::dropped_queue_empty`](crate::monitoring::Stats::dropped_queue_empty)).
    ///
    /// Returns false, and changes nothing, if the message did not come for a queue
    /// group or is to be [acknowledged](Delivery::acknowledger). A session that is
    /// still a member of the group may receive the message again.
    pub fn decline(&self, delivery: &Delivery) -> bool {
        let Delivery::Message {
            queue: Some(queue),
            message,
            ..
        } = delivery
        else {
            return false;
        };
        if !can_be_handed_over(message) {
            return false;
        }
        let SessionState { node, routes, .. } = &*self.state;
        let broker = &node.broker;
        let counted = match broker.give_to_another(routes, self.state.id, queue, message) {
            true => &broker.counters.handed_over,
            false => &broker.counters.dropped_queue_empty,
        };
        counted.fetch_add(1, Relaxed);
        true
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.state.end(RecvError::Ended);
    }
}

impl Sessions {
    /// Closes all mailboxes. Agents can still receive what waits in them.
    pub(crate) fn stop(&self) {
        for session in self.open.stop() {
            session.suspend();
            session.mailbox.close(RecvError::NodeStopped);
        }
    }

    /// Ends the sessions that the broker has cut off and those with many memberships, and hands
    /// over what waited in dropped inboxes. It runs in a task of its own, because the work grows
    /// with the memberships and messages, and no publisher or other agent should wait for it.
    pub(crate) async fn end(
        self: Arc<Self>,
        mut ended: UnboundedReceiver<(Arc<SessionState>, Remains)>,
        mut tasks: UnboundedReceiver<SessionTask>,
    ) {
        loop {
            tokio::select! {
                Some((session, remains)) = ended.recv() => session.withdraw_all(remains).await,
                Some(task) = tasks.recv() => {
                    let (SessionTask::CutOff(id) | SessionTask::InboxDropped(id)) = task;
                    // It may have ended by itself meanwhile.
                    let Some(session) = self.open.get(id) else {
                        continue;
                    };
                    if let SessionTask::InboxDropped(_) = task {
                        session.hand_over_all(session.mailbox.take_undelivered()).await;
                        continue;
                    }
                    session.suspend();
                    if let Some(remains) = session.close(RecvError::Ended) {
                        session.withdraw_all(remains).await;
                    }
                }
                else => return,
            }
        }
    }
}

impl SessionState {
    /// Whether the session has ended, or its node.
    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Relaxed) || self.node.has_stopped()
    }

    /// Ends the session for this reason, unless it has ended already.
    pub(super) fn end(self: &Arc<Self>, reason: RecvError) {
        let Some((memberships, undelivered)) = self.close(reason) else {
            return;
        };
        if memberships.len().max(undelivered.len()) > ENDED_AT_ONCE_MAX {
            let ended = (Arc::clone(self), (memberships, undelivered));
            // Fails only when the node has stopped, and all its sessions with it.
            let _ = self.node.ended.send(ended);
            return;
        }
        self.withdraw_routes(&Vec::from_iter(&memberships));
        self.hand_over(&undelivered);
        self.node.membership.leave_many(self.named(memberships));
        self.node
            .broker
            .record_change(self.node.membership.last_change());
        self.node.open.remove(self.id);
    }

    /// Closes the mailbox and refuses new subscriptions. Returns the memberships to end,
    /// and the messages to hand over after that; none if the session was closed before.
    fn close(&self, reason: RecvError) -> Option<Remains> {
        let mut subscriptions = self.subscriptions.lock();
        if self.ended.swap(true, SeqCst) {
            return None;
        }
        let memberships = std::mem::take(&mut subscriptions.made);
        subscriptions.charge.set(0);
        drop(subscriptions);
        if let Some(user) = self.access.user() {
            memberships
                .values()
                .for_each(|subscription| user.count_leave(&subscription.pattern));
        }
        self.end_claims();
        #[cfg(feature = "jobs")]
        if self.has_worked.load(SeqCst) {
            self.node.features.jobs.end_session(self.id.number());
        }
        let lost = self.mailbox.end(reason);
        let ended_members = &self.node.features.assured.ended_members;
        ended_members.add(memberships.keys().copied());
        let counters = &self.node.broker.counters;
        counters.dropped_session_ended.fetch_add(lost, Relaxed);
        Some((memberships, self.mailbox.take_undelivered()))
    }

    /// Ends any number of memberships, and lets other tasks run in between.
    async fn withdraw_all(&self, (memberships, undelivered): Remains) {
        for some in Vec::from_iter(&memberships).chunks(ENDED_AT_ONCE_MAX) {
            self.withdraw_routes(some);
            yield_now().await;
        }
        self.hand_over_all(undelivered).await;
        let memberships = self.named(memberships);
        self.node.membership.leave_all(memberships).await;
        self.node
            .broker
            .record_change(self.node.membership.last_change());
        self.node.open.remove(self.id);
    }

    /// Returns the scope, pattern and id of each membership.
    fn named(
        &self,
        memberships: HashMap<MemberId, Subscription>,
    ) -> impl Iterator<Item = (Scope, Pattern, MemberId)> {
        let memberships = memberships.into_iter();
        memberships
            .map(|(member, subscription)| (self.routes.scope.clone(), subscription.pattern, member))
    }

    fn withdraw_routes(&self, memberships: &[(&MemberId, &Subscription)]) {
        let changes = memberships.iter().map(|(member, subscription)| {
            let change = RouteChange::RemoveLocal(**member, subscription.queue.clone());
            (&subscription.pattern, change)
        });
        self.change_routes(changes.collect());
    }

    /// Hands over any number of messages, and lets other tasks run in between.
    async fn hand_over_all(&self, undelivered: Undelivered) {
        for batch in undelivered.chunks(ENDED_AT_ONCE_MAX) {
            self.hand_over(batch);
            yield_now().await;
        }
    }

    /// Hands over messages of a session whose mailbox is closed, so that none comes back to it.
    fn hand_over(&self, undelivered: &[(QueueGroup, Arc<Message>)]) {
        for (queue, message) in undelivered {
            self.node
                .broker
                .hand_over(&self.routes, self.id, queue, message);
        }
    }
}

impl Drop for SessionState {
    fn drop(&mut self) {
        if *self.shows_senders.get_mut() {
            self.node.features.sender_askers.fetch_sub(1, Relaxed);
        }
        self.node.broker.forget_publisher(self.id);
    }
}
