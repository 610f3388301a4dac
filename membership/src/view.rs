//! Snapshots of the cluster, and the differences between them.
//!
//! One owner ([`store`]) replaces the current [`View`] at each change. Everybody else reads
//! immutable snapshots and computes differences on demand, so a reader never waits and nothing is
//! queued. A view shows what peers have sent; it never decides which peer is live or genuine.

pub(crate) mod difference;
pub(crate) mod gaps;
pub(crate) mod joins;
mod matching;
pub(crate) mod node_view;
pub(crate) mod store;
pub(crate) mod topic_fingerprint;
pub(crate) mod topic_records;
pub(crate) mod watch;
pub(crate) mod watch_filter;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use imbl::OrdMap;
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId, NodeRun};

use crate::event::Event;
use crate::members::entry::{MemberEntry, TopicKey};
use crate::members::member_list::MemberList;
use crate::names::client_listeners::ClientListeners;
use crate::names::topic_info::TopicRecord;
use crate::view::gaps::Gaps;
use crate::view::node_view::NodeView;
use crate::view::topic_fingerprint::{ShownVersion, TopicFingerprint};
use crate::view::topic_records::TopicRecords;
use crate::{AgentName, MemberId, Metadata, Pattern, QueueGroup, Scope, Topic};

/// A snapshot of the cluster as this node knows it.
///
/// It never changes, and reading it never waits. It shows all memberships of this node, and
/// those of live peers as far as they have arrived. The views of connected nodes
/// become equal once changes stop. A view never shows members of dead nodes or earlier
/// incarnations, nor topics without members.
#[derive(Debug, Clone)]
pub struct View {
    pub(crate) local: Arc<NodeView>,
    pub(crate) remote: Nodes,
    /// The peers that are down, but whose routes are kept. Only [`View::held_members`] reads them.
    pub(crate) held: Nodes,
    /// Known nodes that are not live, sorted by name.
    pub(crate) gone: Arc<Vec<NodeSummary>>,
    /// Whether a peer has told this node of the others. A peer may be live before that.
    pub(crate) has_caught_up: bool,
    /// The messages lost between this node and others.
    pub(crate) gaps: Arc<Gaps>,
    /// Descriptions that outlive the nodes on which they were set.
    pub(crate) remembered: Arc<TopicRecords>,
}

/// Nodes by name.
pub(crate) type Nodes = OrdMap<NodeId, Arc<NodeView>>;

/// A member: one subscription to a topic.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Member {
    /// The member's node.
    pub node: NodeId,
    /// The member's id.
    pub member: MemberId,
    /// The name that its agent gave itself, if any.
    pub agent: Option<AgentName>,
    /// The metadata that its agent set, or an empty object.
    pub metadata: Metadata,
    /// The member's queue group, if it is in one.
    ///
    /// One member of a group gets each message.
    pub queue: Option<QueueGroup>,
}

/// A topic or pattern and its number of members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSummary {
    /// The scope.
    pub scope: Scope,
    /// The topic or pattern.
    pub pattern: Pattern,
    /// The number of memberships of exactly this pattern, on all nodes.
    pub members: usize,
    /// The number of those on this node.
    pub local: usize,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSummary {
    /// Its newest known incarnation.
    pub run: NodeRun,
    /// Whether it is this node.
    pub is_self: bool,
    /// Whether it is considered up. Any other node has left, has been silent for too long, or has
    /// not sent enough heartbeats yet.
    pub live: bool,
    /// Whether it announced its departure.
    pub left: bool,
    /// The client listeners that it announces.
    pub listeners: Arc<ClientListeners>,
    pub(crate) lacks: Arc<str>,
}

impl NodeSummary {
    /// Whether it has announced that it lacks an optional feature, such as `jobs`.
    pub fn lacks(&self, feature: &str) -> bool {
        self.lacks.split(' ').any(|lacked| lacked == feature)
    }

    /// Whether one of these nodes has this name, and has announced its departure.
    pub(crate) fn has_left(nodes: &[Self], name: &NodeId) -> bool {
        Self::find(nodes, name).is_some_and(|node| node.left)
    }

    /// Searches nodes that are sorted by name.
    fn find<'a>(nodes: &'a [Self], name: &NodeId) -> Option<&'a Self> {
        let at = nodes.binary_search_by_key(&name, |node| &node.run.node);
        nodes.get(at.ok()?)
    }
}

impl Event {
    /// Returns the member that has joined or was updated, with its scope and its topic or pattern.
    pub fn into_member(self) -> Option<(Scope, Pattern, Member)> {
        let (Self::Joined {
            scope,
            pattern,
            node,
            member,
            agent,
            metadata,
            queue,
        }
        | Self::Updated {
            scope,
            pattern,
            node,
            member,
            agent,
            metadata,
            queue,
        }) = self
        else {
            return None;
        };
        let member = Member {
            node,
            member,
            agent,
            metadata,
            queue,
        };
        Some((scope, pattern, member))
    }
}

impl View {
    pub(crate) fn new(local: NodeView) -> Self {
        Self {
            local: Arc::new(local),
            remote: Nodes::new(),
            held: Nodes::new(),
            gone: Arc::default(),
            has_caught_up: false,
            gaps: Arc::default(),
            remembered: Arc::default(),
        }
    }

    /// Whether the view shows this incarnation of a peer at this version of its gossip state or a
    /// later one. False if the peer is not live.
    pub fn has(&self, node: &NodeId, incarnation: Incarnation, version: u64) -> bool {
        let shown = self.remote.get(node);
        shown.is_some_and(|shown| shown.run.incarnation == incarnation && shown.version >= version)
    }

    /// Returns the number of the last change of a node's memberships that the view shows. `None` if
    /// this incarnation is not live.
    pub fn last_change(&self, node: &NodeId, incarnation: Incarnation) -> Option<u64> {
        let local = Some(&self.local).filter(|local| local.run.node == *node);
        let shown = local.or_else(|| self.remote.get(node))?;
        (shown.run.incarnation == incarnation).then_some(shown.last_change)
    }

    /// Whether the view shows this member of exactly this topic or pattern on a peer.
    #[doc(hidden)]
    pub fn shows(&self, node: &NodeId, scope: &Scope, pattern: &Pattern, member: MemberId) -> bool {
        let shown = self.remote.get(node);
        let topic = TopicKey::new(scope, pattern);
        shown.is_some_and(|shown| shown.members.get(&topic, member).is_some())
    }

    /// Returns how much of a peer the view shows. `None` if the peer is not live, or if
    /// its state is not complete yet.
    pub fn known(&self, node: &NodeId) -> Option<ShownVersion> {
        let shown = self.remote.get(node)?;
        Some(ShownVersion {
            version: shown.version,
            since: shown.shown_since?,
        })
    }

    /// Returns the newest known incarnation of a peer and whether it is live, or
    /// `None` if the peer is unknown.
    pub fn run(&self, node: &NodeId) -> Option<(Incarnation, bool)> {
        if let Some(live) = self.remote.get(node) {
            return Some((live.run.incarnation, true));
        }
        let gone = NodeSummary::find(&self.gone, node)?;
        Some((gone.run.incarnation, false))
    }

    /// Returns a summary of a topic's [`members`](Self::members) for this node and each live peer,
    /// including those without members.
    pub fn sights(
        &self,
        scope: &Scope,
        pattern: &Pattern,
    ) -> impl Iterator<Item = TopicFingerprint> {
        self.all()
            .map(|node| TopicFingerprint::of(node, scope, pattern))
    }

    /// Returns the members of a topic: one entry for each membership that a broadcast reaches,
    /// through the topic itself or a matching pattern. For a pattern with wildcards, returns the
    /// members of exactly that pattern.
    ///
    /// The order is unspecified. An unknown topic or scope has no members.
    pub fn members(&self, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
        self.all()
            .flat_map(|node| members(node, scope, pattern))
            .collect()
    }

    /// Returns the members of a topic on peers that are down, and for which broadcasts are still
    /// buffered. They are not among its [`members`](Self::members).
    pub fn held_members(&self, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
        let held = self.held.values();
        held.flat_map(|node| members(node, scope, pattern))
            .collect()
    }

    /// Returns those [`members`](Self::members) that are on this node.
    pub fn local_members(&self, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
        members(&self.local, scope, pattern)
    }

    /// Returns one of the [`members`](Self::members) of a topic.
    pub fn member(&self, scope: &Scope, topic: &Topic, member: MemberId) -> Option<Member> {
        self.all().find_map(|node| {
            let entry = node.members.in_audience(scope, topic, member)?;
            Some(shown(node, entry))
        })
    }

    /// Returns all topics and patterns with members, sorted by scope and pattern.
    pub fn topics(&self) -> Vec<TopicSummary> {
        self.topics_after(None, usize::MAX)
    }

    /// Returns those [`topics`](Self::topics) that have members on this node.
    pub fn local_topics(&self) -> Vec<TopicSummary> {
        let local = self.local.members.topics();
        let local = local.map(|(topic, _)| self.topic(&topic.scope, &topic.pattern));
        let mut topics: Vec<_> = local.collect();
        topics.sort_unstable_by(|a, b| (&a.scope, &a.pattern).cmp(&(&b.scope, &b.pattern)));
        topics
    }

    /// Returns up to `count_max` [`topics`](Self::topics) of one scope, from the one after `after`.
    pub fn topics_in(
        &self,
        scope: &Scope,
        after: Option<&Pattern>,
        count_max: usize,
    ) -> Vec<TopicSummary> {
        let start = || TopicKey::start_of(scope);
        let after = after.map_or_else(start, |pattern| TopicKey::new(scope, pattern));
        self.page(Some(after), Some(scope), count_max)
    }

    /// Returns up to `count_max` [`topics`](Self::topics) of one scope that do not sort before a text.
    pub fn topics_from(&self, scope: &Scope, start: &str, count_max: usize) -> Vec<TopicSummary> {
        let start = Pattern::bound(start);
        let first = Some(self.topic(scope, &start)).filter(|first| first.members > 0);
        let later = self.topics_in(scope, Some(&start), count_max);
        first.into_iter().chain(later).take(count_max).collect()
    }

    /// Returns up to `count_max` [`topics`](Self::topics), from the one after `after`. The cost of
    /// a page hardly depends on the number of other topics.
    pub fn topics_after(
        &self,
        after: Option<(&Scope, &Pattern)>,
        count_max: usize,
    ) -> Vec<TopicSummary> {
        let after = after.map(|(scope, pattern)| TopicKey::new(scope, pattern));
        self.page(after, None, count_max)
    }

    /// Returns up to `count_max` topics with a greater key than `after`, all of
    /// them in `scope` if one is given.
    fn page(
        &self,
        after: Option<TopicKey>,
        scope: Option<&Scope>,
        count_max: usize,
    ) -> Vec<TopicSummary> {
        let lists = self.all().flat_map(|node| {
            let is_local = Arc::ptr_eq(node, &self.local);
            let lists = node.members.topics_after(after.as_ref());
            lists.map(|list| list.map(move |(topic, members)| (topic, members.len(), is_local)))
        });
        // Each list is sorted, and keys sort by scope first.
        let entries = lists.kmerge().chunk_by(|(topic, ..)| *topic);
        let in_scope = entries
            .into_iter()
            .take_while(|(topic, _)| scope.is_none_or(|scope| topic.scope == *scope));
        let summaries = in_scope.take(count_max).map(|(topic, of_nodes)| {
            let (members, local) = of_nodes.fold((0, 0), |(all, local), (_, count, is_local)| {
                (all + count, if is_local { count } else { local })
            });
            let TopicKey { scope, pattern } = topic.clone();
            TopicSummary {
                scope,
                pattern,
                members,
                local,
            }
        });
        summaries.collect()
    }

    /// Returns the number of members of a topic or pattern. It may be zero.
    pub fn topic(&self, scope: &Scope, pattern: &Pattern) -> TopicSummary {
        let topic = TopicKey::new(scope, pattern);
        let count = |node: &Arc<NodeView>| node.members.of(&topic).map_or(0, MemberList::len);
        TopicSummary {
            scope: scope.clone(),
            pattern: pattern.clone(),
            members: self.all().map(count).sum(),
            local: count(&self.local),
        }
    }

    /// Returns the number of topics and patterns with members.
    pub fn topics_count(&self) -> usize {
        let topics = self.all().flat_map(|node| node.members.topics());
        let names: HashSet<_> = topics.map(|(topic, _)| topic).collect();
        names.len()
    }

    /// Returns the newest description of a topic that any live node publishes, unless that one is
    /// empty. The topic need not have members.
    pub fn topic_info(&self, scope: &Scope, topic: &Topic) -> Option<Arc<TopicRecord>> {
        let newest = self.topic_record(scope, topic)?;
        (!newest.info.is_empty()).then(|| Arc::clone(newest))
    }

    /// Returns all described topics, sorted by scope and topic. They need not have members.
    pub fn described_topics(&self) -> Vec<TopicSummary> {
        self.described_after(None, None, usize::MAX)
    }

    /// Returns up to `count_max` [`described_topics`](Self::described_topics), from the one after
    /// `after`, all of them in `scope` if one is given.
    pub fn described_after(
        &self,
        scope: Option<&Scope>,
        after: Option<(&Scope, &Pattern)>,
        count_max: usize,
    ) -> Vec<TopicSummary> {
        let after = after.map(|(scope, pattern)| (scope.as_str(), pattern.as_str()));
        let newest = self.newest_records(|record| {
            let key = (record.scope.as_str(), record.topic.as_str());
            scope.is_none_or(|scope| *scope == record.scope)
                && after.is_none_or(|after| key > after)
        });
        let described = newest.filter(|record| !record.info.is_empty());
        let summary =
            |record: &Arc<TopicRecord>| self.topic(&record.scope, &Pattern::from(&record.topic));
        described.take(count_max).map(summary).collect()
    }

    /// Returns the newest record of every topic, in no order. This includes empty records,
    /// which removed a description.
    pub fn topic_records(&self) -> Vec<Arc<TopicRecord>> {
        self.newest_records(|_| true).cloned().collect()
    }

    /// Returns the newest record of each topic, among those that the filter selects, sorted by
    /// scope and topic. The filter must treat all records of a topic alike.
    fn newest_records(
        &self,
        is_selected: impl Fn(&TopicRecord) -> bool,
    ) -> impl Iterator<Item = &Arc<TopicRecord>> {
        let mut newest: BTreeMap<(&str, &str), &Arc<TopicRecord>> = BTreeMap::new();
        let records = self.all_records().flat_map(|records| records.iter());
        for record in records.filter(|record| is_selected(record)) {
            let key = (record.scope.as_str(), record.topic.as_str());
            let known = newest.entry(key).or_insert(record);
            if known.stamp < record.stamp {
                *known = record;
            }
        }
        newest.into_values()
    }

    /// Returns the records of all nodes that have any.
    pub(crate) fn records(&self) -> Vec<Arc<TopicRecords>> {
        let records = self.all_records();
        let nonempty = records.filter(|records| !records.numbered().is_empty());
        nonempty.cloned().collect()
    }

    fn all_records(&self) -> impl Iterator<Item = &Arc<TopicRecords>> {
        let of_nodes = self.all().map(|node| &node.records);
        of_nodes.chain([&self.remembered])
    }

    /// Returns the newest record of a topic.
    pub(crate) fn topic_record(&self, scope: &Scope, topic: &Topic) -> Option<&Arc<TopicRecord>> {
        let records = self
            .all_records()
            .filter_map(|records| records.get(scope, topic));
        records.max_by(|a, b| a.stamp.cmp(&b.stamp))
    }

    /// Returns this node and all known peers, sorted by name.
    /// [`NodeSummary::live`] tells which are up.
    pub fn nodes(&self) -> Vec<NodeSummary> {
        let live = self.all().map(|node| NodeSummary {
            run: node.run.clone(),
            is_self: Arc::ptr_eq(node, &self.local),
            live: true,
            left: false,
            listeners: Arc::clone(&node.listeners),
            lacks: Arc::clone(&node.lacks),
        });
        let mut nodes: Vec<_> = live.chain(self.gone.iter().cloned()).collect();
        nodes.sort_by(|a, b| a.run.node.cmp(&b.run.node));
        nodes
    }

    /// Returns whether a node other than this one is live.
    pub fn has_live_peer(&self) -> bool {
        !self.remote.is_empty()
    }

    /// Returns whether a live peer has named the other nodes, and each of them is live too or has left.
    pub fn shows_all_nodes(&self) -> bool {
        self.has_caught_up && self.has_live_peer() && self.gone.iter().all(|node| node.left)
    }

    /// Returns the number of memberships on this node and in the whole cluster.
    pub fn count_memberships(&self) -> (usize, usize) {
        let all = self.all().map(|node| node.members.len());
        (self.local.members.len(), all.sum())
    }

    /// Returns this node, then the live peers, sorted by name.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<NodeView>> {
        std::iter::once(&self.local).chain(self.remote.values())
    }
}

/// Adds, replaces or removes a node.
pub(crate) fn set_node(nodes: &mut Nodes, name: &NodeId, node: Option<Arc<NodeView>>) {
    match node {
        Some(node) => nodes.insert(name.clone(), node),
        None => nodes.remove(name),
    };
}

fn shown(node: &NodeView, entry: &MemberEntry) -> Member {
    Member {
        node: node.run.node.clone(),
        member: entry.member,
        agent: entry.profile.agent.clone(),
        metadata: entry.profile.metadata.clone(),
        queue: entry.profile.queue.clone(),
    }
}

fn members(node: &Arc<NodeView>, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
    let members = node.members.audience(scope, pattern).into_iter();
    members.map(|entry| shown(node, entry)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Profile;

    fn node(name: &str, topics: &[(u8, u8)]) -> Arc<NodeView> {
        let mut node = NodeView::named(name);
        for (number, (scope, topic)) in (0_u128..).zip(topics) {
            let scope = Scope::parse(&format!("s{scope}")).unwrap();
            let pattern = Pattern::parse(&format!("t.{topic}")).unwrap();
            let member = MemberId::from_bytes(number.to_be_bytes());
            let entry = MemberEntry::new(member, Profile::default());
            node.join(&scope, &pattern, entry);
        }
        Arc::new(node)
    }

    fn topics() -> impl Strategy<Value = Vec<(u8, u8)>> {
        proptest::collection::vec((0_u8..3, 0_u8..12), 0..30)
    }

    proptest! {
        #[test]
        fn member_lookup_agrees_with_the_members_of_its_topic(
            local in topics(), remote in topics(), number in 0_u128..40,
        ) {
            let mut view = View::new(NodeView::clone(&node("n0", &local)));
            let peer = node("n1", &remote);
            view.remote = Nodes::unit(peer.run.node.clone(), peer);
            let member = MemberId::from_bytes(number.to_be_bytes());
            for topic in 0..12 {
                let scope = Scope::parse("s1").unwrap();
                let topic = Topic::parse(&format!("t.{topic}")).unwrap();
                let members = view.members(&scope, &Pattern::from(&topic));
                let expected = members.into_iter().find(|shown| shown.member == member);
                prop_assert_eq!(view.member(&scope, &topic, member), expected);
            }
        }

        #[test]
        fn pages_add_up_to_the_whole_sorted_list(
            local in topics(), remote in topics(), room in 1_usize..8,
        ) {
            let mut view = View::new(NodeView::clone(&node("n0", &local)));
            let peer = node("n1", &remote);
            view.remote = Nodes::unit(peer.run.node.clone(), peer);

            let mut expected = BTreeMap::new();
            for (is_local, (scope, topic)) in
                local.iter().map(|one| (1, one)).chain(remote.iter().map(|one| (0, one)))
            {
                let name = (format!("s{scope}"), format!("t.{topic}"));
                let counts: &mut (usize, usize) = expected.entry(name).or_default();
                *counts = (counts.0 + 1, counts.1 + is_local);
            }
            let expected: Vec<_> = expected.into_iter().collect();

            let mut all: Vec<TopicSummary> = Vec::new();
            loop {
                let last = all.last().map(|last| (last.scope.clone(), last.pattern.clone()));
                let after = last.as_ref().map(|(scope, pattern)| (scope, pattern));
                let page = view.topics_after(after, room);
                prop_assert!(page.len() <= room);
                let is_last = page.len() < room;
                all.extend(page);
                if is_last {
                    break;
                }
            }
            prop_assert_eq!(&all, &view.topics());
            prop_assert_eq!(all.len(), view.topics_count());
            let seen = |one: TopicSummary| {
                let name = (one.scope.to_string(), one.pattern.to_string());
                (name, (one.members, one.local))
            };
            let seen: Vec<_> = all.into_iter().map(seen).collect();
            prop_assert_eq!(seen, expected);
        }
    }
}
