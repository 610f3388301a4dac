//! Decides which values of this node's gossip state to write next, and when.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::checkpoint::writer::CheckpointWriter;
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
/// An update leaves at once, unless earlier ones have used up the budget for bytes, signatures or checkpoints.
/// Changes meanwhile gather in the view, so what waits here is at most one checkpoint.
#[derive(Debug)]
pub(crate) struct Publisher {
    checkpoint: CheckpointWriter,
    records: BTreeMap<usize, Arc<TopicRecord>>,
    /// The last version of this node's records that was written in full. It saves comparing them one by one.
    complete_records: Arc<TopicRecords>,
    door: Arc<ClientListeners>,
    /// The keys and texts of a checkpoint that are still to be written, in this order.
    unwritten: VecDeque<(String, String)>,
    /// Checkpoints are written until then, and withdrawn afterwards.
    wanted_until: Option<Instant>,
    /// Whether this node has far more members than a checkpoint can hold, so that it writes none.
    is_too_large: bool,
    /// When the budget has paid for all updates so far.
    paid_at: Instant,
    /// The same for the number of checkpoints.
    checkpoints_paid_at: Instant,
    /// The earliest time for the next checkpoint or description.
    gathers_until: Instant,
    coalesce: Duration,
    bytes_per_second: usize,
}

impl Publisher {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            checkpoint: CheckpointWriter::new(config.buckets.get()),
            records: BTreeMap::new(),
            complete_records: Arc::default(),
            door: Arc::default(),
            unwritten: VecDeque::new(),
            wanted_until: None,
            is_too_large: false,
            paid_at: now,
            checkpoints_paid_at: now,
            gathers_until: now,
            coalesce: config.coalesce.get(),
            bytes_per_second: config.change_bytes_per_second_max.get(),
        }
    }

    /// Records whether a peer or a caller depends on checkpoints at present.
    pub(crate) fn set_demand(&mut self, is_wanted: bool, views: &ViewStore, now: Instant) {
        match is_wanted {
            true => self.wanted_until = Some(now + LINGER),
            false => _ = self.wanted_until.take_if(|until| *until <= now),
        }
        self.is_too_large = self.wanted_until.is_some() && !views.fits_checkpoint();
    }

    pub(crate) fn writes_checkpoints(&self) -> bool {
        self.wanted_until.is_some() && !self.is_too_large
    }

    /// Whether a peer that depends on checkpoints lacks some members.
    pub(crate) fn leaves_members_out(&self) -> bool {
        self.is_too_large || self.checkpoint.left_out > 0
    }

    /// Whether no checkpoint is half written.
    pub(crate) fn is_idle(&self) -> bool {
        self.unwritten.is_empty()
    }

    /// Writes these keys and texts before the rest of any checkpoint.
    pub(crate) fn write_first(&mut self, texts: Vec<(String, String)>) {
        texts
            .into_iter()
            .for_each(|text| self.unwritten.push_front(text));
    }

    /// Returns the number of the last change in the checkpoint, unless one is being written.
    pub(crate) fn written_change(&self) -> Option<u64> {
        self.checkpoint.number.filter(|_| self.unwritten.is_empty())
    }

    /// Returns when to write the next update, or `None` if nothing has changed. A checkpoint that a
    /// caller awaits is written however many came before it.
    pub(crate) fn next_at(&self, local: &NodeView, is_awaited: bool) -> Option<Instant> {
        let affordable =
            |paid_at: Instant| paid_at.checked_sub(BURST).unwrap_or(self.gathers_until);
        if !self.unwritten.is_empty() {
            return Some(affordable(self.paid_at));
        }
        let at = affordable(self.paid_at).max(self.gathers_until);
        if self.door != local.door || self.changed_records(local).next().is_some() {
            return Some(at);
        }
        (self.checkpoint.number != self.wanted_number(local)).then(|| match is_awaited {
            true => at,
            false => at.max(affordable(self.checkpoints_paid_at)),
        })
    }

    /// Returns the keys and texts of the next update, which goes to this many peers.
    pub(crate) fn take(
        &mut self,
        views: &ViewStore,
        peers: usize,
        is_signing_slow: bool,
        now: Instant,
    ) -> Vec<(String, String)> {
        let view = views.snapshot();
        self.is_too_large = self.wanted_until.is_some() && !views.fits_checkpoint();
        if self.unwritten.is_empty() && self.checkpoint.number != self.wanted_number(&view.local) {
            self.begin_checkpoint(views, &view.local);
            let paid_at = self.checkpoints_paid_at.clamp(now, now + BURST);
            self.checkpoints_paid_at = paid_at + CHECKPOINT_INTERVAL;
        }
        // Descriptions and listeners do not wait behind a large checkpoint.
        let mut texts = self.take_outline(&view.local);
        if texts.is_empty() {
            let count = texts_in_update(self.unwritten.make_contiguous(), is_signing_slow);
            texts.extend(self.unwritten.drain(..count.min(self.unwritten.len())));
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

    fn wanted_number(&self, local: &NodeView) -> Option<u64> {
        self.writes_checkpoints().then_some(local.last_change)
    }

    fn begin_checkpoint(&mut self, views: &ViewStore, local: &NodeView) {
        self.unwritten = match self.wanted_number(local) {
            Some(number) => self
                .checkpoint
                .write(&local.members, number, views.name_bytes()),
            None => self.checkpoint.withdraw(),
        }
        .into();
        views.set_checkpoint_full(self.checkpoint.left_out > 0);
    }

    /// Returns the client listeners if they have changed, and otherwise one changed description.
    fn take_outline(&mut self, local: &NodeView) -> Vec<(String, String)> {
        if self.door != local.door {
            self.door = Arc::clone(&local.door);
            return vec![(CLIENTS_KEY.to_owned(), self.door.write())];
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

/// How long checkpoints go on after the last demand, because the first one costs as much as the whole state.
const LINGER: Duration = Duration::from_secs(60);
/// Each checkpoint rewrites whole buckets, so a busy node writes only 20 a second.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(50);
/// The budget of this much time may be spent at once.
const BURST: Duration = Duration::from_secs(1);
/// Few enough for a slow key to sign.
const RECORDS_AT_ONCE_MAX: usize = 16;
