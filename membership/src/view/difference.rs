//! Computes the events between two views.
//!
//! The parts that two views share are skipped, so the cost depends only on the changes. Nothing is
//! queued for watchers: a slow one gets the difference between views that are further apart.

use std::sync::Arc;

use tidings_identity::NodeId;

use crate::MemberId;
use crate::event::Event;
use crate::members::entry::{Profile, TopicKey};
use crate::members::member_list::both_sides;
use crate::members::{Difference, Members};
use crate::view::node_view::NodeView;
use crate::view::watch_filter::WatchFilter;
use crate::view::{NodeSummary, Nodes, View};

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
    let compare = |node: &NodeView, old: &Members, new: &Members, events: &mut Vec<_>| {
        add_member_events(&node.run.node, old, new, watched, events);
    };
    compare(
        &new.local,
        &old.local.members,
        &new.local.members,
        &mut events,
    );
    for (before, after) in changed_nodes(&old.remote, &new.remote) {
        if let Some((before, after)) = before.zip(after).filter(|(a, b)| a.run == b.run) {
            compare(after, &before.members, &after.members, &mut events);
            continue;
        }
        if let Some(before) = before {
            compare(before, &before.members, &Members::default(), &mut events);
            let run = before.run.clone();
            let left = after.is_none() && NodeSummary::has_left(&new.gone, &run.node);
            events.push(Event::NodeDown { run, left });
        }
        if let Some(after) = after {
            let run = after.run.clone();
            events.push(Event::NodeUp { run });
            compare(after, &Members::default(), &after.members, &mut events);
        }
    }
    if !Arc::ptr_eq(&old.gaps, &new.gaps) {
        events.extend(new.gaps.since(&old.gaps));
    }
    events
}

/// Returns the old and the new version of each node that may have changed, in the order of their names.
pub(crate) fn changed_nodes<'a>(
    old: &'a Nodes,
    new: &'a Nodes,
) -> impl Iterator<Item = (Option<&'a Arc<NodeView>>, Option<&'a Arc<NodeView>>)> {
    old.diff(new)
        .map(both_sides)
        .map(|(_, old, new)| (old, new))
}

fn add_member_events(
    node: &NodeId,
    old: &Members,
    new: &Members,
    watched: &WatchFilter,
    events: &mut Vec<Event>,
) {
    let single_topic;
    let mut differences: Vec<_> = match watched {
        WatchFilter::Nodes => return,
        WatchFilter::Topic(scope, topic) if topic.is_literal() => {
            single_topic = TopicKey::new(scope, topic);
            old.audience_differences(new, &single_topic).collect()
        }
        _ => {
            let is_watched = |topic: &TopicKey| watched.has(&topic.scope, &topic.pattern);
            old.differences(new, is_watched).collect()
        }
    };
    let rank = |it: &Difference<'_>| usize::from(it.new.is_some()) + usize::from(it.old.is_none());
    differences.sort_unstable_by_key(|it| (rank(it), it.member, it.topic));
    events.reserve(differences.len());
    events.extend(
        differences
            .into_iter()
            .flat_map(|it| member_events(node, it)),
    );
}

/// Returns the event for one difference. A member whose queue group changes leaves and joins. No
/// honest node changes a group, but a Byzantine one might.
pub(crate) fn member_events(
    node: &NodeId,
    difference: Difference<'_>,
) -> impl Iterator<Item = Event> + use<> {
    let Difference {
        topic,
        member,
        old,
        new,
    } = difference;
    let stays = old
        .zip(new)
        .is_some_and(|(old, new)| old.queue == new.queue);
    let left = old.filter(|_| !stays).map(|old| Event::Left {
        scope: topic.scope.clone(),
        pattern: topic.pattern.clone(),
        node: node.clone(),
        member,
        queue: old.queue.clone(),
    });
    let present = new.map(|new| match stays {
        true => Event::Updated {
            scope: topic.scope.clone(),
            pattern: topic.pattern.clone(),
            node: node.clone(),
            member,
            agent: new.agent.clone(),
            metadata: new.metadata.clone(),
            queue: new.queue.clone(),
        },
        false => join_event(node, topic, member, new),
    });
    left.into_iter().chain(present)
}

pub(crate) fn join_event(
    node: &NodeId,
    topic: &TopicKey,
    member: MemberId,
    profile: &Profile,
) -> Event {
    Event::Joined {
        scope: topic.scope.clone(),
        pattern: topic.pattern.clone(),
        node: node.clone(),
        member,
        agent: profile.agent.clone(),
        metadata: profile.metadata.clone(),
        queue: profile.queue.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use tidings_identity::{Incarnation, NodeRun};

    use super::*;
    use crate::members::entry::{Change, MemberEntry};
    use crate::view::joins::Joins;
    use crate::{Metadata, Pattern, QueueGroup, Scope, Topic};

    const TOPICS: [&str; 4] = ["a", "b", "a.*", ">"];

    fn name(n: u8) -> NodeId {
        NodeId::parse(&format!("n{n}")).unwrap()
    }

    fn node(n: u8, incarnation: Incarnation) -> NodeView {
        NodeView::new(NodeRun::new(
            name(n),
            incarnation,
            ([10, 0, 0, 1], 1).into(),
        ))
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
            Arc::make_mut(node).members.apply(Change {
                topic: TopicKey::new(&scope, &pattern),
                member,
                profile: (what < 6).then(|| entry(member, metadata(what)).profile),
            });
        };
        if n == 0 {
            join_or_leave(&mut view.local);
            return view;
        }
        let remote = &mut view.remote;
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
                    join_or_leave(node);
                }
            }
        }
        view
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

    type Listed = BTreeMap<(String, MemberId), Metadata>;
    type Contents = BTreeMap<NodeId, (Incarnation, Listed)>;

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
            let members = node.members.entries_after(None).map(|(topic, m)| {
                (
                    (topic.pattern.to_string(), m.member),
                    m.profile.metadata.clone(),
                )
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
                    .insert(run.node, (run.incarnation, Listed::new()))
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
            node.join(&scope, &pattern, entry);
            let mut view = View::new(self::node(0, 1.into()));
            view.remote.insert(name(1), Arc::new(node));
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
