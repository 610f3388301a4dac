//! Finds streams by their names. One task watches the labels for all readers, so that a change of memberships
//! does not wake each of them. It does nothing until names are used.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use tidings_identity::NodeRun;
use tidings_membership::{Event, Membership, Topic, View, WatchFilter};
use tokio::sync::{Notify, SetOnce};
use tokio::task::consume_budget;
use tokio::time::{sleep, timeout};

use super::label::{LABEL_PREFIX, labelled_streams};
use super::local_streams::{EXPIRY_PACE, LocalStreams};
use super::stream_id::{StreamId, is_valid_name};
use crate::core::broker::Broker;
use crate::features::claims::service::Claims;
use crate::features::claims::ticket::{Name, Ticket};

/// The stream that has a name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundStream {
    /// Its id, with which to follow or stop it.
    pub id: StreamId,
    /// Whether it has ended. A search that may wait can miss an end within the last milliseconds.
    pub has_ended: bool,
}

#[derive(Debug)]
pub(crate) struct Directory {
    membership: Membership,
    broker: Arc<Broker>,
    is_used: SetOnce<()>,
    /// For each peer that is down and held, the last view with its labels.
    last_views: Mutex<BTreeMap<NodeRun, Arc<View>>>,
    /// Readers wait by the hashes of their names, so one that gives up leaves nothing behind.
    changed: Box<[Notify; 256]>,
}

impl Directory {
    pub(crate) fn new(membership: Membership, broker: Arc<Broker>) -> Self {
        Self {
            membership,
            broker,
            is_used: SetOnce::new(),
            last_views: Mutex::default(),
            changed: Box::new(std::array::from_fn(|_| Notify::new())),
        }
    }

    pub(super) fn activate(&self) {
        let _ = self.is_used.set(());
    }

    /// Waits until a stream other than `after` has this valid name.
    pub(crate) async fn find(
        &self,
        name: &Name,
        after: Option<&StreamId>,
        wait: Duration,
    ) -> Option<FoundStream> {
        self.activate();
        let search = async {
            loop {
                let changed = self.changes_of(name).notified();
                match self.newest(name).filter(|found| Some(&found.id) != after) {
                    None if !wait.is_zero() => changed.await,
                    found => return found,
                }
            }
        };
        timeout(wait, search).await.ok().flatten()
    }

    pub(super) fn newest(&self, name: &Name) -> Option<FoundStream> {
        let mut streams = labelled_streams(&self.membership.view(), name);
        for (run, view) in self
            .last_views
            .lock()
            .iter()
            .filter(|(run, _)| self.is_held(run))
        {
            let earlier = labelled_streams(view, name).into_iter();
            streams.extend(earlier.filter(|stream| stream.id.node == run.node));
        }
        let newest = streams.into_iter().max()?;
        Some(FoundStream {
            id: newest.id,
            has_ended: !newest.is_open,
        })
    }

    pub(crate) async fn run(self: Arc<Self>, local: Arc<LocalStreams>, claims: Arc<Claims>) {
        tokio::select! {
            _ = self.is_used.wait() => {}
            // The task has to see a peer's labels before an outage, to remember them during it.
            _ = claims.is_used_for_streams.wait() => {}
        }
        let (_, mut watch) = self
            .membership
            .watch_only(WatchFilter::Prefix(LABEL_PREFIX));
        self.wake_all();
        loop {
            let has_last_views = !self.last_views.lock().is_empty();
            tokio::select! {
                true = watch.changed() => {}
                () = sleep(EXPIRY_PACE), if has_last_views => {}
                else => return,
            }
            let before = watch.view();
            let events = watch.try_next();
            self.follow_peers(&events, &before);
            for name in events.into_iter().filter_map(changed_name) {
                remove_outdated_labels(&watch.view(), &name, &local);
                self.changes_of(&name).notify_waiters();
                consume_budget().await;
            }
        }
    }

    fn follow_peers(&self, events: &[Event], before: &Arc<View>) {
        let mut last_views = self.last_views.lock();
        for event in events {
            if let Event::NodeDown { run, .. } = event {
                last_views.insert(run.clone(), Arc::clone(before));
            }
        }
        if last_views
            .extract_if(.., |run, _| !self.is_held(run))
            .count()
            > 0
        {
            self.wake_all();
        }
    }

    fn is_held(&self, run: &NodeRun) -> bool {
        let is_down = self.membership.view().run(&run.node) == Some((run.incarnation, false));
        is_down && self.broker.is_live_or_held(&run.node, run.incarnation)
    }

    fn changes_of(&self, name: &Name) -> &Notify {
        &self.changed[FxBuildHasher.hash_one(name) as usize % self.changed.len()]
    }

    fn wake_all(&self) {
        self.changed.iter().for_each(Notify::notify_waiters);
    }
}

/// Returns the name of a label that has come or gone.
fn changed_name(event: Event) -> Option<Name> {
    let (Event::Joined {
        scope,
        pattern,
        member,
        ..
    }
    | Event::Left {
        scope,
        pattern,
        member,
        ..
    }) = event
    else {
        return None;
    };
    let topic = Topic::parse(pattern.as_str().strip_prefix(LABEL_PREFIX)?).ok()?;
    (Ticket::has_id(member) && is_valid_name(&topic)).then_some(Name { scope, topic })
}

/// Without this, a name would return to an earlier stream when the node of the newest one leaves.
fn remove_outdated_labels(view: &View, name: &Name, local: &LocalStreams) {
    let streams = labelled_streams(view, name);
    let newest = streams.iter().map(|stream| stream.fence).max();
    for stream in streams {
        if stream.id.node == local.node && Some(stream.fence) < newest {
            local.store.lock().remove_label_if_ended(stream.id.number);
        }
    }
}
