//! The owner of the view.
//!
//! Every change of the view is one atomic operation here. Joins and leaves change this node's part
//! on the caller's thread, so that the caller reads its own writes. The gossip task replaces the
//! part of the peers. Everybody else reads snapshots. Each operation holds the lock of the watch
//! channel for a few hundred changes at most.

use std::sync::Arc;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tidings_identity::{NodeId, NodeRun};
use tokio::sync::watch;

use crate::config::Config;
use crate::error::{DescribeError, JoinError, LeaveError, UpdateError};
use crate::members::Members;
use crate::members::change_log::ChangeLog;
use crate::members::entry::{MemberEntry, TopicKey};
use crate::members::member_list::both_sides;
use crate::members::own_members::OwnMembers;
use crate::members::quota::MembershipQuota;
use crate::names::client_listeners::ClientListeners;
use crate::names::topic_info::{Stamp, TopicInfo, TopicRecord};
use crate::view::node_view::NodeView;
use crate::view::topic_records::{
    ADOPTED_UNIX_MS_MAX, RECORDS_BYTES_MAX, RECORDS_MAX, TopicRecords, UNIX_MS_MAX,
};
use crate::view::{NodeSummary, Nodes, View, set_node};
use crate::{MemberId, Metadata, Pattern, Profile, Scope, Topic};

/// The newest view and its subscribers.
#[derive(Debug)]
pub(crate) struct ViewStore {
    newest: watch::Sender<Arc<View>>,
    /// The newest view without any members. Tasks that do not need members watch it, so that a
    /// subscription does not wake them all.
    outline: watch::Sender<Arc<View>>,
    /// Locked before `newest`.
    own_members: Mutex<OwnMembers>,
    /// The number of the last change of this node's memberships.
    last_change: watch::Sender<u64>,
}

impl ViewStore {
    /// Creates a view of this node without members.
    pub(crate) fn new(config: &Config, local_run: NodeRun) -> Self {
        let view = View::new(NodeView::new(local_run));
        Self {
            outline: watch::Sender::new(Arc::new(view.clone())),
            newest: watch::Sender::new(Arc::new(view)),
            own_members: Mutex::new(OwnMembers::new(config)),
            last_change: watch::Sender::default(),
        }
    }

    /// Reads the newest view. While a snapshot exists, each change has to copy what it touches.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&View) -> T) -> T {
        read(&self.newest.borrow())
    }

    pub(crate) fn snapshot(&self) -> Arc<View> {
        self.newest.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.newest.subscribe()
    }

    pub(crate) fn subscribe_to_outline(&self) -> watch::Receiver<Arc<View>> {
        self.outline.subscribe()
    }

    pub(crate) fn last_change(&self) -> u64 {
        *self.last_change.borrow()
    }

    pub(crate) fn subscribe_to_last_change(&self) -> watch::Receiver<u64> {
        self.last_change.subscribe()
    }

    /// Locks the log. No membership of this node changes meanwhile.
    pub(crate) fn change_log(&self) -> MappedMutexGuard<'_, ChangeLog> {
        MutexGuard::map(self.own_members.lock(), |own_members| &mut own_members.log)
    }

    /// Returns the bytes that the names of this node's agents count.
    pub(crate) fn name_bytes(&self) -> usize {
        self.own_members.lock().footprint.name_bytes()
    }

    pub(crate) fn fill(&self) -> (usize, usize) {
        self.own_members.lock().fill()
    }

    /// Whether the memberships of this node fit into a checkpoint that may take `share` bytes on a peer.
    pub(crate) fn fits_checkpoint(&self, share: usize) -> bool {
        self.own_members.lock().fits_checkpoint(share)
    }

    /// Changes anything but members. `change` returns whether anything has changed.
    fn change_outline(&self, change: impl FnOnce(&mut Arc<View>) -> bool) {
        self.outline.send_if_modified(|outline| {
            let bare = |node: &Arc<NodeView>| Arc::new(node.without_members());
            let mut remote = outline.remote.clone();
            let mut changed = None;
            self.newest.send_if_modified(|view| {
                let before = view.remote.clone();
                changed = change(view).then(|| (before, View::clone(view)));
                changed.is_some()
            });
            let Some((before, view)) = changed else {
                return false;
            };
            for (name, _, new) in before.diff(&view.remote).map(both_sides) {
                set_node(&mut remote, name, new.map(bare));
            }
            *outline = Arc::new(View {
                local: bare(&view.local),
                remote,
                held: Nodes::new(),
                ..view
            });
            true
        });
    }

    /// Changes the members of this node.
    fn change_local<T>(&self, change: impl FnOnce(&mut OwnMembers, &mut Members) -> T) -> T {
        let mut own_members = self.own_members.lock();
        let mut result = None;
        let has_changed = self.newest.send_if_modified(|view| {
            let local = Arc::make_mut(&mut Arc::make_mut(view).local);
            result = Some(change(&mut own_members, &mut local.members));
            let before = std::mem::replace(&mut local.last_change, own_members.log.last());
            before != local.last_change
        });
        if has_changed {
            self.last_change.send_replace(own_members.log.last());
        }
        result.expect("a watch channel calls its closure")
    }

    /// Makes a membership on this node. Refuses it if less room would be left than `held`, the
    /// bytes that its holder would then have.
    pub(crate) fn join(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        entry: MemberEntry,
        held: usize,
    ) -> Result<(), JoinError> {
        let topic = TopicKey::new(scope, pattern);
        self.change_local(|own_members, members| own_members.join(members, topic, entry, held))
    }

    /// Makes many memberships on this node, in steps. Each succeeds or fails alone, and successful ones
    /// count towards the share. The results are in the order of the memberships.
    pub(crate) fn join_all(
        &self,
        share: &mut MembershipQuota,
        scope: &Scope,
        memberships: &[(Pattern, MemberId)],
        profile: &Profile,
    ) -> Vec<Result<(), JoinError>> {
        let mut results = Vec::with_capacity(memberships.len());
        for some in memberships.chunks(CHANGES_AT_ONCE_MAX) {
            self.change_local(|own_members, members| {
                for (pattern, member) in some {
                    let held = share.bytes_with(scope, pattern, profile);
                    let entry = MemberEntry::new(*member, profile.clone());
                    let joined =
                        own_members.join(members, TopicKey::new(scope, pattern), entry, held);
                    if joined.is_ok() {
                        share.take(scope, pattern, profile);
                    }
                    results.push(joined);
                }
            });
        }
        results
    }

    /// Replaces the metadata of several memberships in one step. Returns the growth in bytes.
    pub(crate) fn update(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        ids: &[MemberId],
        metadata: &Metadata,
        held: usize,
    ) -> Result<isize, UpdateError> {
        let topic = TopicKey::new(scope, pattern);
        self.change_local(|own_members, members| {
            own_members.update(members, &topic, ids, metadata, held)
        })
    }

    pub(crate) fn leave(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
    ) -> Result<(), LeaveError> {
        let topic = TopicKey::new(scope, pattern);
        let is_gone =
            self.change_local(|own_members, members| own_members.leave(members, topic, member));
        is_gone.ok_or(LeaveError::NotAMember)
    }

    /// Ends the next of these memberships in one step, and skips those that have ended. Returns whether
    /// more may remain.
    pub(crate) fn leave_some(
        &self,
        memberships: &mut impl Iterator<Item = (Scope, Pattern, MemberId)>,
    ) -> bool {
        // Collected before the lock is taken, because the iterator runs the caller's code.
        let some: Vec<_> = memberships.take(CHANGES_AT_ONCE_MAX).collect();
        let is_full_step = some.len() == CHANGES_AT_ONCE_MAX;
        self.change_local(|own_members, members| {
            for (scope, pattern, member) in some {
                own_members.leave(members, TopicKey { scope, pattern }, member);
            }
        });
        is_full_step
    }

    /// Describes a topic. The record gets this time, or a later one if the
    /// current record is not older.
    pub(crate) fn describe(
        &self,
        scope: &Scope,
        topic: &Topic,
        info: TopicInfo,
        unix_ms: u64,
    ) -> Result<(), DescribeError> {
        info.check()?;
        let mut result = Ok(());
        self.change_outline(|view| {
            let known = view.topic_record(scope, topic);
            if known.map_or(info.is_empty(), |known| known.info == info) {
                return false;
            }
            let unix_ms = known.map_or(unix_ms, |known| unix_ms.max(known.stamp.unix_ms + 1));
            if unix_ms > UNIX_MS_MAX {
                result = Err(DescribeError::Time);
                return false;
            }
            let local = Arc::make_mut(&mut Arc::make_mut(view).local);
            let record = Arc::new(TopicRecord {
                scope: scope.clone(),
                topic: topic.clone(),
                stamp: Stamp {
                    unix_ms,
                    node: local.run.node.clone(),
                    incarnation: local.run.incarnation,
                },
                info,
            });
            let is_set = Arc::make_mut(&mut local.records).set(record);
            if !is_set {
                result = Err(DescribeError::Full {
                    max: RECORDS_MAX,
                    bytes_max: RECORDS_BYTES_MAX,
                });
            }
            is_set
        });
        result
    }

    /// Adopts newer descriptions from these peers for topics that this node describes. So they
    /// outlive the node that set them.
    pub(crate) fn adopt(&self, others: &[Arc<NodeView>]) {
        let records = || others.iter().flat_map(|other| other.records.iter());
        let is_newer = |record: &TopicRecord, described: &TopicRecords| {
            let known = described.get(&record.scope, &record.topic);
            let is_possible = record.stamp.unix_ms <= ADOPTED_UNIX_MS_MAX;
            is_possible && known.is_some_and(|known| known.stamp < record.stamp)
        };
        self.change_outline(|view| {
            if !records().any(|record| is_newer(record, &view.local.records)) {
                return false;
            }
            let local = Arc::make_mut(&mut Arc::make_mut(view).local);
            let described = Arc::make_mut(&mut local.records);
            for record in records() {
                if is_newer(record, described) {
                    described.set(Arc::clone(record));
                }
            }
            true
        });
    }

    pub(crate) fn remember(&self, records: Vec<Arc<TopicRecord>>) {
        let records = Arc::new(TopicRecords::of(records));
        self.change_outline(|view| {
            Arc::make_mut(view).remembered = records;
            true
        });
    }

    pub(crate) fn set_listeners(&self, listeners: ClientListeners) {
        self.change_outline(|view| {
            let is_new = *view.local.listeners != listeners;
            if is_new {
                Arc::make_mut(&mut Arc::make_mut(view).local).listeners = Arc::new(listeners);
            }
            is_new
        });
    }

    pub(crate) fn set_lacks(&self, features: &str) {
        self.change_outline(|view| {
            Arc::make_mut(&mut Arc::make_mut(view).local).lacks = features.into();
            true
        });
    }

    pub(crate) fn set_peers(
        &self,
        remote: Nodes,
        held: Nodes,
        gone: Arc<Vec<NodeSummary>>,
        has_caught_up: bool,
    ) {
        self.change_outline(|view| {
            let view = Arc::make_mut(view);
            view.remote = remote;
            view.held = held;
            view.gone = gone;
            view.has_caught_up = has_caught_up;
            true
        });
    }

    /// Replaces a live peer with a version that differs only in its members. Returns whether it is live.
    pub(crate) fn set_members_of(&self, peer: Arc<NodeView>) -> bool {
        self.newest.send_if_modified(|view| {
            let shown = Arc::make_mut(view).remote.get_mut(&peer.run.node);
            let shown = shown.filter(|shown| shown.run == peer.run);
            shown.map(|shown| *shown = peer).is_some()
        })
    }

    /// Adds lost messages between pairs of nodes.
    pub(crate) fn add_gaps(&self, gaps: impl IntoIterator<Item = ((NodeId, NodeId), Option<u64>)>) {
        self.change_outline(|view| {
            let all = Arc::make_mut(&mut Arc::make_mut(view).gaps);
            for (between, messages) in gaps {
                all.add(between, messages);
            }
            true
        });
    }
}

/// The changes in one step, which takes about a hundred microseconds.
const CHANGES_AT_ONCE_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::view::TopicSummary;

    fn run(name: &str) -> NodeRun {
        NodeRun::new(name.parse().unwrap(), 1.into(), ([10, 0, 0, 1], 1).into())
    }

    fn entry(n: u128) -> MemberEntry {
        MemberEntry::new(MemberId::from_bytes(n.to_be_bytes()), Profile::default())
    }

    #[test]
    fn snapshots_never_change_and_the_next_one_has_the_write() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let (scope, pattern) = (Scope::default(), Pattern::parse("a").unwrap());
        let before = views.snapshot();
        views.join(&scope, &pattern, entry(1), 0).unwrap();
        assert_eq!(views.snapshot().members(&scope, &pattern).len(), 1);
        assert!(before.members(&scope, &pattern).is_empty());
        let again = views.join(&scope, &pattern, entry(1), 0);
        assert_eq!(again, Err(JoinError::AlreadyMember));
        let mut newest = views.subscribe();
        newest.mark_unchanged();
        let other = entry(2).member;
        assert_eq!(
            views.leave(&scope, &pattern, other),
            Err(LeaveError::NotAMember)
        );
        assert!(
            !newest.has_changed().unwrap(),
            "nobody is woken for nothing"
        );
        views.leave(&scope, &pattern, entry(1).member).unwrap();
        assert!(newest.has_changed().unwrap());
    }

    #[test]
    fn topics_can_be_listed_of_one_scope_or_of_this_node() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let (first, second) = (Scope::default(), Scope::parse("other").unwrap());
        let topic = |text: &str| Pattern::parse(text).unwrap();
        let mut peer = NodeView::new(run("n1"));
        for (n, scope, pattern) in [(1, &first, "a"), (2, &first, "b"), (3, &second, "a")] {
            peer.join(scope, &topic(pattern), entry(n));
        }
        let remote = Nodes::unit(peer.run.node.clone(), Arc::new(peer));
        views.set_peers(remote, Nodes::new(), Arc::default(), true);
        for (n, scope, pattern) in [(4, &second, "z.>"), (5, &first, "b"), (6, &first, "b")] {
            views.join(scope, &topic(pattern), entry(n), 0).unwrap();
        }
        let view = views.snapshot();
        let names = |topics: Vec<TopicSummary>| {
            let name = |one: TopicSummary| (one.pattern.to_string(), one.members, one.local);
            topics.into_iter().map(name).collect::<Vec<_>>()
        };
        let (a, b) = (("a".to_owned(), 1, 0), ("b".to_owned(), 3, 2));
        let z = ("z.>".to_owned(), 1, 1);
        let all = |scope| names(view.topics_in(scope, None, usize::MAX));
        assert_eq!(all(&first), [a.clone(), b.clone()]);
        assert_eq!(all(&second), [a.clone(), z.clone()]);
        assert_eq!(all(&Scope::parse("e").unwrap()), []);
        assert_eq!(names(view.topics_in(&first, None, 1)), [a]);
        let after = names(view.topics_in(&first, Some(&topic("a")), 5));
        assert_eq!(after, std::slice::from_ref(&b));
        assert_eq!(names(view.local_topics()), [b, z]);
    }

    #[test]
    fn batch_of_joins_is_one_step_with_a_result_for_each() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let (scope, pattern) = (Scope::default(), Pattern::parse("a").unwrap());
        let mut share = MembershipQuota::default();
        let newest = views.subscribe();
        views.join(&scope, &pattern, entry(2), 0).unwrap();
        let before = views.snapshot();
        let joins = [1, 2, 3].map(|n| (pattern.clone(), entry(n).member));
        let profile = Profile::default();
        let joined = views.join_all(&mut share, &scope, &joins, &profile);
        let refused = Err(JoinError::AlreadyMember);
        assert_eq!(joined, [Ok(()), refused, Ok(())]);
        assert_eq!(before.members(&scope, &pattern).len(), 1);
        assert_eq!(newest.borrow().members(&scope, &pattern).len(), 3);
        assert_eq!(
            share.bytes(),
            2 * MembershipQuota::bytes_of(&scope, &pattern, &profile)
        );
    }

    fn info(text: &str) -> TopicInfo {
        TopicInfo {
            description: Some(text.into()),
            ..TopicInfo::default()
        }
    }

    /// Shows the views only this other node, or none, and its descriptions.
    fn meet(views: &ViewStore, other: Option<&ViewStore>) {
        let remote = other.map(|other| other.snapshot().local.clone());
        let remote: Vec<_> = remote.into_iter().collect();
        let named = remote
            .iter()
            .map(|node| (node.run.node.clone(), Arc::clone(node)));
        views.set_peers(named.collect(), Nodes::new(), Arc::default(), true);
        views.adopt(&remote);
    }

    #[test]
    fn newest_topic_description_wins_and_outlives_its_node() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let other = ViewStore::new(&Config::default(), run("n1"));
        let (scope, topic) = (Scope::default(), Topic::parse("a").unwrap());
        let description = |views: &ViewStore| {
            let record = views.snapshot().topic_info(&scope, &topic);
            record.map(|record| record.info.description.clone().unwrap())
        };
        views.describe(&scope, &topic, info("first"), 50).unwrap();
        meet(&other, Some(&views));
        assert_eq!(description(&other).as_deref(), Some("first"));
        let nothing = other.snapshot().local.records.numbered().len();
        assert_eq!(nothing, 0, "it is not its own word");

        // The later description wins, whatever the clock of its node says.
        other.describe(&scope, &topic, info("second"), 7).unwrap();
        meet(&views, Some(&other));
        assert_eq!(description(&views).as_deref(), Some("second"));
        meet(&views, None);
        assert_eq!(
            description(&views).as_deref(),
            Some("second"),
            "it has taken it over"
        );

        // The description is removed, and an older copy on a peer does not bring it back.
        views
            .describe(&scope, &topic, TopicInfo::default(), 0)
            .unwrap();
        meet(&views, Some(&other));
        assert_eq!(description(&views), None);
        assert!(views.snapshot().described_topics().is_empty());
        let before = views.snapshot();
        views
            .describe(&scope, &topic, TopicInfo::default(), 99)
            .unwrap();
        assert!(
            Arc::ptr_eq(&before, &views.snapshot()),
            "nothing has changed"
        );
    }

    #[test]
    fn a_description_that_nobody_can_replace_ends_with_its_node() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let other = ViewStore::new(&Config::default(), run("n1"));
        let (scope, topic) = (Scope::default(), Topic::parse("a").unwrap());
        let describe = |views: &ViewStore, text: &str, unix_ms| {
            views.describe(&scope, &topic, info(text), unix_ms)
        };
        describe(&views, "good", 50).unwrap();
        describe(&other, "bad", UNIX_MS_MAX).unwrap();
        meet(&views, Some(&other));
        let refused = describe(&views, "better", 60);
        assert_matches!(refused, Err(DescribeError::Time));
        meet(&views, None);
        let record = views.snapshot().topic_info(&scope, &topic).unwrap();
        assert_eq!(record.info, info("good"));
        describe(&views, "better", 60).unwrap();
    }

    #[test]
    fn topic_descriptions_are_limited() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let describe = |n: usize| {
            let topic = Topic::parse(&format!("t{n}")).unwrap();
            let info = TopicInfo {
                owner: Some("me".into()),
                ..TopicInfo::default()
            };
            views.describe(&Scope::default(), &topic, info, 1)
        };
        assert!((0..RECORDS_MAX).all(|n| describe(n).is_ok()));
        let refused = describe(RECORDS_MAX);
        assert_matches!(
            refused,
            Err(DescribeError::Full {
                max: RECORDS_MAX,
                ..
            })
        );
        let all = views.snapshot().described_topics();
        assert_eq!(all.len(), RECORDS_MAX);
        assert!(all.is_sorted_by_key(|topic| topic.pattern.to_string()));
    }

    #[test]
    fn changes_from_many_threads_at_once_are_all_kept() {
        let views = ViewStore::new(&Config::default(), run("n0"));
        let scope = Scope::default();
        let peer = NodeView::new(run("n1"));
        let remote = Nodes::unit(peer.run.node.clone(), Arc::new(peer));
        std::thread::scope(|threads| {
            let joins: Vec<_> = (0..3)
                .map(|thread| {
                    let (views, scope) = (&views, &scope);
                    threads.spawn(move || {
                        for n in 0..3_000 {
                            let pattern = format!("t.{}", n % 100).parse().unwrap();
                            views
                                .join(scope, &pattern, entry(thread * 10_000 + n), 0)
                                .unwrap();
                        }
                    })
                })
                .collect();
            while !joins.iter().all(|join| join.is_finished()) {
                views.set_peers(Nodes::new(), Nodes::new(), Arc::default(), true);
                views.set_peers(remote.clone(), Nodes::new(), Arc::default(), true);
            }
        });
        let view = views.snapshot();
        assert_eq!(view.count_memberships(), (9_000, 9_000));
        assert_eq!(view.nodes().len(), 2);
    }
}
