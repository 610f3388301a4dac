//! One other node: its gossip state as the view shows it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeRun;
use tokio::time::Instant;
use tracing::warn;

use crate::bucket::name_table::{NameTable, PageError};
use crate::bucket::packed::{UnpackError, unpack};
use crate::config::{BUCKET_BYTES_MAX, BUCKETS_MAX};
use crate::names::client_listeners::{ClientListeners, ClientListenersError};
use crate::peers::address_book::PeerState;
use crate::view::node_view::NodeView;
use crate::view::topic_records;
use crate::view::topic_records::{RECORDS_MAX, RecordError};
use crate::wire::keys::{
    BUCKET_PREFIX, BUCKETS_KEY, CLIENTS_KEY, LEFT_KEY, NAMES_PREFIX, RECORD_PREFIX, WITNESS_KEY,
};

/// The newest incarnation of another node.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) run: NodeRun,
    /// The version up to which its state was read.
    pub(crate) version: u64,
    pub(crate) state: PeerState,
    pub(crate) has_been_live: bool,
    /// When this node learnt of it, or when it last went up or down.
    pub(crate) turned_at: Instant,
    /// Whether it takes indirect probes, which nodes of 0.3 do not.
    pub(crate) is_witness: bool,
    /// The heartbeat in its last indirect probe to this node.
    pub(crate) witnessed_heartbeat: u64,
    /// Set while it is down and [held](crate::Links).
    pub(crate) held_until: Option<Instant>,
    /// `None` until the number of buckets is known.
    view: Option<Arc<NodeView>>,
    /// The names behind the numbers in its buckets.
    names: NameTable,
    /// The keys whose last value was malformed.
    malformed: BTreeSet<String>,
    /// Whether any of its values was malformed. Only the first one is logged.
    warned: bool,
}

/// The observed gossip state of a node's newest incarnation.
#[derive(Debug)]
pub(crate) struct ObservedNode {
    pub(crate) run: NodeRun,
    pub(crate) heartbeat: u64,
    /// Whether its certificate is revoked.
    pub(crate) is_revoked: bool,
    /// The version of its state.
    pub(crate) version: u64,
    /// The keys and values that have changed since the last observed version.
    pub(crate) changes: Vec<(String, String)>,
}

/// A value in gossip was not accepted.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("the number of buckets is invalid: {0:?}")]
    Buckets(String),
    #[error("bucket or record {0:?} does not exist")]
    Index(String),
    #[error("cannot read bucket {0:x}")]
    Bucket(usize, #[source] UnpackError),
    #[error("cannot read page {0:?} of agent names")]
    Names(String, #[source] PageError),
    #[error("cannot read topic record {0:x}")]
    Record(usize, #[source] RecordError),
    #[error("cannot read the node's addresses for clients")]
    Clients(#[source] ClientListenersError),
    #[error("the node's addresses for clients come before its buckets")]
    Early,
}

impl Peer {
    pub(crate) fn new(run: NodeRun, now: Instant) -> Self {
        Self {
            run,
            version: 0,
            state: PeerState::Down,
            has_been_live: false,
            turned_at: now,
            is_witness: false,
            witnessed_heartbeat: 0,
            held_until: None,
            view: None,
            names: NameTable::default(),
            malformed: BTreeSet::new(),
            warned: false,
        }
    }

    /// Returns whether it goes up or down. A peer that has left stays so, and one that goes down is held.
    pub(crate) fn set_live(&mut self, is_live: bool, hold: Duration, now: Instant) -> bool {
        self.state = match self.state {
            PeerState::Down if is_live => PeerState::Live,
            PeerState::Live if !is_live => PeerState::Down,
            _ => return false,
        };
        self.turned_at = now;
        self.held_until = (!is_live).then_some(now + hold);
        true
    }

    /// The client listeners that it announced last.
    pub(crate) fn door(&self) -> Arc<ClientListeners> {
        let view = self.view.as_ref();
        view.map(|view| Arc::clone(&view.door)).unwrap_or_default()
    }

    /// Returns what the view shows of it: nothing unless it is live.
    pub(crate) fn live_view(&self) -> Option<&Arc<NodeView>> {
        self.view.as_ref().filter(|_| self.state == PeerState::Live)
    }

    /// Returns its last known state while it is held.
    pub(crate) fn held_view(&self) -> Option<&Arc<NodeView>> {
        self.view.as_ref().filter(|_| self.held_until.is_some())
    }

    /// Applies changed values. Returns the number of malformed ones, which change nothing.
    pub(crate) fn apply(&mut self, changes: &[(String, String)]) -> u64 {
        let mut malformed = 0;
        // Apply the number of buckets first, then the names, because buckets need both.
        let mut changes: Vec<_> = changes.iter().collect();
        changes.sort_by_key(|(key, _)| (key != BUCKETS_KEY, !key.starts_with(NAMES_PREFIX)));
        for (key, value) in changes {
            let Err(error) = self.apply_one(key, value) else {
                self.malformed.remove(key);
                continue;
            };
            malformed += 1;
            self.malformed.insert(key.clone());
            if !self.warned {
                self.warned = true;
                let error: &dyn std::error::Error = &error;
                warn!(
                    node = %self.run.node, incarnation = %self.run.incarnation, error,
                    "cannot read a peer's gossip, keeping its previous state"
                );
            }
        }
        malformed
    }

    /// Marks the view as complete up to the current version, unless a value is malformed.
    pub(crate) fn show_version(&mut self, now: Instant) {
        if let Some(view) = self.view.as_mut().filter(|_| self.malformed.is_empty()) {
            let view = Arc::make_mut(view);
            (view.version, view.shown_since) = (self.version, Some(now));
        }
    }

    fn apply_one(&mut self, key: &str, value: &str) -> Result<(), ValueError> {
        // No page, bucket or record has the greatest number.
        let index = |text: &str| usize::from_str_radix(text, 16).unwrap_or(usize::MAX);
        if key == LEFT_KEY && value == "1" {
            self.state = PeerState::Left;
        } else if key == WITNESS_KEY {
            self.is_witness = true;
        } else if key == BUCKETS_KEY {
            let buckets = value.parse().ok().filter(|n| (1..=BUCKETS_MAX).contains(n));
            let fits = |view: &Arc<NodeView>| buckets == Some(view.buckets().len());
            let Some(count) = buckets.filter(|_| self.view.as_ref().is_none_or(fits)) else {
                return Err(ValueError::Buckets(value.into()));
            };
            if self.view.is_none() {
                self.view = Some(Arc::new(NodeView::new(self.run.clone(), count)));
            }
        } else if let Some(page) = key.strip_prefix(NAMES_PREFIX) {
            let unreadable = |error| ValueError::Names(page.into(), error);
            let names = self.names.set_page(index(page), value);
            names.map_err(unreadable)?;
        } else if let Some(text) = key.strip_prefix(BUCKET_PREFIX) {
            let at = index(text);
            let view = self.view.as_mut();
            let view = view.filter(|view| at < view.buckets().len());
            let view = view.ok_or_else(|| ValueError::Index(text.into()))?;
            let buckets = view.buckets().len();
            let bucket = unpack(value, BUCKET_BYTES_MAX, at, buckets, &self.names);
            let bucket = bucket.map_err(|error| ValueError::Bucket(at, error))?;
            Arc::make_mut(view).replace(at, bucket);
        } else if let Some(number) = key.strip_prefix(RECORD_PREFIX) {
            let at = index(number);
            let view = self.view.as_mut().filter(|_| at < RECORDS_MAX);
            let view = view.ok_or_else(|| ValueError::Index(number.into()))?;
            let record = topic_records::read(value);
            let record = record.map_err(|error| ValueError::Record(at, error))?;
            let records = &mut Arc::make_mut(view).records;
            Arc::make_mut(records).replace(at, Arc::new(record));
        } else if key == CLIENTS_KEY {
            let view = self.view.as_mut().ok_or(ValueError::Early)?;
            let door = ClientListeners::read(value).map_err(ValueError::Clients)?;
            Arc::make_mut(view).door = Arc::new(door);
        }
        // Ignore any other key: a newer version wrote it.
        Ok(())
    }
}
