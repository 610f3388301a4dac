//! Computes the events between two views.
//!
//! Buckets that two views share are skipped, so the cost depends only on the changes. Nothing is
//! queued for watchers: a slow one gets the difference between views that are further apart.

use std::sync::Arc;

use tidings_identity::NodeId;

use crate::bucket::{Bucket, MemberEntry, TopicMembers, find};
use crate::event::Event;
use crate::view::View;
use crate::view::node_view::NodeView;
use crate::view::watch_filter::WatchFilter;

/// Returns the events that lead from one view to another.
///
/// - For each node: leaves, then updates, then joins, each sorted by member id.
/// - A member that is in both views was never away. It has an update or no event.
/// - When a node goes down or restarts, all its members leave before its [`Event::NodeDown`].
///   When a node comes up, its [`Event::NodeUp`] precedes the joins of its members.
/// - Gaps between nodes come last.
///
/// Membership events cover only what is watched.
pub(crate) fn difference(old: &View, new: &View, watched: &WatchFilter) -> Vec<Event> {
    let mut events = Vec::new();
    let (before, after) = (Some(&old.local), Some(&new.local));
    node_difference(before, after, false, watched, &mut events);
    if !Arc::ptr_eq(&old.remote, &new.remote) {
        peer_differences(old, new, watched, &mut events);
    }
    if !Arc::ptr_eq(&old.gaps, &new.gaps) {
        events.extend(new.gaps.since(&old.gaps));
    }
    events
}

fn peer_differences(old: &View, new: &View, watched: &WatchFilter, events: &mut Vec<Event>) {
    let (mut old_nodes, mut new_nodes) =
        (old.remote.iter().peekable(), new.remote.iter().peekable());
    while let Some(&(node, _)) = (old_nodes.peek().into_iter())
        .chain(new_nodes.peek())
        .min_by_key(|(node, _)| *node)
    {
        let [before, after] = [&mut old_nodes, &mut new_nodes].map(|nodes| {
            nodes
                .next_if(|(next, _)| *next == node)
                .map(|(_, view)| view)
        });
        let mut gone = new.gone.iter();
        let left = after.is_none() && gone.any(|gone| gone.left && gone.run.node == *node);
        node_difference(before, after, left, watched, events);
    }
}

fn node_difference(
    old: Option<&Arc<NodeView>>,
    new: Option<&Arc<NodeView>>,
    left: bool,
    watched: &WatchFilter,
    events: &mut Vec<Event>,
) {
    match (old, new) {
        (Some(old), Some(new)) if Arc::ptr_eq(old, new) => {}
        (Some(old), Some(new)) if old.run == new.run => {
            add_events(&old.run.node, compare(old, new, watched), events);
        }
        _ => {
            if let Some(old) = old {
                let run = old.run.clone();
                add_events(&run.node, [all(old, watched), vec![], vec![]], events);
                events.push(Event::NodeDown { run, left });
            }
            if let Some(new) = new {
                let run = new.run.clone();
                events.push(Event::NodeUp { run });
                add_events(&new.run.node, [vec![], vec![], all(new, watched)], events);
            }
        }
    }
}

/// One membership: its topic and its entry.
type Change<'a> = (&'a TopicMembers, &'a MemberEntry);

/// The leaves, updates and joins between two views of one node.
type Changes<'a> = [Vec<Change<'a>>; 3];

fn add_events(node: &NodeId, changes: Changes<'_>, events: &mut Vec<Event>) {
    let [left, updated, joined] = changes.map(|mut changes| {
        changes.sort_unstable_by_key(|(topic, entry)| (entry.member, topic.key()));
        // A member that moves to another bucket of its topic appears in both.
        changes.dedup_by_key(|(topic, entry)| (entry.member, topic.key()));
        changes.into_iter()
    });
    events.extend(left.map(|(topic, entry)| Event::Left {
        scope: topic.scope.clone(),
        pattern: topic.pattern.clone(),
        node: node.clone(),
        member: entry.member,
        queue: entry.profile.queue.clone(),
    }));
    events.extend(updated.map(|(topic, entry)| Event::Updated {
        scope: topic.scope.clone(),
        pattern: topic.pattern.clone(),
        node: node.clone(),
        member: entry.member,
        agent: entry.profile.agent.clone(),
        metadata: entry.profile.metadata.clone(),
        queue: entry.profile.queue.clone(),
    }));
    events.extend(joined.map(|(topic, entry)| join_event(node, topic, entry)));
}

pub(crate) fn join_event(node: &NodeId, topic: &TopicMembers, entry: &MemberEntry) -> Event {
    Event::Joined {
        scope: topic.scope.clone(),
        pattern: topic.pattern.clone(),
        node: node.clone(),
        member: entry.member,
        agent: entry.profile.agent.clone(),
        metadata: entry.profile.metadata.clone(),
        queue: entry.profile.queue.clone(),
    }
}

/// Returns all watched memberships of a node.
fn all<'a>(node: &'a NodeView, watched: &WatchFilter) -> Vec<Change<'a>> {
    let topics = node.distinct_topics();
    let watched = topics.filter(|topic| watched.has(&topic.scope, &topic.pattern));
    let members = watched.flat_map(|topic| {
        let members = node.members(&topic.scope, topic.pattern.as_str());
        members.into_iter().map(move |entry| (topic, entry))
    });
    members.collect()
}

/// Returns the changes of watched memberships. A change may be in it twice.
fn compare<'a>(old: &'a NodeView, new: &'a NodeView, watched: &WatchFilter) -> Changes<'a> {
    let (mut left, mut updated, mut joined) = (Vec::new(), Vec::new(), Vec::new());
    for (after, before) in new.buckets().changed_from(old.buckets()) {
        if !watched.may_be_in(before) && !watched.may_be_in(after) {
            continue;
        }
        for (one, other) in [(before, after), (after, before)] {
            for (topic, entry) in differing(one, other, watched) {
                // The member may be in other buckets as well, so compare it over all of them.
                let (scope, pattern) = (&topic.scope, topic.pattern.as_str());
                let was = old.member(scope, pattern, entry.member);
                let is = new.member(scope, pattern, entry.member);
                match (was, is) {
                    (Some(was), None) => left.push((topic, was)),
                    (None, Some(is)) => joined.push((topic, is)),
                    // No honest node changes a member's queue group. A Byzantine node might.
                    (Some(was), Some(is)) if was.profile.queue != is.profile.queue => {
                        left.push((topic, was));
                        joined.push((topic, is));
                    }
                    (Some(was), Some(is)) if was != is => updated.push((topic, is)),
                    _ => {}
                }
            }
        }
    }
    [left, updated, joined]
}

/// Returns the watched members of one bucket that are missing or
/// different in another version of it.
fn differing<'a>(
    one: &'a Bucket,
    other: &'a Bucket,
    watched: &WatchFilter,
) -> impl Iterator<Item = Change<'a>> {
    let topics = one.topics().iter();
    let topics = topics.filter(|topic| watched.has(&topic.scope, &topic.pattern));
    topics.flat_map(move |topic| {
        let others = other.members(&topic.scope, topic.pattern.as_str());
        let is_same = std::ptr::eq(topic.members.as_slice(), others);
        let members = topic.members.iter().filter(move |_| !is_same);
        let differing = members.filter(move |m| find(others, m.member) != Some(*m));
        differing.map(move |entry| (topic, entry))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use tidings_identity::{Incarnation, NodeRun};

    use super::*;
    use crate::view::joins::Joins;
    use crate::{MemberId, Metadata, Pattern, Profile, QueueGroup, Scope, Topic};

    const TOPICS: [&str; 4] = ["a", "b", "a.*", ">"];
    const ALL: usize = usize::MAX;

    fn name(n: u8) -> NodeId {
        NodeId::parse(&format!("n{n}")).unwrap()
    }

    fn node(n: u8, incarnation: Incarnation) -> NodeView {
        NodeView::new(
            NodeRun::new(name(n), incarnation, ([10, 0, 0, 1], 1).into()),
            4,
        )
    }

    /// Creates a member. Every other one is in a queue group.
    fn entry(member: MemberId, metadata: Metadata) -> MemberEntry {
        let is_in_one = member.to_bytes()[0].is_multiple_of(2);
        let profile = Profile {
            agent: None,
            queue: is_in_one.then(|| QueueGroup::parse("q").unwrap()),
            metadata,
        };
        MemberEntry { member, profile }
    }

    /// Applies one change to a view: a join, update or leave on a node, or the
    /// start, restart or loss of a node.
    fn change(view: &View, (n, what, topic, member): (u8, u8, usize, u8)) -> View {
        let mut view = view.clone();
        let (scope, pattern) = (Scope::default(), Pattern::parse(TOPICS[topic]).unwrap());
        let member = MemberId::from_bytes([member; 16]);
        let join_or_leave = |node: &mut Arc<NodeView>| {
            let node = Arc::make_mut(node);
            let metadata = metadata(what);
            if what < 3 {
                let entry = entry(member, metadata);
                let _ = node.join(&scope, &pattern, entry, ALL, 0);
            } else if what < 6 {
                let _ = node.update(&scope, &pattern, &[member], &metadata, ALL, 0);
            } else {
                node.leave(&scope, &pattern, member);
            }
        };
        if n == 0 {
            join_or_leave(&mut view.local);
            return view;
        }
        let remote = Arc::make_mut(&mut view.remote);
        match what {
            0 => {
                let incarnation = remote
                    .get(&name(n))
                    .map_or(1.into(), |node| node.run.incarnation.next());
                remote.insert(name(n), Arc::new(node(n, incarnation)));
            }
            9 => {
                remote.remove(&name(n));
            }
            _ => {
                if let Some(node) = remote.get_mut(&name(n)) {
                    announce(Arc::make_mut(node), what, &scope, &pattern, member);
                }
            }
        }
        view
    }

    /// Lets a remote node announce a change of a member in one of the topic's buckets. The member
    /// may be in several of them, which an honest node avoids.
    fn announce(node: &mut NodeView, what: u8, scope: &Scope, pattern: &Pattern, member: MemberId) {
        let hash = Bucket::hash(scope, pattern.as_str());
        let mut places = Bucket::places(hash, node.buckets().len());
        let place = places.nth(usize::from(what) % 3).unwrap();
        let mut bucket = Bucket::clone(node.buckets().get(place));
        let is_there = bucket.member(scope, pattern.as_str(), member).is_some();
        let metadata = metadata(what);
        if what < 5 && !is_there {
            let entry = entry(member, metadata);
            bucket.join(scope, pattern, entry);
        } else if what < 7 {
            bucket.update(scope, pattern, member, &metadata);
        } else {
            bucket.leave(scope, pattern, member);
        }
        node.replace(place, bucket);
    }

    fn views() -> impl Strategy<Value = (View, View)> {
        let change = (0..3_u8, 0..10_u8, 0..TOPICS.len(), 0..6_u8);
        let changes = || proptest::collection::vec(change.clone(), 0..60);
        (changes(), changes()).prop_map(|(first, second)| {
            let alone = View::new(node(0, 1.into()));
            let old = first
                .into_iter()
                .fold(alone, |view, c| self::change(&view, c));
            let new = second
                .into_iter()
                .fold(old.clone(), |view, c| self::change(&view, c));
            (old, new)
        })
    }

    /// Returns one of three values, one of them empty.
    fn metadata(what: u8) -> Metadata {
        match what % 3 {
            0 => Metadata::default(),
            n => Metadata::parse(&format!(r#"{{"n":{n}}}"#)).unwrap(),
        }
    }

    type Members = BTreeMap<(String, MemberId), Metadata>;
    type Contents = BTreeMap<NodeId, (Incarnation, Members)>;

    fn watched() -> impl Strategy<Value = WatchFilter> {
        let scope = prop_oneof![Just(Scope::default()), Just(Scope::parse("other").unwrap())];
        let topic = proptest::sample::select(&["a", "b", "a.b", "c", "a.*", "*", ">"][..]);
        prop_oneof![
            Just(WatchFilter::Nodes),
            scope.clone().prop_map(WatchFilter::Scope),
            (scope, topic).prop_map(|(scope, topic)| {
                WatchFilter::Topic(scope, Pattern::parse(topic).unwrap())
            }),
        ]
    }

    fn contents(view: &View) -> Contents {
        let all = std::iter::once(&view.local).chain(view.remote.values());
        all.map(|node| {
            let members = node.distinct_topics().flat_map(|topic| {
                let pattern = topic.pattern.to_string();
                let members = node.members(&topic.scope, &pattern).into_iter();
                members.map(move |m| ((pattern.clone(), m.member), m.profile.metadata.clone()))
            });
            (
                node.run.node.clone(),
                (node.run.incarnation, members.collect()),
            )
        })
        .collect()
    }

    /// Applies events and fails at the first that is impossible.
    fn apply(contents: &mut Contents, events: Vec<Event>) -> Result<(), String> {
        for event in events {
            let done = match event.clone() {
                Event::NodeUp { run } => contents
                    .insert(run.node, (run.incarnation, Members::new()))
                    .is_none(),
                Event::NodeDown { run, .. } => contents
                    .remove(&run.node)
                    .is_some_and(|(known, left)| known == run.incarnation && left.is_empty()),
                Event::Joined {
                    node,
                    pattern,
                    member,
                    metadata,
                    ..
                } => contents.get_mut(&node).is_some_and(|(_, m)| {
                    m.insert((pattern.to_string(), member), metadata).is_none()
                }),
                Event::Updated {
                    node,
                    pattern,
                    member,
                    metadata,
                    ..
                } => contents.get_mut(&node).is_some_and(|(_, m)| {
                    let before = m.get_mut(&(pattern.to_string(), member));
                    before
                        .is_some_and(|known| std::mem::replace(known, metadata.clone()) != metadata)
                }),
                Event::Left {
                    node,
                    pattern,
                    member,
                    ..
                } => contents
                    .get_mut(&node)
                    .is_some_and(|(_, m)| m.remove(&(pattern.to_string(), member)).is_some()),
                Event::Gap { .. } => false,
            };
            if !done {
                return Err(format!("{event:?}"));
            }
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn the_events_lead_exactly_from_one_view_to_the_other((old, new) in views()) {
            let mut reached = contents(&old);
            let events = difference(&old, &new, &WatchFilter::Everything);
            prop_assert_eq!(apply(&mut reached, events), Ok(()));
            prop_assert_eq!(reached, contents(&new));
            prop_assert_eq!(difference(&new, &new, &WatchFilter::Everything), []);
        }

        #[test]
        fn partial_watch_reports_the_same_events_as_a_full_one(
            (old, new) in views(),
            watched in watched(),
        ) {
            let mut expected = difference(&old, &new, &WatchFilter::Everything);
            expected.retain(|event| match event {
                Event::Joined { scope, pattern, .. }
                | Event::Updated { scope, pattern, .. }
                | Event::Left { scope, pattern, .. } => watched.has(scope, pattern),
                _ => true,
            });
            prop_assert_eq!(difference(&old, &new, &watched), expected);
        }

        #[test]
        fn snapshot_events_are_exactly_the_watched_members((_, view) in views()) {
            for text in ["a", "b", "a.b", "c"] {
                let (scope, topic) = (Scope::default(), Pattern::parse(text).unwrap());
                let mut members: Vec<_> = view.members(&scope, &topic).into_iter().map(|m| m.member).collect();
                let joins = Joins::new(&view, WatchFilter::Topic(scope, topic)).flatten();
                let mut joined: Vec<_> = joins.map(|event| match event {
                    Event::Joined { member, .. } => member,
                    other => panic!("{other:?}"),
                }).collect();
                members.sort();
                joined.sort();
                prop_assert_eq!(joined, members);
            }
            let all = Joins::new(&view, WatchFilter::Everything).flatten().count();
            let members = contents(&view).into_values().map(|(_, members)| members.len());
            prop_assert_eq!(all, members.sum::<usize>());
            prop_assert_eq!(Joins::new(&view, WatchFilter::Nodes).flatten().count(), 0);
        }

        #[test]
        fn update_is_never_reported_as_a_leave_and_a_join((old, new) in views()) {
            let mut left = BTreeSet::new();
            let mut runs = BTreeSet::new();
            for event in difference(&old, &new, &WatchFilter::Everything) {
                match event {
                    // Members of a new incarnation are different members, even with equal ids.
                    Event::NodeDown { run, .. } => { runs.insert(run.node); }
                    Event::Left { node, pattern, member, .. } => {
                        left.insert((node, pattern, member));
                    }
                    Event::Joined { node, pattern, member, .. } => {
                        let is_same = left.contains(&(node.clone(), pattern, member));
                        prop_assert!(!is_same || runs.contains(&node));
                    }
                    _ => {}
                }
            }
        }

        #[test]
        fn joins_are_reported_in_their_order((old, new) in views()) {
            let mut last: BTreeMap<NodeId, MemberId> = BTreeMap::new();
            for event in difference(&old, &new, &WatchFilter::Everything) {
                if let Event::Joined { node, member, .. } = event
                    && let Some(before) = last.insert(node, member)
                {
                    prop_assert!(before <= member);
                }
            }
        }

        #[test]
        fn topic_count_matches_the_topic_list((_, view) in views()) {
            prop_assert_eq!(view.topics_count(), view.topics().len());
        }

        #[test]
        fn topic_has_every_member_with_a_matching_pattern((_, view) in views()) {
            let scope = Scope::default();
            for text in ["a", "b", "a.b", "c"] {
                let topic = Topic::parse(text).unwrap();
                let found = view.members(&scope, &Pattern::from(&topic));
                let mut found: Vec<_> = found.into_iter().map(|m| (m.node, m.member)).collect();
                let mut expected: Vec<_> = contents(&view)
                    .into_iter()
                    .flat_map(|(node, (_, members))| {
                        let matching = members.into_keys().filter(|(pattern, _)| {
                            Pattern::parse(pattern).unwrap().matches(&topic)
                        });
                        matching.map(move |(_, member)| (node.clone(), member))
                    })
                    .collect();
                found.sort();
                expected.sort();
                prop_assert_eq!(found, expected, "each once, whatever is told");
            }
        }
    }

    #[test]
    fn changed_queue_group_is_reported_as_a_leave_and_a_join() {
        let (scope, pattern) = (Scope::default(), Pattern::parse("a").unwrap());
        let view = |queue: &str| {
            let mut node = node(1, 1.into());
            let profile = Profile {
                queue: QueueGroup::parse(queue).ok(),
                ..Profile::default()
            };
            let entry = MemberEntry::new(MemberId::from_bytes([1; 16]), profile);
            node.join(&scope, &pattern, entry, ALL, 0).unwrap();
            let mut view = View::new(self::node(0, 1.into()));
            Arc::make_mut(&mut view.remote).insert(name(1), Arc::new(node));
            view
        };
        let events = difference(&view("one"), &view("two"), &WatchFilter::Everything);
        let [
            Event::Left { queue: was, .. },
            Event::Joined { queue: is, .. },
        ] = &events[..]
        else {
            panic!("{events:?}");
        };
        assert_eq!(
            (was, is),
            (
                &QueueGroup::parse("one").ok(),
                &QueueGroup::parse("two").ok()
            )
        );
    }
}
