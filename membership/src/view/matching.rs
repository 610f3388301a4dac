//! Lists members across topics, each with the topic or pattern to which it has subscribed.

use tidings_identity::NodeId;

use super::node_view::NodeView;
use super::{Member, View, shown};
use crate::members::entry::MemberEntry;
use crate::{MemberId, Pattern, Scope};

impl View {
    /// Returns the members that could receive a message on a topic that this pattern matches,
    /// sorted by node and id. For `a.*` they include the members of `a.b`, `a.*` and `>`. For a
    /// topic, they are its [`members`](Self::members).
    pub fn members_matching(&self, scope: &Scope, pattern: &Pattern) -> Vec<(Pattern, Member)> {
        self.members_matching_after(scope, pattern, None, usize::MAX)
    }

    /// Returns up to `count_max` [`members_matching`](Self::members_matching), from the one after
    /// `after`. It searches only the nodes that the page needs.
    pub fn members_matching_after(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        after: Option<(&NodeId, MemberId)>,
        count_max: usize,
    ) -> Vec<(Pattern, Member)> {
        let mut nodes: Vec<_> = self.all().collect();
        nodes.retain(|node| after.is_none_or(|(first, _)| node.run.node >= *first));
        nodes.sort_unstable_by_key(|node| &node.run.node);
        let mut page = Vec::new();
        for node in nodes {
            let room = count_max - page.len();
            if room == 0 {
                break;
            }
            let found = overlapping(node, scope, pattern);
            let found = found.filter(|(_, entry)| Some((&node.run.node, entry.member)) > after);
            let mut found: Vec<_> = found.collect();
            if found.len() > room {
                found.select_nth_unstable_by_key(room, |(_, entry)| entry.member);
                found.truncate(room);
            }
            found.sort_unstable_by_key(|(_, entry)| entry.member);
            let found = found.into_iter();
            page.extend(found.map(|(topic, entry)| (topic.clone(), shown(node, entry))));
        }
        page
    }

    /// Returns the number of [`members_matching`](Self::members_matching).
    pub fn count_matching(&self, scope: &Scope, pattern: &Pattern) -> usize {
        let found = self.all().map(|node| overlapping(node, scope, pattern));
        found.flatten().count()
    }

    /// Returns all members on one node, in no particular order. A node that is not live has none.
    pub fn members_on(&self, node: &NodeId) -> impl Iterator<Item = (&Scope, &Pattern, Member)> {
        let node = self.all().find(|shown| shown.run.node == *node);
        node.into_iter().flat_map(|node| {
            let entries = node.members.entries_after(None);
            entries.map(move |(topic, entry)| (&topic.scope, &topic.pattern, shown(node, entry)))
        })
    }
}

/// Returns the members on one node whose subscriptions overlap the pattern, in no order.
fn overlapping<'a>(
    node: &'a NodeView,
    scope: &'a Scope,
    pattern: &'a Pattern,
) -> impl Iterator<Item = (&'a Pattern, &'a MemberEntry)> {
    let topics = node.members.overlapping(scope, pattern);
    topics.flat_map(|(topic, members)| members.iter().map(|entry| (&topic.pattern, entry)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::Profile;

    const PATTERN: &str = "([ab*][.]){0,2}[ab*>]";

    proptest! {
        #[test]
        fn pages_add_up_to_all_members_that_overlap_the_pattern(
            members in proptest::collection::vec((0_usize..3, "[st]", PATTERN), 0..40),
            wanted in PATTERN,
            room in 1_usize..6,
        ) {
            let (scope, wanted) = (Scope::parse("s").unwrap(), Pattern::parse(&wanted).unwrap());
            let mut nodes = ["n0", "n1", "n2"].map(NodeView::named);
            let mut expected = BTreeMap::new();
            for (number, (node, in_scope, topic)) in (0_u128..).zip(members) {
                let (in_scope, topic) = (in_scope.parse().unwrap(), topic.parse().unwrap());
                let member = MemberId::from_bytes(number.to_be_bytes());
                let entry = MemberEntry::new(member, Profile::default());
                nodes[node].join(&in_scope, &topic, entry);
                if in_scope == scope && topic.overlaps(&wanted) {
                    expected.insert((nodes[node].run.node.clone(), member), topic);
                }
            }
            let [first, local, last] = nodes;
            let mut view = View::new(local);
            let peers = [first, last].map(|peer| (peer.run.node.clone(), Arc::new(peer)));
            view.remote = peers.into_iter().collect();

            let mut found: Vec<((NodeId, MemberId), Pattern)> = Vec::new();
            loop {
                let after = found.last().map(|((node, member), _)| (node, *member));
                let page = view.members_matching_after(&scope, &wanted, after, room);
                prop_assert!(page.len() <= room);
                let is_last = page.len() < room;
                found.extend(page.into_iter().map(|(topic, m)| ((m.node, m.member), topic)));
                if is_last {
                    break;
                }
            }
            prop_assert_eq!(view.count_matching(&scope, &wanted), expected.len());
            prop_assert_eq!(found, expected.into_iter().collect::<Vec<_>>());
        }
    }
}
