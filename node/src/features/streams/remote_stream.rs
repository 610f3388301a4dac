//! Reads a stream of another node. It replaces a feed that was interrupted, and decides when the
//! stream's node counts as unreachable or gone.

use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::{Account, Capacity, Charge, ExplainedResource, Resource};
use tidings_membership::View;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::chunk_log::{StreamEnd, StreamSlice};
use super::inbound_feed::Stop;
use super::inbound_feeds::{FeedHandle, InboundFeeds};
use super::local_streams::Read;
use super::stream_error::FollowError;
use super::wire::{READERS_MAX, SILENCE_MAX};

#[derive(Debug)]
pub(crate) struct RemoteStream {
    feeds: Arc<InboundFeeds>,
    /// None until the first read, and after a feed has stopped.
    feed: Option<FeedHandle>,
    liveness: Liveness,
    _charge: Charge,
}

/// Tracks whether the stream's node is live, and how long it has been silent.
#[derive(Debug)]
struct Liveness {
    views: watch::Receiver<Arc<View>>,
    /// Since when the reader has waited without news.
    silent_since: Option<Instant>,
    /// Whether the node has been live or held since the reader began.
    was_present: bool,
}

impl RemoteStream {
    pub(crate) fn new(
        feeds: &Arc<InboundFeeds>,
        views: watch::Receiver<Arc<View>>,
        account: &Arc<Account>,
    ) -> Result<Self, FollowError> {
        let charge = account.charge(REMOTE_READS, 1, Capacity::of(READERS_MAX));
        Ok(Self {
            feeds: Arc::clone(feeds),
            feed: None,
            liveness: Liveness {
                views,
                silent_since: None,
                was_present: false,
            },
            _charge: charge.map_err(|_| FollowError::TooMany { max: READERS_MAX })?,
        })
    }

    pub(super) fn confirm(&self, offset: u64) {
        if let Some(feed) = &self.feed {
            feed.confirm(offset);
        }
    }

    pub(super) fn writer_waits(&self) -> bool {
        let feed = self.feed.as_ref();
        feed.is_some_and(|feed| feed.inspect(|feed| feed.writer_waits))
    }

    /// Returns what follows, or an empty slice if there is nothing in time. A read that does not
    /// wait for chunks is empty only once the stream's node has said that it has none.
    pub(super) async fn read(&mut self, read: &Read<'_>) -> Result<StreamSlice, FollowError> {
        let wait_until = (!read.wait.is_zero()).then(|| Instant::now() + read.wait);
        let mut asked = None;
        loop {
            let open = || {
                self.feeds
                    .open(read.scope, read.id, read.from, read.confirmed)
            };
            let feed = self.feed.get_or_insert_with(open);
            // Before taking, because chunks that arrive in between may be part of the status.
            let idle_at = feed.inspect(|feed| feed.idle_at_update);
            let slice = match feed.take(read.from) {
                Ok(slice) => slice,
                Err(stop) => {
                    asked = None;
                    self.recover(stop, read)?;
                    continue;
                }
            };
            let mut is_idle = || idle_at >= *asked.get_or_insert_with(|| feed.ask_for_status());
            if !slice.is_empty(read.from) || (wait_until.is_none() && is_idle()) {
                self.liveness.silent_since = None;
                return Ok(slice);
            }
            let Some(deadline) = self.liveness.deadline(&self.feeds, read, feed.heard_at())? else {
                return Ok(aborted(read));
            };
            if wait_until.is_some_and(|until| until <= Instant::now()) {
                return Ok(slice);
            }
            let wake_at = deadline.min(wait_until.unwrap_or(deadline));
            let _ = timeout_at(wake_at, feed.changed.notified()).await;
        }
    }

    /// Prepares the next attempt after a feed has stopped, unless there is no point in one.
    fn recover(&mut self, stop: Stop, read: &Read<'_>) -> Result<(), FollowError> {
        self.feed = None;
        if stop != Stop::Interrupted {
            self.liveness.silent_since = None;
        }
        match stop {
            Stop::Interrupted => {}
            Stop::NotUnderstood => {
                let node = read.id.node.clone();
                return Err(FollowError::NotUnderstood { node });
            }
            Stop::NoStream => return Err(read.no_such_stream()),
            Stop::TooMany => return Err(FollowError::TooMany { max: READERS_MAX }),
        }
        Ok(())
    }
}

impl Liveness {
    /// Returns until when the node may stay silent, none if its run is over, or the error for a
    /// silence that has lasted too long.
    fn deadline(
        &mut self,
        feeds: &InboundFeeds,
        read: &Read<'_>,
        heard_at: Option<Instant>,
    ) -> Result<Option<Instant>, FollowError> {
        let id = read.id;
        let known = self.views.borrow_and_update().run(&id.node);
        let is_live = known == Some((id.incarnation, true));
        let is_present = is_live || feeds.broker.is_live_or_held(&id.node, id.incarnation);
        let now = Instant::now();
        // A node that has just started hears of its peers before it considers them live.
        let may_come =
            known == Some((id.incarnation, false)) && now < feeds.started_at + UNKNOWN_MAX;
        let is_over = known.is_some_and(|(run, _)| run >= id.incarnation) && !may_come;
        if !is_present && (is_over || self.was_present) {
            return Ok(None);
        }
        self.was_present = is_present;
        let waits_through_outages = is_present && !read.wait.is_zero();
        if waits_through_outages && !is_live {
            // The end of the hold limits this wait.
            self.silent_since = None;
        }
        let since = self.silent_since.get_or_insert(now);
        *since = heard_at.map_or(*since, |heard_at| heard_at.max(*since));
        let silence = match (waits_through_outages, is_present) {
            (true, _) => feeds.hold + SILENCE_MAX,
            (false, true) => SILENCE_MAX,
            (false, false) => UNKNOWN_MAX,
        };
        if now < *since + silence {
            return Ok(Some(*since + silence));
        }
        self.silent_since = None;
        let node = id.node.clone();
        Err(match is_present {
            true => FollowError::Unreachable { node, silence },
            false => read.no_such_stream(),
        })
    }
}

fn aborted(read: &Read<'_>) -> StreamSlice {
    StreamSlice {
        at: read.from,
        chunks: Vec::new(),
        end: Some(StreamEnd::Aborted),
    }
}

/// How long an unknown node is waited for. A node that has just started knows no other yet.
const UNKNOWN_MAX: Duration = Duration::from_secs(2);

const REMOTE_READS: ExplainedResource = Resource::RemoteReads.explained(
    "further readers of other nodes' streams",
    "move readers to other nodes",
);
