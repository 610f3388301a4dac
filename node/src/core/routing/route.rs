use std::sync::Arc;

use rpds::HashTrieMapSync;
use smallvec::SmallVec;
use tidings_identity::NodeId;
use tidings_membership::{MemberId, QueueGroup};

use super::peer_handle::PeerHandle;
use super::turns::Turns;
use crate::core::mailbox::Subscriber;
use crate::core::registry::SessionId;

/// The subscribers of one pattern, here and on peers. A route is immutable; a change replaces it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Route {
    /// The subscribers that receive every message.
    pub(crate) ungrouped: RouteTargets,
    /// The queue groups, each with the members of which one receives a message; none is
    /// empty. A new version shares all groups with the old one except the group that
    /// changed. `None` instead of an empty map saves its allocation.
    pub(crate) queues: Option<HashTrieMapSync<QueueGroup, Arc<GroupTargets>>>,
}

/// The members of a queue group in a route, and whose turn it is.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupTargets {
    pub(crate) members: RouteTargets,
    /// The turns of nodes, for messages that are published here.
    pub(crate) nodes: Turns,
    /// The turns of the members on this node, for all messages that one of them gets.
    pub(crate) local: Turns,
}

/// The subscribers and peers that get the messages of a route.
#[derive(Debug, Clone, Default)]
pub(crate) struct RouteTargets {
    pub(crate) local: LocalSubscribers,
    /// Each interested peer once, with the number of its members.
    pub(crate) remote: SmallVec<[(Arc<PeerHandle>, usize); 1]>,
}

/// The subscribers of a route on this node, in the order in which they subscribed.
///
/// They are in pieces, which a version of the route shares with the one before. A change copies one
/// piece and only references to the others, however many subscribers a topic has.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalSubscribers(SmallVec<[Piece; 1]>);

/// Never empty. The ids are stored beside the subscribers, so that a search need not look
/// at each subscriber.
type Piece = Arc<[(MemberId, Arc<Subscriber>)]>;

/// One change of a route.
#[derive(Debug, Clone)]
pub(crate) enum RouteChange {
    AddLocal(Arc<Subscriber>),
    /// Removes a subscription that is in this queue group, or in none.
    RemoveLocal(MemberId, Option<QueueGroup>),
    /// Removes all subscriptions of this session that are in this queue group, or in none.
    RemoveSession(SessionId, Option<QueueGroup>),
    /// Counts one more member of a peer, in this queue group or in none.
    AddRemote(Arc<PeerHandle>, Option<QueueGroup>),
    RemoveRemote(NodeId, Option<QueueGroup>),
}

impl Route {
    /// Returns the next version, or none if no subscriber is left.
    pub(crate) fn changed(old: Option<&Route>, change: &RouteChange) -> Option<Route> {
        let mut next = old.cloned().unwrap_or_default();
        match change {
            RouteChange::AddLocal(subscriber) => {
                let added = Arc::clone(subscriber);
                next.change(subscriber.queue.as_ref(), |to| to.local.push(added));
            }
            RouteChange::RemoveLocal(member, queue) => {
                next.change(queue.as_ref(), |from| from.local.remove(*member));
            }
            RouteChange::RemoveSession(session, queue) => {
                let stays = |subscriber: &Subscriber| subscriber.session != *session;
                next.change(queue.as_ref(), |from| from.local.retain(stays));
            }
            RouteChange::AddRemote(remote, queue) => {
                next.change(queue.as_ref(), |to| to.add_remote(remote));
            }
            RouteChange::RemoveRemote(node, queue) => {
                next.change(queue.as_ref(), |from| from.remove_remote(node));
            }
        }
        (!next.ungrouped.is_empty() || next.queues.is_some()).then_some(next)
    }

    /// Changes the members of a queue group, or the subscribers that are in none.
    fn change(&mut self, queue: Option<&QueueGroup>, change: impl FnOnce(&mut RouteTargets)) {
        let Some(queue) = queue else {
            return change(&mut self.ungrouped);
        };
        let queues = self.queues.get_or_insert_with(HashTrieMapSync::new_sync);
        let mut group = queues.get(queue).cloned().unwrap_or_default();
        change(&mut Arc::make_mut(&mut group).members);
        if group.members.is_empty() {
            queues.remove_mut(queue);
        } else {
            queues.insert_mut(queue.clone(), group);
        }
        if queues.is_empty() {
            self.queues = None;
        }
    }
}

impl RouteTargets {
    fn is_empty(&self) -> bool {
        self.local.0.is_empty() && self.remote.is_empty()
    }

    fn add_remote(&mut self, remote: &Arc<PeerHandle>) {
        let mut peers = self.remote.iter_mut();
        match peers.find(|(peer, _)| peer.node == remote.node) {
            Some((peer, members)) => {
                *members += 1;
                // A restarted peer may announce members while its earlier run is still in the routes.
                if peer.incarnation < remote.incarnation {
                    *peer = Arc::clone(remote);
                }
            }
            None => self.remote.push((Arc::clone(remote), 1)),
        }
    }

    fn remove_remote(&mut self, node: &NodeId) {
        self.remote.retain_mut(|(peer, members)| {
            *members -= usize::from(peer.node == *node);
            *members > 0
        });
    }
}

impl LocalSubscribers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|piece| piece.len()).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Subscriber>> + Clone {
        let all = self.0.iter().flat_map(|piece| &**piece);
        all.map(|(_, subscriber)| subscriber)
    }

    /// Returns the subscribers from this place on. Pieces before it are skipped as a whole.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = &Arc<Subscriber>> + Clone {
        let all = self.0.iter().flat_map(|piece| &**piece);
        all.skip(place).map(|(_, subscriber)| subscriber)
    }

    pub(crate) fn push(&mut self, subscriber: Arc<Subscriber>) {
        let entry = (subscriber.member, subscriber);
        match self.0.last_mut() {
            Some(last) if last.len() < PIECE_MAX => {
                *last = last.iter().cloned().chain([entry]).collect()
            }
            _ => self.0.push(Arc::new([entry])),
        }
    }

    /// Removes the subscription with this id, if it is there.
    fn remove(&mut self, member: MemberId) {
        let at = |piece: &Piece| piece.iter().position(|(id, _)| *id == member);
        let found = self.0.iter().enumerate();
        let Some((index, at)) = found.filter_map(|(index, p)| Some((index, at(p)?))).next() else {
            return;
        };
        let piece = &mut self.0[index];
        *piece = piece[..at]
            .iter()
            .chain(&piece[at + 1..])
            .cloned()
            .collect();
        if piece.is_empty() {
            self.0.remove(index);
        }
    }

    fn retain(&mut self, keep: impl Fn(&Subscriber) -> bool) {
        self.0.retain_mut(|piece| {
            if !piece.iter().all(|(_, subscriber)| keep(subscriber)) {
                let kept = piece.iter().filter(|(_, subscriber)| keep(subscriber));
                *piece = kept.cloned().collect();
            }
            !piece.is_empty()
        });
    }
}

/// The number of subscribers in one piece.
const PIECE_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::mailbox::{Mailbox, MailboxConfig};
    use proptest::prelude::*;
    use tidings_transport::Budget;

    fn subscriber(number: u16, session: u64) -> Arc<Subscriber> {
        let mut bytes = [0; 16];
        bytes[14..].copy_from_slice(&number.to_be_bytes());
        let budget = Arc::new(Budget::new(usize::MAX));
        Arc::new(Subscriber {
            member: MemberId::from_bytes(bytes),
            tag: 0,
            session: SessionId::new(session),
            is_private: false,
            queue: None,
            mailbox: Arc::new(Mailbox::new(MailboxConfig::default(), &budget)),
            grant: None,
        })
    }

    fn of(locals: &LocalSubscribers) -> Vec<MemberId> {
        locals.iter().map(|subscriber| subscriber.member).collect()
    }

    proptest! {
        #[test]
        fn subscribers_behave_like_a_list_with_immutable_versions(
            changes in proptest::collection::vec((0_u16..300, 0_u64..5, 0..10), 0..600),
        ) {
            let (mut locals, mut list) = (LocalSubscribers::default(), Vec::<Arc<Subscriber>>::new());
            let mut middle = None;
            for (at, (number, session, what)) in changes.iter().enumerate() {
                let one = subscriber(*number, *session);
                match what {
                    0 => {
                        locals.retain(|subscriber| subscriber.session != one.session);
                        list.retain(|subscriber| subscriber.session != one.session);
                    }
                    1..3 => {
                        locals.remove(one.member);
                        list.retain(|subscriber| subscriber.member != one.member);
                    }
                    _ if list.iter().all(|subscriber| subscriber.member != one.member) => {
                        locals.push(Arc::clone(&one));
                        list.push(one);
                    }
                    _ => {}
                }
                if at == 300 {
                    middle = Some((locals.clone(), of(&locals)));
                }
            }
            let expected: Vec<_> = list.iter().map(|subscriber| subscriber.member).collect();
            prop_assert_eq!(of(&locals), expected);
            prop_assert_eq!(locals.0.is_empty(), list.is_empty());
            if let Some((version, then)) = middle {
                prop_assert_eq!(of(&version), then);
            }
        }
    }

    #[test]
    fn a_change_copies_one_piece_and_shares_the_others() {
        let mut before = LocalSubscribers::default();
        for number in 0..10_000 {
            before.push(subscriber(number, 1));
        }
        let mut after = before.clone();
        after.remove(MemberId::from_bytes([0; 16]));
        after.push(subscriber(10_000, 1));
        let pieces = before.0.iter().zip(&after.0);
        let copied = pieces
            .filter(|(one, other)| !Arc::ptr_eq(one, other))
            .count();
        assert_eq!((before.0.len(), copied), (79, 2));
    }
}
