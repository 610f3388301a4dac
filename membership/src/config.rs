use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};

/// The longest gossip text of a bucket, in bytes. A node ignores longer ones from peers.
///
/// A gossip message has at most 65,507 bytes. A value that does not fit into one would never
/// arrive, and would block all later changes of its node.
pub const BUCKET_BYTES_MAX: usize = 48_000;

/// The greatest number of buckets of a node.
pub const BUCKETS_MAX: usize = 1_024;

/// Settings of a node's membership and gossip. Use the same on all nodes of a cluster.
///
/// Every field has a default, and its type enforces its bounds. [`check`](Self::check) enforces the
/// relations between fields.
///
/// ```
/// use tidings_membership::Config;
///
/// let mut config = Config::default();
/// assert!(config.check().is_ok());
/// config.interval = "2s".parse()?;
/// assert_eq!(
///     config.check().unwrap_err().to_string(),
///     "silence_min is 1s, but must be at least 2s, the interval: \
///      a node is silent between two rounds of gossip",
/// );
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How often a node probes a peer. It sets the pace of failure detection: a dead node is gone
    /// after about eight intervals. Default 250 ms, 10 ms to 10 s. A shorter interval finds failures
    /// sooner and costs traffic.
    pub interval: Time<10, 10_000>,
    /// How long a node gathers further changes after an update of its gossip state. Default 1 ms, up to
    /// 1 s. It delays topic descriptions, but not the subscriptions that linked peers get.
    pub coalesce: Time<0, 1_000>,
    /// How long a node must be silent before it can count as down. Default 1 s, from
    /// `interval` to 1 min, but a node always gets five intervals. Choose more than the longest pause
    /// of a healthy node. Beyond 32 nodes, the time grows with the square root of their number.
    pub silence_min: Time<0, 60_000>,
    /// How long the view lists a node that is down or has left. Default 10 min, at most 1 day, at least 1 s,
    /// eight intervals and `silence_min`. It lists at most 2,048 nodes that are down and 256 that have left,
    /// so a long time costs little. Afterwards only the address book remembers the node.
    pub dead_node_grace: Time<1_000, 86_400_000>,
    /// How often a node contacts a seed and two peers that are not live. Default 1 s, 10 ms
    /// to 10 min. This heals partitions that last longer than `dead_node_grace`; a
    /// longer interval heals them later.
    pub rejoin_interval: Time<10, 600_000>,
    /// The number of buckets that hold this node's topics in gossip. Default 128, 1 to 1,024.
    /// Gossip sends a changed bucket as a whole, so a change costs more bytes with fewer buckets. But each bucket has a
    /// signature, which every peer checks. Fewer than 128 leave less room in gossip. Nodes may use different numbers.
    pub buckets: Count<1, BUCKETS_MAX>,
    /// The most bytes that this node's memberships may count. Default 64,000,000, from 1,000 to
    /// 4,000,000,000. The default holds about
    /// 1,300,000 memberships, each of its own topic with a name of 20 letters. A join beyond it fails
    /// with [`JoinError::Full`](crate::JoinError::Full).
    pub memberships_bytes_max: Count<1_000, MEMBERSHIPS_BYTES_MAX>,
    /// The most bytes that the memberships of all other nodes together may count. Default 400,000,000, from
    /// 1,000 to 4,000,000,000. One node gets no more than it leaves free, so choose the sum of all nodes and
    /// the largest node once more. Beyond it, this node lacks the further memberships of a peer.
    pub peer_memberships_bytes_max: Count<1_000, MEMBERSHIPS_BYTES_MAX>,
    /// How many peers the address book remembers. Default 1,024, 1 to 100,000. A full book forgets
    /// the peers that have left, then those that have been down for longest, but no live one.
    pub address_book_max: Count<1, 100_000>,
    /// How many peers get an update of this node's gossip state directly. Default and maximum 1,024, minimum 1. The
    /// others learn of it through them, seconds later in a large cluster. Fewer peers cost this node
    /// less.
    pub eager_peers_max: Count<1, 1_024>,
    /// How many bytes of gossip updates a node sends per second, counting each once for each peer. Default
    /// 8 MiB, 64 KiB to 1 GiB. Further updates wait. Lower it if topic descriptions change often and
    /// links are slow. Subscriptions have a much smaller budget of their own.
    pub change_bytes_per_second_max: Count<65_536, { 1 << 30 }>,
}

/// Two fields of a [`Config`] contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A time is too short for the value of another field.
    #[error(
        "{field} is {}, but must be at least {}, {because}",
        tidings_bounds::format_duration(*.value), tidings_bounds::format_duration(*.min)
    )]
    TooShort {
        /// The name of the field in a config file.
        field: &'static str,
        /// Its value.
        value: Duration,
        /// The least value allowed.
        min: Duration,
        /// The reason for this minimum.
        because: &'static str,
    },
}

impl Config {
    /// Checks the relations between fields, which no single field's type can enforce.
    ///
    /// # Errors
    /// When `silence_min` is shorter than `interval`, or `dead_node_grace` is shorter than eight
    /// intervals or `silence_min`.
    pub fn check(&self) -> Result<(), ConfigError> {
        let interval = self.interval.get();
        let silence_min = ("silence_min", self.silence_min.get());
        let grace = ("dead_node_grace", self.dead_node_grace.get());
        at_least(
            silence_min,
            interval,
            "the interval: a node is silent between two rounds of gossip",
        )?;
        at_least(
            grace,
            interval * DETECTION_INTERVALS,
            "eight intervals: otherwise a node is forgotten before it counts as live",
        )?;
        at_least(
            grace,
            silence_min.1,
            "silence_min: otherwise a node is forgotten before it has been silent that long",
        )
    }
}

impl ConfigError {
    /// Returns the name of the wrong field in a config file.
    pub fn field(&self) -> &'static str {
        let Self::TooShort { field, .. } = self;
        field
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            interval: Time::of_ms::<250>(),
            coalesce: Time::of_ms::<1>(),
            silence_min: Time::of_ms::<1_000>(),
            dead_node_grace: Time::of_ms::<600_000>(),
            rejoin_interval: Time::of_ms::<1_000>(),
            buckets: Count::of::<128>(),
            memberships_bytes_max: Count::of::<64_000_000>(),
            peer_memberships_bytes_max: Count::of::<400_000_000>(),
            address_book_max: Count::of::<1_024>(),
            eager_peers_max: Count::MAX,
            change_bytes_per_second_max: Count::of::<{ 8 << 20 }>(),
        }
    }
}

fn at_least(
    (field, value): (&'static str, Duration),
    min: Duration,
    because: &'static str,
) -> Result<(), ConfigError> {
    if value >= min {
        return Ok(());
    }
    Err(ConfigError::TooShort {
        field,
        value,
        min,
        because,
    })
}

/// The most bytes that a node's memberships may take in gossip. Peers accept this much from one
/// node, besides signatures and keys.
pub(crate) const CHECKPOINT_BYTES_MAX: usize = 5_000_000;

const MEMBERSHIPS_BYTES_MAX: usize = 4_000_000_000;

/// The approximate number of silent intervals after which the failure
/// detector declares a node dead.
const DETECTION_INTERVALS: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Config, toml::de::Error> {
        toml::from_str(text)
    }

    fn refused(text: &str) -> (&'static str, String) {
        let error = read(text).unwrap().check().unwrap_err();
        (error.field(), error.to_string())
    }

    #[test]
    fn every_field_is_read_as_it_is_written() {
        let default = Config::default();
        let text = toml::to_string(&default).unwrap();
        assert_eq!(text.lines().count(), 11, "{text}");
        assert!(text.contains("dead_node_grace = \"10m\""), "{text}");
        assert_eq!(read(&text).unwrap(), default);
        assert_eq!(read("").unwrap(), default);
        let other = read("buckets = 7\ninterval = \"300ms\"").unwrap();
        assert_eq!(other.buckets.get(), 7);
        assert_eq!(other.interval.get(), Duration::from_millis(300));
    }

    #[test]
    fn unknown_and_out_of_bounds_settings_are_refused() {
        for text in [
            "bukets = 7",
            "buckets = 0",
            "memberships_bytes_max = 4_000_000_001",
            "interval = \"5ms\"",
            "coalesce = 2",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn conflicting_settings_are_reported_with_the_right_value() {
        assert_eq!(Config::default().check(), Ok(()));
        let (field, text) = refused("silence_min = \"200ms\"");
        assert_eq!(field, "silence_min");
        assert!(
            text.starts_with("silence_min is 200ms, but must be at least 250ms"),
            "{text}"
        );
        let (field, text) = refused("dead_node_grace = \"1900ms\"");
        assert_eq!(field, "dead_node_grace");
        assert!(text.contains("at least 2s, eight intervals"), "{text}");
        let (field, text) = refused("dead_node_grace = \"30s\"\nsilence_min = \"40s\"");
        assert_eq!(field, "dead_node_grace");
        assert!(text.contains("at least 40s, silence_min"), "{text}");
        let edge = "interval = \"1s\"\nsilence_min = \"8s\"\ndead_node_grace = \"8s\"";
        assert_eq!(read(edge).unwrap().check(), Ok(()));
    }
}
