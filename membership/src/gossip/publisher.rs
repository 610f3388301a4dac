//! Decides which values of this node's gossip state to write next, and when.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::checkpoint::schedule::Schedule;
use crate::config::Config;
use crate::gossip::update_size::texts_in_update;
use crate::guard::origin_verifier::RECORD_INTERVAL;
use crate::names::client_listeners::ClientListeners;
use crate::names::topic_info::TopicRecord;
use crate::view::node_view::NodeView;
use crate::view::store::ViewStore;
use crate::view::topic_records::TopicRecords;
use crate::wire::keys::{CLIENTS_KEY, record_key};

/// The values that this node has written to gossip, and those that wait.
///
/// An update leaves at once, unless earlier ones have used up the limits on bytes and signatures. Checkpoints
/// also have a budget of their own.
pub(crate) struct Publisher {
    pub(crate) checkpoints: Schedule,
    records: BTreeMap<usize, Arc<TopicRecord>>,
    /// The last version of this node's records that was written in full. It saves comparing them one by one.
    complete_records: Arc<TopicRecords>,
    listeners: Arc<ClientListeners>,
    /// When the rate limits will have recovered from all updates so far.
    paid_at: Instant,
    /// The earliest time for the next update.
    gathers_until: Instant,
    coalesce: Duration,
    bytes_per_second: usize,
}

impl Publisher {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            checkpoints: Schedule::new(config.buckets.get(), now),
            records: BTreeMap::new(),
            complete_records: Arc::default(),
            listeners: Arc::default(),
            paid_at: now,
            gathers_until: now,
            coalesce: config.coalesce.get(),
            bytes_per_second: config.change_bytes_per_second_max.get(),
        }
    }

    /// Returns when to [`take`](Self::take) the next update, or `None` if nothing has changed.
    pub(crate) fn next_at(&mut self, local: &NodeView, now: Instant) -> Option<Instant> {
        let has_outline =
            self.listeners != local.listeners || self.changed_records(local).next().is_some();
        let due_at = match has_outline {
            true => now,
            false => self.checkpoints.next_at(local.last_change, now)?,
        };
        let affordable_at = self.paid_at.checked_sub(BURST).unwrap_or(now);
        // The later updates of a checkpoint are already fixed, so they need not wait for more changes.
        let gathers = has_outline || self.checkpoints.complete().is_some();
        let gathered_at = if gathers { self.gathers_until } else { now };
        Some(due_at.max(affordable_at).max(gathered_at))
    }

    /// Returns the keys and texts of the next update, which goes to this many peers. There are none if a
    /// checkpoint has only just begun.
    pub(crate) fn take(
        &mut self,
        views: &ViewStore,
        peers: usize,
        is_signing_slow: bool,
        now: Instant,
    ) -> Vec<(String, String)> {
        // Descriptions and listeners do not wait behind a large checkpoint.
        let mut texts = self.take_outline(&views.snapshot().local);
        let last_change = views.last_change();
        let checkpoint_at = self.checkpoints.next_at(last_change, now);
        if texts.is_empty() && checkpoint_at.is_some_and(|at| at <= now) {
            let count = |texts: &[_]| texts_in_update(texts, is_signing_slow);
            texts = self.checkpoints.advance(views, peers, count, now);
        }
        let bytes: usize = texts.iter().map(|(_, text)| text.len()).sum();
        let sending =
            Duration::from_secs_f64((bytes * peers) as f64 / self.bytes_per_second as f64);
        // Peers drop the values beyond their limit of signature checks, so the node stays below it.
        let checking = RECORD_INTERVAL.mul_f64(texts.len() as f64 * 9.0 / 8.0);
        self.paid_at = self.paid_at.max(now) + sending.max(checking);
        self.gathers_until = now + self.coalesce;
        texts
    }

    /// Returns the client listeners if they have changed, and otherwise one changed description.
    fn take_outline(&mut self, local: &NodeView) -> Vec<(String, String)> {
        if self.listeners != local.listeners {
            self.listeners = Arc::clone(&local.listeners);
            return vec![(CLIENTS_KEY.to_owned(), self.listeners.write())];
        }
        let changed: Vec<_> = self.changed_records(local).collect();
        let texts = changed
            .iter()
            .map(|(number, record)| (record_key(*number), record.to_json()));
        let mut texts: Vec<_> = texts.take(RECORDS_AT_ONCE_MAX).collect();
        texts.truncate(texts_in_update(&texts, false));
        if texts.len() == changed.len() {
            self.complete_records = Arc::clone(&local.records);
        }
        let written = changed.into_iter().take(texts.len());
        self.records
            .extend(written.map(|(number, record)| (number, Arc::clone(record))));
        texts
    }

    fn changed_records<'a>(
        &self,
        local: &'a NodeView,
    ) -> impl Iterator<Item = (usize, &'a Arc<TopicRecord>)> {
        let is_complete = Arc::ptr_eq(&self.complete_records, &local.records);
        let records = local.records.numbered().iter();
        let records = records.take_while(move |_| !is_complete);
        let changed = records.filter(|(number, record)| {
            let written = self.records.get(number);
            !written.is_some_and(|written| Arc::ptr_eq(written, record))
        });
        changed.map(|(number, record)| (*number, record))
    }
}

/// The allowed burst, expressed as time at the full rate.
const BURST: Duration = Duration::from_secs(1);
/// Few enough for a slow key to sign.
const RECORDS_AT_ONCE_MAX: usize = 16;
