//! Chooses the member of a queue group that receives a message.
//!
//! All members in the cluster take turns. The publisher's node chooses a node, which has as many
//! turns as members. That node chooses among its own members.

use std::collections::HashMap;
use std::sync::Arc;

use tidings_identity::NodeId;
use tidings_membership::{Member, MemberId, QueueGroup};

use super::local_subscribers::LocalSubscribers;
use super::peer_handle::PeerHandle;
use super::route::GroupTargets;
use crate::core::mailbox::Subscriber;
use crate::core::registry::SessionId;

/// The members of a queue group whose subscriptions match a message.
pub(crate) struct GroupMatch<'a> {
    pub(crate) name: &'a QueueGroup,
    /// One part for each route that the message takes. The first one counts the turns.
    pub(super) parts: Vec<&'a GroupTargets>,
}

/// The peers that were chosen for queue groups, each once.
#[derive(Debug, Default)]
pub(crate) struct ChosenPeers(pub(crate) Vec<(Arc<PeerHandle>, Vec<QueueGroup>)>);

impl<'a> GroupMatch<'a> {
    pub(crate) fn new(name: &'a QueueGroup, part: &'a GroupTargets) -> Self {
        Self {
            name,
            parts: vec![part],
        }
    }

    /// The number of members on this node, except those of the `skipped` session.
    pub(crate) fn local_count(&self, skipped: Option<SessionId>) -> usize {
        let parts = self.parts.iter().map(|part| &part.members.local);
        match skipped {
            None => parts.map(LocalSubscribers::len).sum(),
            Some(skipped) => {
                let members = parts.flat_map(LocalSubscribers::iter);
                members.filter(|member| member.session != skipped).count()
            }
        }
    }

    /// Whether all members are on this node.
    pub(crate) fn is_local(&self) -> bool {
        self.parts.iter().all(|part| part.members.remote.is_empty())
    }

    /// The peer that has all members, if there is one.
    pub(crate) fn only_peer(&self) -> Option<&'a Arc<PeerHandle>> {
        let mut peers = self.parts.iter().flat_map(|part| &part.members.remote);
        let (first, _) = peers.next()?;
        let is_alone = peers.all(|(peer, _)| peer.node == first.node);
        (is_alone && self.local_count(None) == 0).then_some(first)
    }

    /// All members on this node, by their places.
    pub(crate) fn members(&self) -> impl Iterator<Item = &'a Arc<Subscriber>> {
        self.parts.iter().flat_map(|part| part.members.local.iter())
    }

    /// Returns the place of the member whose turn it is, among the `count` members on this node.
    pub(crate) fn next_place(&self, count: usize) -> usize {
        self.parts[0].local.next(count)
    }

    /// All members on this node, beginning with the one whose turn it is.
    pub(crate) fn local(&self) -> impl Iterator<Item = &'a Arc<Subscriber>> + Clone {
        let count = |part: &GroupTargets| part.members.local.len();
        let mut place = self.next_place(self.local_count(None));
        let mut first = 0;
        while first + 1 < self.parts.len() && place >= count(self.parts[first]) {
            place -= count(self.parts[first]);
            first += 1;
        }
        let begin = self.parts[first];
        let others = [&self.parts[first + 1..], &self.parts[..first]].concat();
        let others = others
            .into_iter()
            .flat_map(|part| part.members.local.iter());
        let rest = begin.members.local.iter_from(place).chain(others);
        rest.chain(begin.members.local.iter().take(place))
    }

    /// Returns the `wanted` peer whose turn it is. Returns none if it is the turn of this node,
    /// which takes part with `local_count` members. Peers without a link have turns only if there
    /// is nobody else, and held peers have none.
    pub(crate) fn peer(
        &self,
        local_count: usize,
        wanted: impl Fn(&PeerHandle) -> bool,
    ) -> Option<&'a Arc<PeerHandle>> {
        let peers = self.parts.iter().flat_map(|part| &part.members.remote);
        let peers = peers.filter(|(peer, _)| !peer.is_held() && wanted(peer));
        let linked = peers.clone().filter(|(peer, _)| peer.peer.is_linked());
        let mut taking_turns: Vec<_> = linked.collect();
        if taking_turns.is_empty() && local_count == 0 {
            taking_turns = peers.collect();
        }
        if taking_turns.is_empty() {
            return None;
        }
        let remote_count: usize = taking_turns.iter().map(|(_, members)| members).sum();
        let mut place = self.parts[0].nodes.next(remote_count + local_count);
        for (peer, members) in taking_turns {
            match place.checked_sub(*members) {
                Some(left) => place = left,
                None => return Some(peer),
            }
        }
        None
    }

    /// Returns the peers that have members, some of them perhaps twice.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &'a Arc<PeerHandle>> {
        let peers = self.parts.iter().flat_map(|part| &part.members.remote);
        peers.map(|(peer, _)| peer)
    }
}

impl ChosenPeers {
    pub(crate) fn add(&mut self, remote: &Arc<PeerHandle>, queue: &QueueGroup) {
        let mut chosen = self.0.iter_mut();
        match chosen.find(|(peer, _)| peer.node == remote.node) {
            Some((_, queues)) => queues.push(queue.clone()),
            None => self.0.push((Arc::clone(remote), vec![queue.clone()])),
        }
    }

    pub(crate) fn has(&self, remote: &PeerHandle) -> bool {
        self.0.iter().any(|(peer, _)| peer.node == remote.node)
    }

    /// Removes a peer and returns the groups that it was chosen for, if any.
    pub(crate) fn take(&mut self, remote: &PeerHandle) -> Option<Vec<QueueGroup>> {
        let at = self
            .0
            .iter()
            .position(|(peer, _)| peer.node == remote.node)?;
        Some(self.0.swap_remove(at).1)
    }
}

/// Chooses the member of each queue group whose turn it is, and keeps all members that are in no
/// group. Also returns the chosen members and their nodes. Members on nodes that are not `reachable`
/// have turns only if there is nobody else.
pub(crate) fn one_of_each(
    mut members: Vec<Member>,
    groups: &[GroupMatch<'_>],
    reachable: impl Fn(&NodeId) -> bool,
) -> (Vec<Member>, Vec<(NodeId, MemberId)>) {
    let turns = groups
        .iter()
        .map(|group| (group.name, &group.parts[0].nodes));
    let turns: HashMap<_, _> = turns.collect();
    let mut grouped: Vec<Member> = members.extract_if(.., |m| m.queue.is_some()).collect();
    // Reachable members come first in each group.
    grouped.sort_by_cached_key(|m| (m.queue.clone(), !reachable(&m.node)));
    let mut chosen = Vec::new();
    for group in grouped.chunk_by(|a, b| a.queue == b.queue) {
        let among = match group.iter().filter(|m| reachable(&m.node)).count() {
            0 => group.len(),
            reachable => reachable,
        };
        let turns = group[0].queue.as_ref().and_then(|name| turns.get(name));
        let member = &group[turns.map_or(0, |turns| turns.next(among))];
        chosen.push((member.node.clone(), member.member));
        members.push(member.clone());
    }
    (members, chosen)
}

#[cfg(test)]
mod tests {
    use tidings_transport::Budget;

    use super::*;
    use crate::core::mailbox::{Mailbox, MailboxConfig};

    fn part(count: u8) -> GroupTargets {
        let budget = Arc::new(Budget::new(usize::MAX));
        let mut part = GroupTargets::default();
        for number in 0..count {
            part.members.local.push(Arc::new(Subscriber {
                member: MemberId::from_bytes([number; 16]),
                tag: 0,
                session: SessionId::new(1),
                is_private: false,
                queue: None,
                mailbox: Arc::new(Mailbox::new(MailboxConfig::default(), &budget)),
                grant: None,
            }));
        }
        part
    }

    #[test]
    fn each_member_on_this_node_comes_first_equally_often() {
        let name = QueueGroup::parse("q").unwrap();
        let parts = [3, 0, 5, 2].map(part);
        let mut group = GroupMatch::new(&name, &parts[0]);
        group.parts.extend(&parts[1..]);
        let mut first = HashMap::<_, u32>::new();
        for _ in 0..10_000 {
            let all: Vec<_> = group.local().map(Arc::as_ptr).collect();
            *first.entry(all[0]).or_default() += 1;
            let distinct: std::collections::HashSet<_> = all.iter().collect();
            assert_eq!((all.len(), distinct.len()), (10, 10));
        }
        assert_eq!(first.len(), 10);
        let even = 950..1_050;
        assert!(
            first.values().all(|times| even.contains(times)),
            "{first:?}"
        );
        let nobody = part(0);
        assert_eq!(GroupMatch::new(&name, &nobody).local().count(), 0);
    }
}
