//! One other node: its gossip state and its members, as the view shows them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeRun;
use tokio::time::Instant;
use tracing::warn;

use crate::changes::reader::{Numbered, Resumption};
use crate::changes::room::Reservation;
use crate::checkpoint::reader::{CheckpointError, CheckpointReader};
use crate::config::BUCKETS_MAX;
use crate::members::Members;
use crate::names::client_listeners::{ClientListeners, ClientListenersError};
use crate::peers::address_book::PeerState;
use crate::view::node_view::NodeView;
use crate::view::topic_records;
use crate::view::topic_records::{RECORDS_MAX, RecordError};
use crate::wire::keys::{
    BUCKETS_KEY, CHECKPOINT_KEY, CLIENTS_KEY, LACKS_KEY, LEFT_KEY, NAMES_PREFIX, RECORD_PREFIX,
    is_of_checkpoint, key_index,
};

/// The newest incarnation of another node.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) run: NodeRun,
    /// The version up to which its state was read.
    pub(crate) version: u64,
    pub(crate) state: PeerState,
    pub(crate) has_been_live: bool,
    pub(crate) is_revoked: bool,
    /// The memory that its gossip state takes.
    pub(crate) state_bytes: usize,
    /// When this node learnt of it, or when it last went up or down or left.
    pub(crate) turned_at: Instant,
    /// The heartbeat in its last indirect probe to this node.
    pub(crate) witnessed_heartbeat: u64,
    /// Set while it is down and [held](crate::Links).
    pub(crate) held_until: Option<Instant>,
    /// Since when it has been sending indirect probes without having a link.
    pub(crate) unlinked_since: Option<Instant>,
    /// Whether it has had no link for so long that its change stream is not worth waiting for.
    pub(crate) lacks_stream: bool,
    pub(crate) view: Arc<NodeView>,
    /// Where the members in `view` are from. `None` until any have arrived.
    source: Option<Source>,
    /// The number of its open streams of changes. It exceeds one only for a moment.
    streams: usize,
    /// The room that its members take while no stream is open.
    reservation: Option<Reservation>,
    /// The number of its buckets, once that is known.
    buckets: Option<usize>,
    /// The last change in its newest checkpoint. `None` if it has none.
    checkpoint_change: Option<u64>,
    /// `None` unless this node has needed its present checkpoints.
    checkpoint: Option<Box<CheckpointReader>>,
    /// The keys whose last value was malformed.
    malformed: BTreeSet<String>,
    /// Whether any of its values was malformed. Only the first one is logged.
    warned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Stream,
    Checkpoint,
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
    /// The version from which on its state was last written anew. Earlier keys may have been dropped then.
    pub(crate) rewritten_at: u64,
    /// The memory that its state takes.
    pub(crate) bytes: usize,
    /// The keys and values that have changed since they were last read.
    pub(crate) changes: Vec<(String, String)>,
    /// Whether `changes` covers the buckets too.
    pub(crate) has_buckets: bool,
}

/// A value in gossip was not accepted.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("the number of buckets is invalid: {0:?}")]
    Buckets(String),
    #[error("topic record {0:?} does not exist")]
    Index(String),
    #[error("the number of the checkpoint is invalid: {0:?}")]
    Number(String),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot read topic record {0:x}")]
    Record(usize, #[source] RecordError),
    #[error("cannot read the node's addresses for clients")]
    Clients(#[source] ClientListenersError),
    #[error("a bucket comes before the number of buckets")]
    Early,
}

impl Peer {
    pub(crate) fn new(run: NodeRun, now: Instant) -> Self {
        Self {
            view: Arc::new(NodeView::new(run.clone())),
            run,
            version: 0,
            state: PeerState::Down,
            has_been_live: false,
            is_revoked: false,
            state_bytes: 0,
            turned_at: now,
            witnessed_heartbeat: 0,
            held_until: None,
            unlinked_since: None,
            lacks_stream: false,
            source: None,
            streams: 0,
            reservation: None,
            buckets: None,
            checkpoint_change: None,
            checkpoint: None,
            malformed: BTreeSet::new(),
            warned: false,
        }
    }

    /// Returns whether it goes up or down. A peer that has left stays so, and one that goes down is held.
    /// A peer goes up only once its members are known.
    pub(crate) fn set_live(&mut self, is_live: bool, hold: Duration, now: Instant) -> bool {
        self.state = match self.state {
            PeerState::Down if is_live && self.source.is_some() => PeerState::Live,
            PeerState::Live if !is_live => PeerState::Down,
            _ => return false,
        };
        self.turned_at = now;
        self.held_until = (!is_live).then_some(now + hold);
        true
    }

    /// Drops its members once they get no messages, so that they leave room for those of other peers.
    /// A stream that returns brings them again.
    pub(crate) fn release_members(&mut self) {
        let is_unused = match self.state {
            PeerState::Left => self.source.is_some(),
            _ => {
                self.source == Some(Source::Stream) && !self.is_routed() && !self.has_open_stream()
            }
        };
        if is_unused {
            Arc::make_mut(&mut self.view).members = Members::default();
            self.source = None;
            self.checkpoint = None;
        }
        self.reservation.take_if(|_| self.source.is_none());
    }

    /// Whether messages for its members are sent or queued.
    pub(crate) fn is_routed(&self) -> bool {
        self.state == PeerState::Live || self.held_until.is_some() || self.is_newcomer()
    }

    /// Whether its members have arrived before it has come up. Its messages may already need answers.
    fn is_newcomer(&self) -> bool {
        self.state == PeerState::Down && !self.has_been_live && self.is_streaming()
    }

    pub(crate) fn has_open_stream(&self) -> bool {
        self.streams > 0
    }

    fn is_streaming(&self) -> bool {
        self.has_open_stream() && self.source == Some(Source::Stream)
    }

    /// Counts a new stream of changes, and returns where it continues.
    pub(crate) fn open_stream(&mut self) -> Resumption {
        self.streams += 1;
        self.unlinked_since = None;
        self.lacks_stream = false;
        // A checkpoint may have left members out, so no stream continues from it.
        let members = (self.source == Some(Source::Stream)).then(|| Numbered {
            members: self.view.members.clone(),
            number: self.view.last_change,
        });
        let reservation = self.reservation.take();
        Resumption {
            members,
            reservation,
        }
    }

    /// Records the end of a stream. A new peer is then held, like one that goes down.
    pub(crate) fn close_stream(&mut self, reservation: Option<Reservation>, held_until: Instant) {
        let was_newcomer = self.is_newcomer();
        self.streams = self.streams.saturating_sub(1);
        self.reservation = reservation.filter(|_| !self.has_open_stream());
        if was_newcomer && !self.is_newcomer() {
            self.held_until = Some(held_until);
        }
    }

    /// Shows the members that a stream has brought, unless newer ones are shown.
    pub(crate) fn advance(&mut self, Numbered { members, number }: Numbered, now: Instant) {
        if self.source.is_none() || number >= self.view.last_change {
            self.source = Some(Source::Stream);
            self.checkpoint = None;
            let view = Arc::make_mut(&mut self.view);
            (view.members, view.last_change) = (members, number);
            self.show_version(now);
        }
    }

    /// Returns the version after which to read the buckets of a checkpoint with this number, or `None`
    /// if they are not needed.
    pub(crate) fn wants_buckets(&self, number: u64) -> Option<u64> {
        let is_newer = (number, true) > (self.view.last_change, self.source.is_some());
        let has_use = !self.is_streaming() && self.state != PeerState::Left;
        let read = self.checkpoint.as_ref().map_or(0, |reader| reader.version);
        (has_use && is_newer).then_some(read)
    }

    /// Whether the buckets of a known version have now been read, because its stream has ended.
    pub(crate) fn lacks_buckets(&self, seen: &ObservedNode) -> bool {
        let read = self.checkpoint.as_ref().map_or(0, |reader| reader.version);
        seen.has_buckets
            && seen.version == self.version
            && read < seen.version
            && self.buckets.is_some()
    }

    /// Applies its changed gossip state. Returns the number of malformed values, which change nothing.
    pub(crate) fn apply(&mut self, seen: &ObservedNode, now: Instant) -> u64 {
        self.version = seen.version;
        self.state_bytes = seen.bytes;
        self.checkpoint
            .take_if(|reader| reader.version < seen.rewritten_at);
        let was_left = self.state == PeerState::Left;
        let malformed = self.apply_values(&seen.changes);
        if self.state == PeerState::Left && !was_left {
            self.turned_at = now;
        }
        if let Some(buckets) = self.buckets.filter(|_| seen.has_buckets) {
            let reader = self
                .checkpoint
                .get_or_insert_with(|| CheckpointReader::new(buckets).into());
            reader.version = seen.version;
            self.source = Some(Source::Checkpoint);
            let view = Arc::make_mut(&mut self.view);
            view.members = reader.members.clone();
            view.last_change = self.checkpoint_change.unwrap_or(0);
        }
        self.show_version(now);
        malformed
    }

    fn apply_values(&mut self, changes: &[(String, String)]) -> u64 {
        let mut malformed = 0;
        // Buckets come last, because they need their number and the names.
        let mut changes: Vec<_> = changes.iter().collect();
        changes.sort_by_key(|(key, _)| (is_of_checkpoint(key), !key.starts_with(NAMES_PREFIX)));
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

    /// Marks the view as complete up to the current version, unless a value is malformed or the
    /// members are older than those in that version.
    fn show_version(&mut self, now: Instant) {
        if self.malformed.is_empty() && self.checkpoint_change <= Some(self.view.last_change) {
            let view = Arc::make_mut(&mut self.view);
            (view.version, view.shown_since) = (self.version, Some(now));
        }
    }

    fn apply_one(&mut self, key: &str, value: &str) -> Result<(), ValueError> {
        if key == LEFT_KEY && value == "1" {
            self.state = PeerState::Left;
        } else if key == BUCKETS_KEY {
            let is_valid = |count: &usize| {
                (1..=BUCKETS_MAX).contains(count) && self.buckets.is_none_or(|it| it == *count)
            };
            let count = value.parse().ok().filter(is_valid);
            self.buckets = Some(count.ok_or_else(|| ValueError::Buckets(value.into()))?);
        } else if key == CHECKPOINT_KEY {
            let number = (!value.is_empty()).then(|| value.parse()).transpose();
            self.checkpoint_change = number.map_err(|_| ValueError::Number(value.into()))?;
            self.checkpoint.take_if(|_| value.is_empty());
        } else if is_of_checkpoint(key) {
            let buckets = self.buckets.ok_or(ValueError::Early)?;
            let reader = self
                .checkpoint
                .get_or_insert_with(|| CheckpointReader::new(buckets).into());
            reader.apply(key, value)?;
        } else if let Some(number) = key.strip_prefix(RECORD_PREFIX) {
            let at = Some(key_index(number)).filter(|at| *at < RECORDS_MAX);
            let at = at.ok_or_else(|| ValueError::Index(number.into()))?;
            let record = topic_records::read(value);
            let record = record.map_err(|error| ValueError::Record(at, error))?;
            let records = &mut Arc::make_mut(&mut self.view).records;
            Arc::make_mut(records).replace(at, Arc::new(record));
        } else if key == CLIENTS_KEY {
            let listeners = ClientListeners::read(value).map_err(ValueError::Clients)?;
            Arc::make_mut(&mut self.view).listeners = Arc::new(listeners);
        } else if key == LACKS_KEY {
            Arc::make_mut(&mut self.view).lacks = value.into();
        }
        // Ignore any other key: a newer version wrote it.
        Ok(())
    }
}
