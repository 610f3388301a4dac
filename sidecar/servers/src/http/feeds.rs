//! Subscriptions of HTTP callers. Each outlives its connection for a while, so that a caller can
//! come back and miss nothing.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tidings::gateway::{InboxItem, ResumableInbox};
use tidings::{Inbox, Node, Pattern, Session};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The feeds of a node, by their random ids. The places for long requests bound those that have a
/// reader. Of the others, the node keeps the [`IDLE_MAX`] newest, each for [`IDLE_TIME_MAX`].
/// Users with signed tokens share as many again, with [`IDLE_PER_USER_MAX`] for each.
#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<HashMap<u128, Arc<Feed>>>);

/// One subscription, with its deliveries numbered from 1.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: u128,
    pub(super) session: Session,
    pub(super) pattern: Pattern,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// It retains up to [`SENT_BYTES_MAX`], which a broken connection may have swallowed.
    inbox: ResumableInbox,
    /// Ends the present reader.
    replaced: CancellationToken,
    idle_since: Option<Instant>,
}

/// Reads a feed, until another reader replaces it.
#[derive(Debug)]
pub(super) struct FeedReader {
    pub(super) feed: Arc<Feed>,
    /// The number of the last delivery that it has read.
    pub(super) position: u64,
    /// Its place in the history, if its topics have one.
    pub(super) cursor: Option<String>,
    pub(super) replaced: CancellationToken,
}

impl Feeds {
    pub(super) fn start(node: &Node) -> Arc<Self> {
        let feeds = Arc::<Self>::default();
        let trimmed = Arc::clone(&feeds);
        node.spawn(async move {
            loop {
                sleep(IDLE_TIME_MAX / 6).await;
                trimmed.trim();
            }
        });
        feeds
    }

    /// Adds the feed of a session that has subscribed to this pattern.
    pub(super) fn add(&self, session: Session, inbox: Inbox, pattern: Pattern) -> FeedReader {
        self.trim();
        let state = Mutex::new(State {
            inbox: ResumableInbox::new(&session, inbox),
            replaced: CancellationToken::new(),
            idle_since: None,
        });
        let id = rand::random();
        let feed = Arc::new(Feed {
            id,
            session,
            pattern,
            state,
        });
        self.0.lock().insert(id, Arc::clone(&feed));
        feed.read_after(0)
    }

    pub(super) fn find(&self, id: u128) -> Option<Arc<Feed>> {
        self.0.lock().get(&id).cloned()
    }

    pub(super) fn remove(&self, feed: &Feed) {
        self.0.lock().remove(&feed.id);
    }

    /// Applies the bounds for feeds without a reader.
    fn trim(&self) {
        self.end_idle(|_, since| since.elapsed() >= IDLE_TIME_MAX);
        let describe =
            |feed: &Arc<Feed>| Some((feed.idle_since()?, feed.id, feed.session.access().clone()));
        let mut idle: Vec<_> = self.0.lock().values().filter_map(describe).collect();
        idle.sort_unstable_by_key(|(since, ..)| Reverse(*since));
        let mut by_user = HashMap::new();
        let mut of_users = 0;
        let mut of_others = 0;
        let exceeds = |count: &mut usize, max| {
            *count += 1;
            *count > max
        };
        let surplus = idle.iter().filter(|(.., access)| match access.user() {
            Some(user) => {
                let of_user = by_user.entry(user.identity().to_owned()).or_default();
                exceeds(of_user, IDLE_PER_USER_MAX) || exceeds(&mut of_users, IDLE_MAX)
            }
            None => exceeds(&mut of_others, IDLE_MAX),
        });
        let surplus: Vec<_> = surplus.map(|(_, id, _)| *id).collect();
        self.end_idle(|feed, _| surplus.contains(&feed.id));
    }

    /// Ends feeds that have no reader. `ends` also gets the time since when they have none.
    pub(super) fn end_idle(&self, ends: impl Fn(&Feed, Instant) -> bool) {
        let ends = |_: &u128, feed: &mut Arc<Feed>| {
            feed.idle_since().is_some_and(|since| ends(feed, since))
        };
        // Ending a session takes time, so the lock is free again by then.
        let _ended: Vec<_> = self.0.lock().extract_if(ends).collect();
    }
}

impl Feed {
    /// Replaces the reader. The new one continues after `position`, or as near to it as it can.
    pub(super) fn read_after(self: Arc<Self>, position: u64) -> FeedReader {
        let replaced = CancellationToken::new();
        let mut state = self.state.lock();
        std::mem::replace(&mut state.replaced, replaced.clone()).cancel();
        state.idle_since = None;
        let position = state.inbox.nearest(position);
        drop(state);
        FeedReader {
            feed: self,
            position,
            cursor: None,
            replaced,
        }
    }

    fn idle_since(&self) -> Option<Instant> {
        self.state.lock().idle_since
    }
}

impl FeedReader {
    /// Returns the next delivery; none if this reader gets no more.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<InboxItem>> {
        let mut state = self.feed.state.lock();
        if self.replaced.is_cancelled() {
            return Poll::Ready(None);
        }
        let next = ready!(state.inbox.poll_at(self.position, cx)).ok();
        self.position += u64::from(next.is_some());
        if let Some(InboxItem::Message(message)) = &next
            && (message.cursor().is_some() || message.notice().is_some())
        {
            self.cursor = message.cursor().map(Into::into);
        }
        state.inbox.trim(self.position, SENT_BYTES_MAX, IDLE_MAX);
        Poll::Ready(next)
    }
}

impl Drop for FeedReader {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        if !self.replaced.is_cancelled() {
            state.idle_since = Some(Instant::now());
        }
    }
}

const IDLE_MAX: usize = 64;
const IDLE_PER_USER_MAX: usize = 4;
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
const SENT_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use tidings::access::{Access, Permissions, User};
    use tidings::{Config, SessionOptions};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_feeds_of_users_have_their_own_bounds() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let feeds = Feeds::start(&node);
        let user = |name: &str| Access::of_user(&User::new(name).unwrap(), Permissions::default());
        let add = async |access| {
            sleep(Duration::from_millis(1)).await;
            let options = SessionOptions {
                access,
                ..SessionOptions::default()
            };
            let (session, inbox) = node.session(options).unwrap();
            let id = feeds.add(session, inbox, "a".parse().unwrap()).feed.id;
            feeds.trim();
            id
        };
        let of_backend = add(Access::default()).await;
        let of_alice = add(user("alice")).await;
        for _ in 0..2 * IDLE_MAX {
            add(user("eve")).await;
        }
        assert_eq!(node.stats().sessions, 2 + IDLE_PER_USER_MAX);
        assert!(feeds.find(of_alice).is_some());
        for number in 0..2 * IDLE_MAX {
            add(user(&number.to_string())).await;
        }
        assert_eq!(node.stats().sessions, 1 + IDLE_MAX);
        assert!(feeds.find(of_backend).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn feeds_without_a_reader_are_bounded_in_number_and_time() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let feeds = Feeds::start(&node);
        let add = || {
            let (session, inbox) = node.session(SessionOptions::default()).unwrap();
            feeds.add(session, inbox, "a".parse().unwrap())
        };
        for _ in 0..2 * IDLE_MAX {
            add();
            sleep(Duration::from_millis(1)).await;
        }
        let reader = add();
        assert_eq!(node.stats().sessions, IDLE_MAX + 1);
        sleep(2 * IDLE_TIME_MAX).await;
        assert_eq!(node.stats().sessions, 1);
        assert!(feeds.find(reader.feed.id).is_some());
    }
}
