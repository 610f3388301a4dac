//! The last value of a topic, on every node: its kept message, its description with a schema, and the settings of its history.
//!
//! Each kind is one last-writer-wins map. A value is identified by its time and its node, and a
//! later value replaces an earlier one. So nodes agree once they have the same values, in whatever
//! order these arrive. New values come over lanes and by gossip, and [repair] brings those that a
//! node lacks. This module never delivers a message: [kept](super::kept) does.

mod descriptions;
pub(crate) mod life;
pub(crate) mod map;
pub(crate) mod repair;
pub(crate) mod value;

use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::Notify;

use self::map::{Bounds, LastValueMap};
use self::repair::{MapKind, Offers};
use self::value::micros;
use crate::core::clock::Clock;

/// The last values that a node has.
#[derive(Debug)]
pub(crate) struct LastValues {
    /// Subscribing and delivering hold this lock too. So a new subscriber gets a message either
    /// from here or from its publisher, and not from both.
    pub(crate) kept: RwLock<LastValueMap>,
    pub(crate) schemas: RwLock<LastValueMap>,
    pub(crate) history: RwLock<LastValueMap>,
    /// Signals that repair has changed `schemas`.
    pub(crate) schemas_repaired: Notify,
    /// The peers that may have values which this node lacks.
    pub(crate) offers: Offers,
    clock: Clock,
}

impl LastValues {
    pub(crate) fn new(clock: Clock) -> Self {
        let kept = Bounds {
            values_max: KEPT_MAX,
            bytes_max: KEPT_BYTES_MAX,
        };
        let schemas = Bounds {
            values_max: 1_024,
            bytes_max: 4 << 20,
        };
        let history = Bounds {
            values_max: 20_000,
            bytes_max: 16 << 20,
        };
        Self {
            kept: RwLock::new(LastValueMap::new(kept)),
            schemas: RwLock::new(LastValueMap::new(schemas)),
            history: RwLock::new(LastValueMap::new(history)),
            schemas_repaired: Notify::new(),
            offers: Offers::default(),
            clock,
        }
    }

    pub(crate) fn map(&self, kind: MapKind) -> &RwLock<LastValueMap> {
        match kind {
            MapKind::Kept => &self.kept,
            MapKind::Schemas => &self.schemas,
            MapKind::History => &self.history,
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        micros(self.clock.unix())
    }
}

/// The longest time that a publisher can name for a kept message.
pub(crate) const KEEP_MAX: Duration = Duration::from_secs(30 * 86_400);
/// The bounds of kept messages are not configurable, because nodes agree only if all have the same.
pub(crate) const KEPT_MAX: usize = 10_000;
pub(crate) const KEPT_BYTES_MAX: usize = 32 << 20;
