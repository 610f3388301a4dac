use std::future::{pending, poll_fn};
use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tidings_identity::NodeId;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, ReusableBoxFuture, WaitForCancellationFutureOwned};

use crate::event::Event;
use crate::names::client_listeners::ClientListeners;
use crate::view::View;
use crate::view::difference::difference;
use crate::view::node_view::NodeView;
use crate::view::topic_records::TopicRecords;
use crate::view::watch_filter::WatchFilter;

/// A stream of events that continues a [`View`].
///
/// It covers every join, leave and update since its first snapshot. Nothing is queued: each call
/// returns the difference between the last reported view and the newest one. So a slow watcher
/// delays nobody and sees the net change. A membership that came and went in between is left out,
/// and only the last of several updates counts. An update is never reported as a leave and a join.
///
/// For each node, one call returns leaves, then updates, then joins in the order in which they were
/// made. A node goes up before its first member joins, and down after its last one has left.
///
/// A watch of a part of the cluster ([`WatchFilter`]) reports the same events for that
/// part as a watch of everything.
///
/// As a [`Stream`] it returns what [`next`](Self::next) does, and ends with this node's membership.
///
/// ```
/// # use tidings_identity::NodeRun;
/// # use tidings_membership::*;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local_run = NodeRun::new("n1".parse()?, 1.into(), "10.0.0.1:7946".parse()?);
/// # let membership = Membership::start(
/// #     Config::default(), local_run, Default::default(), &[], Network::default(),
/// #     |task| drop(tokio::spawn(task)), Default::default(),
/// # ).await?;
/// let (view, mut watch) = membership.watch();
/// assert!(view.topics().is_empty());
///
/// let member = MemberIds::default().next(0);
/// membership.join(&Scope::default(), &"kb.updates".parse()?, member, None)?;
/// let events = watch.next().await.ok_or("membership has ended")?;
/// assert!(matches!(&events[..], [Event::Joined { member: joined, .. }] if *joined == member));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    watched: WatchFilter,
    views: ViewReceiver,
    /// Resolves once there may be a newer view, or there will be none.
    changed: ReusableBoxFuture<'static, (ViewReceiver, bool)>,
    /// The last reported view.
    reported: Arc<View>,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Watch {
    pub(crate) fn new(views: ViewReceiver, watched: WatchFilter, token: CancellationToken) -> Self {
        let reported = views.borrow().clone();
        Self {
            watched,
            changed: ReusableBoxFuture::new(changed(views.clone())),
            views,
            reported,
            ended: Box::pin(token.cancelled_owned()),
        }
    }

    /// Returns the next events, at least one. Returns `None` once this node's membership has ended.
    ///
    /// Cancel-safe: the next call returns the events that a cancelled one did not.
    pub async fn next(&mut self) -> Option<Vec<Event>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits for a newer view than the last reported one, even without a watched change. Returns
    /// false once this node's membership has ended.
    ///
    /// [`try_next`](Self::try_next) then computes the events, which takes longer the more has
    /// changed. It can run elsewhere, for example on another thread.
    pub async fn changed(&mut self) -> bool {
        poll_fn(|cx| self.poll_changed(cx)).await
    }

    /// Returns the events up to the newest view. Empty if nothing watched has changed.
    pub fn try_next(&mut self) -> Vec<Event> {
        let view = self.views.borrow().clone();
        let events = difference(&self.reported, &view, &self.watched);
        self.reported = view;
        events
    }

    /// Returns the watched part of the cluster.
    pub fn watched(&self) -> &WatchFilter {
        &self.watched
    }

    /// Returns the last reported view.
    pub fn view(&self) -> Arc<View> {
        self.reported.clone()
    }

    fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.ended.as_mut().poll(cx).is_ready() {
            return Poll::Ready(false);
        }
        while Arc::ptr_eq(&self.views.borrow(), &self.reported) {
            let (views, is_newer) = ready!(self.changed.poll(cx));
            self.changed.set(changed(views));
            if !is_newer {
                return Poll::Ready(false);
            }
        }
        Poll::Ready(true)
    }
}

impl Stream for Watch {
    type Item = Vec<Event>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<Event>>> {
        while ready!(self.poll_changed(cx)) {
            let events = self.try_next();
            if !events.is_empty() {
                return Poll::Ready(Some(events));
            }
        }
        Poll::Ready(None)
    }
}

async fn changed(mut views: ViewReceiver) -> (ViewReceiver, bool) {
    let is_newer = views.changed().await.is_ok();
    (views, is_newer)
}

type ViewReceiver = watch::Receiver<Arc<View>>;

/// Waits for a view that differs in what the function compares. Pends forever once this node's
/// membership has ended.
async fn next_view(views: &mut ViewReceiver, mut differs: impl FnMut(&Arc<View>) -> bool) {
    // Unlike `wait_for`, this lets other tasks run while the view keeps changing.
    while !differs(&views.borrow_and_update()) {
        if views.changed().await.is_err() {
            pending().await
        }
    }
}

/// Watches the descriptions of topics. Nothing is queued: one
/// notification may cover several changes.
#[derive(Debug)]
pub struct TopicWatch {
    views: ViewReceiver,
    /// The records at the last notification.
    seen: Vec<Arc<TopicRecords>>,
}

impl TopicWatch {
    pub(crate) fn new(views: ViewReceiver) -> Self {
        let seen = Vec::new();
        Self { views, seen }
    }

    /// Resolves when the description of any topic has changed since the last call. The first call
    /// resolves once there is any description. Pends forever once this node's membership has ended.
    ///
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        let differs = |view: &Arc<View>| {
            let before = replace(&mut self.seen, view.records());
            before != self.seen
        };
        next_view(&mut self.views, differs).await;
    }
}

/// Watches the client listeners of the live nodes. Nothing is queued: one
/// result may cover several changes.
#[derive(Debug)]
pub struct ListenerWatch {
    views: ViewReceiver,
    /// The last result: this node, then the others, sorted by name.
    reported: Vec<(NodeId, Arc<ClientListeners>)>,
}

impl ListenerWatch {
    pub(crate) fn new(views: ViewReceiver) -> Self {
        Self {
            views,
            reported: Vec::new(),
        }
    }

    /// Returns the client listeners of this node and all live peers. The first call returns at
    /// once; later calls wait for a change. Pends forever once this node's membership has ended.
    ///
    /// Cancel-safe.
    pub async fn next(&mut self) -> Vec<(NodeId, Arc<ClientListeners>)> {
        let differs = |view: &Arc<View>| {
            let listeners =
                |node: &Arc<NodeView>| (node.run.node.clone(), Arc::clone(&node.listeners));
            let before = replace(&mut self.reported, view.all().map(listeners).collect());
            before != self.reported
        };
        next_view(&mut self.views, differs).await;
        self.reported.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::task::Waker;

    use super::*;
    use crate::config::Config;
    use crate::members::entry::MemberEntry;
    use crate::view::store::ViewStore;
    use crate::{MemberId, Metadata, Profile, Scope};
    use tidings_identity::NodeRun;

    fn joined(views: &ViewStore, n: u8) -> MemberId {
        let member = MemberId::from_bytes([n; 16]);
        let entry = MemberEntry::new(member, Profile::default());
        views
            .join(&Scope::default(), &"a".parse().unwrap(), entry, 0)
            .unwrap();
        member
    }

    fn watch() -> (ViewStore, CancellationToken, Watch) {
        let run = NodeRun::new("n0".parse().unwrap(), 1.into(), ([10, 0, 0, 1], 1).into());
        let (views, token) = (
            ViewStore::new(&Config::default(), run),
            CancellationToken::new(),
        );
        let watch = Watch::new(views.subscribe(), WatchFilter::Everything, token.clone());
        (views, token, watch)
    }

    fn members(events: Option<Vec<Event>>) -> Vec<MemberId> {
        let member = |event| match event {
            Event::Joined { member, .. } => member,
            other => panic!("{other:?}"),
        };
        events.unwrap().into_iter().map(member).collect()
    }

    #[tokio::test]
    async fn cancelled_call_loses_no_event() {
        let (views, _token, mut watch) = watch();
        {
            let mut given_up = Box::pin(watch.next());
            let mut cx = Context::from_waker(Waker::noop());
            assert!(given_up.as_mut().poll(&mut cx).is_pending());
            joined(&views, 1);
        }
        assert_eq!(members(watch.next().await), [MemberId::from_bytes([1; 16])]);
        assert_eq!(watch.view().count_memberships(), (1, 1));
    }

    #[tokio::test]
    async fn watcher_wakes_on_a_change_and_at_the_end() {
        let (views, token, mut watch) = watch();
        let (reported, first) = tokio::join!(watch.next(), async { joined(&views, 1) });
        assert_eq!(members(reported), [first]);
        let (reported, ()) = tokio::join!(watch.next(), async { token.cancel() });
        assert_eq!(reported, None);
        joined(&views, 2);
        assert_eq!(watch.next().await, None, "what has ended stays so");
    }

    #[tokio::test]
    async fn several_updates_between_two_reads_merge_into_one() {
        let (views, _token, mut watch) = watch();
        let member = joined(&views, 1);
        assert_eq!(members(watch.next().await), [member]);
        let (scope, pattern) = (Scope::default(), "a".parse().unwrap());
        let update = |json: &str| {
            let metadata = Metadata::parse(json).unwrap();
            views
                .update(&scope, &pattern, &[member], &metadata, 0)
                .unwrap();
            metadata
        };
        update(r#"{"n":1}"#);
        let last = update(r#"{"n":2}"#);
        let reported = watch.next().await.unwrap();
        let [
            Event::Updated {
                metadata,
                member: of,
                ..
            },
        ] = &reported[..]
        else {
            panic!("{reported:?}");
        };
        assert_eq!((metadata, *of), (&last, member));
        update("{}");
        update(r#"{"n":2}"#);
        let mut cx = Context::from_waker(Waker::noop());
        let next = Pin::new(&mut watch).poll_next(&mut cx);
        assert!(next.is_pending(), "it is as it was");
    }

    #[tokio::test]
    async fn changes_can_be_awaited_and_read_in_different_places() {
        let (views, token, mut watch) = watch();
        assert_eq!(watch.try_next(), []);
        let first = joined(&views, 1);
        assert_eq!(members(Some(watch.try_next())), [first]);
        {
            let mut cx = Context::from_waker(Waker::noop());
            let mut waits = Box::pin(watch.changed());
            assert!(waits.as_mut().poll(&mut cx).is_pending(), "it was told");
        }
        let second = joined(&views, 2);
        assert!(watch.changed().await && watch.changed().await, "untold");
        assert_eq!(members(Some(watch.try_next())), [second]);
        assert_eq!(watch.try_next(), []);
        token.cancel();
        assert!(!watch.changed().await);
    }

    #[tokio::test]
    async fn watch_ignores_changes_of_other_topics() {
        let (views, token, _) = watch();
        let watched = WatchFilter::Topic(Scope::default(), "b".parse().unwrap());
        let mut watch = Watch::new(views.subscribe(), watched, token);
        joined(&views, 1);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut watch).poll_next(&mut cx).is_pending());
        assert_eq!(watch.view().count_memberships(), (1, 1), "it looked");
    }

    #[tokio::test]
    async fn watch_stream_yields_the_same_as_next() {
        let (views, _token, mut watch) = watch();
        let both = [joined(&views, 1), joined(&views, 2)];
        let events = poll_fn(|cx| Pin::new(&mut watch).poll_next(cx)).await;
        assert_eq!(members(events), both);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut watch).poll_next(&mut cx).is_pending());
        let third = joined(&views, 3);
        assert_eq!(members(watch.next().await), [third]);
    }
}
