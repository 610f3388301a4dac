//! The sending end of a stream of changes.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use crate::MemberId;
use crate::members::Members;
use crate::members::entry::TopicKey;
use crate::view::store::ViewStore;
use crate::wire::changes::{Encoder, Kind};

/// Produces the messages that keep one peer's copy of this node's memberships up to date.
///
/// It queues nothing. A slow peer only falls behind in the log that all peers share.
#[derive(Debug)]
pub struct ChangeWriter {
    views: Arc<ViewStore>,
    last_change: watch::Receiver<u64>,
    encoder: Encoder,
    /// The number that the peer has once it has read all messages so far. `None` if it has no members yet.
    sent: Option<u64>,
    /// The members of the last snapshot, until changes follow it. If the log has moved on meanwhile,
    /// the next snapshot leaves out what has stayed the same.
    base: Option<Members>,
    snapshot: Option<Snapshot>,
}

/// A snapshot that is being sent.
#[derive(Debug)]
struct Snapshot {
    members: Members,
    number: u64,
    has_begun: bool,
    last_sent: Option<(TopicKey, MemberId)>,
}

impl ChangeWriter {
    /// Creates the writer for a peer that has the changes up to `after`. 0 asks for a snapshot.
    pub(crate) fn new(views: Arc<ViewStore>, after: u64) -> Self {
        Self {
            last_change: views.subscribe_to_last_change(),
            views,
            encoder: Encoder::default(),
            sent: (after > 0).then_some(after),
            base: None,
            snapshot: None,
        }
    }

    /// Waits until there is a [next message](Self::next_message). Cancel-safe.
    pub async fn changed(&mut self) {
        let is_news = |last: &u64| Some(*last) != self.sent;
        // This cannot fail, because `views` holds the sender.
        let _ = self.last_change.wait_for(is_news).await;
    }

    /// Returns the next message, of less than 24 KiB, or `None` if the peer has been sent everything.
    pub fn next_message(&mut self) -> Option<Bytes> {
        if self.snapshot.is_none()
            && let Some(sent) = &mut self.sent
        {
            let log = self.views.change_log();
            if let Some(changes) = log.after(*sent) {
                self.base = None;
                if *sent == log.last() {
                    return None;
                }
                let changes = changes.inspect(|_| *sent += 1);
                let entries = changes.map(|it| (&it.topic, it.member, it.profile.as_ref()));
                return Some(self.encoder.message(Kind::Changes, entries).into());
            }
        }
        Some(self.next_of_snapshot().into())
    }

    fn next_of_snapshot(&mut self) -> Vec<u8> {
        let snapshot = self.snapshot.get_or_insert_with(|| {
            let view = self.views.snapshot();
            Snapshot {
                members: view.local.members.clone(),
                number: view.local.last_change,
                has_begun: false,
                last_sent: None,
            }
        });
        let (kind, base) = match &self.base {
            Some(base) => (Kind::Differences, base),
            None => (Kind::Members, &Members::default()),
        };
        let mut last = None;
        let entries = base.differences_after(&snapshot.members, snapshot.last_sent.as_ref());
        let entries = entries.map(|it| {
            last = Some((it.topic, it.member));
            (it.topic, it.member, it.new)
        });
        let message = self.encoder.message(kind, entries);
        // The first message says what the snapshot starts from, so it leaves even without entries.
        if !std::mem::replace(&mut snapshot.has_begun, true) || last.is_some() {
            snapshot.last_sent = last.map(|(topic, member)| (topic.clone(), member));
            return message;
        }
        let number = snapshot.number;
        self.sent = Some(number);
        self.base = self.snapshot.take().map(|snapshot| snapshot.members);
        self.encoder.message(Kind::SnapshotEnd(number), [])
    }
}
