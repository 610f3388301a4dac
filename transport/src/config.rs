use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};
use tidings_identity::Incarnation;

use crate::wire::LANES_MAX;
use crate::wire::control::CONTROL_BYTES_MAX;
use crate::wire::frame::LENGTH_BYTES;
use crate::{Budget, CongestionControl, Proxy};

/// The settings of a node's links. The nodes of a cluster may differ in all of them.
///
/// The defaults suit local and long paths. Each field checks its own bounds, and [`check`](Self::check) checks
/// what several fields must fulfil together.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The number of data lanes to each peer, over which publishers are spread: 1 to 16, default 4.
    /// More lanes let more large messages travel side by side. Each lane costs two tasks and a
    /// stream on every link.
    pub lanes: Count<1, { LANES_MAX as usize }>,

    /// The bytes that may wait in the outbound buffer of one lane to one peer: 1 KiB to 2 GiB and
    /// at least the largest frame + 4, default 16 MiB. One publisher may hold as much of it as is
    /// left free. A frame that finds no room is dropped and counted. Worst-case memory is this
    /// times lanes times peers.
    pub outbound_bytes_max: Count<{ 1 << 10 }, { 1 << 31 }>,

    /// The largest gossip message that this node sends, in bytes: 1 KiB to 1 MiB, default 128 KiB. It drops
    /// longer ones, so choose at least 64 KiB.
    pub control_bytes_max: Count<{ 1 << 10 }, CONTROL_BYTES_MAX>,

    /// A link on which nothing arrives for this long, although the peer owes an answer, is lost: 100
    /// ms to 5 min, default 5 s. A shorter time notices a dead peer earlier, but gives up sooner in a
    /// short disturbance. A node waits at least 75 ms for each of its peers, up to 15 s.
    pub idle_timeout: Time<100, 300_000>,

    /// The interval of the packets that keep an otherwise silent link alive: 10 ms to 150 s and at
    /// most half of `idle_timeout`, default 1 s. A longer interval saves packets, but fewer of them
    /// may get lost before the link counts as lost. With more than two links the interval grows in
    /// proportion to their number, up to 25 s, so that an idle node's cost stays the same.
    pub keep_alive: Time<10, 150_000>,

    /// The time for each of the two steps of a handshake, TLS and the nodes' introductions: 50 ms
    /// to 1 min, default 3 s. A step takes one or two round trips. A shorter time dials again sooner,
    /// but never reaches a peer that is further away. A stranger's failed handshake keeps its slot,
    /// one of 256 for incoming handshakes, until this time is over. The second step may take up to
    /// four times as long if the first was slow, or the node has many peers.
    pub handshake_timeout: Time<50, 60_000>,

    /// The wait after the first failed dial: 1 ms to 1 h, default 50 ms. It doubles with each
    /// failure up to `redial_max`. The actual wait is a random 50 to 100 % of it, so that nodes do
    /// not dial in step.
    pub redial_min: Time<1, 3_600_000>,

    /// The longest wait between two dials: 1 ms to 1 h and at least `redial_min`, default 1 s. It
    /// bounds how long a link may take to come back after a partition. For a peer that has been down
    /// for long, the wait grows to eight times as much.
    pub redial_max: Time<1, 3_600_000>,

    /// The bytes that a peer may send on one stream before this node has read them: 64 KiB to 1
    /// GiB, default 16 MiB. It limits the speed of one lane to this many bytes per round trip.
    pub stream_window_bytes: Count<{ 64 << 10 }, { 1 << 30 }>,

    /// The bytes that a peer may send on all lanes of a link before this node has read them: 64
    /// KiB to 1 GiB, default 16 MiB. It bounds the memory for reassembly after packet loss. On
    /// top of it, a link has room for one message in each lane, a quarter more, and 1 MiB.
    pub link_window_bytes: Count<{ 64 << 10 }, { 1 << 30 }>,

    /// The most bytes that a link has sent and the peer has not confirmed: 64 KiB to 1 GiB, default
    /// 16 MiB, and never more than `link_window_bytes` in effect. Below it, the window follows the
    /// measured rate and round trip. It limits the speed of a link to this many bytes per round trip,
    /// so raise all three windows on both nodes for a path that holds more.
    pub send_window_bytes: Count<{ 64 << 10 }, { 1 << 30 }>,

    /// How long a node keeps the routes of a peer that is down, and queues its broadcasts: up to
    /// 1 h, default 30 s. If the peer returns in time, it misses nothing. A longer time bridges longer
    /// outages, but reports the gap of a crashed node later. With 0, nothing is held.
    pub hold: Time<0, 3_600_000>,

    /// How a link finds the speed of its path: `adaptive` (default), `cubic`, `bbr` or `new-reno`.
    /// `adaptive` keeps its speed under random packet loss, and keeps the queues of the network
    /// short. Choose `cubic` to behave exactly like most TCP connections. Each node chooses for what
    /// it sends.
    pub congestion_control: CongestionControl,

    /// The bytes a second that this node forwards between peers that cannot reach each other: up to
    /// 2 GiB, default 128 MiB. Choose less than the node's uplink carries, or what you want to pay for.
    /// With 0 the node does not relay, but still uses other relays.
    pub relay_bytes_per_second_max: Count<0, { 1 << 31 }>,

    /// Whether links may run over TCP where UDP gets no answer, default true. The node then also listens
    /// on the TCP port with the number of its UDP port. Turn it off if another program needs that port.
    pub tcp: bool,

    /// The HTTP proxy for links over TCP, as in `http://user:password@proxy.example:3128`. Set it if
    /// the network allows no other connections to the outside. The proxy must allow `CONNECT` to the
    /// ports of the peers. Where it fails, the node tries plain TCP. By default the program `tidings`
    /// follows `HTTPS_PROXY` and `NO_PROXY` once plain TCP has failed.
    pub proxy: Option<Proxy>,

    /// Whether links may run over UDP, default true. Turn it off in a network that throttles UDP, so
    /// that all links of this node run over TCP.
    pub udp: bool,
}

/// The facts about its node that a transport needs besides the settings.
#[derive(Debug, Clone)]
pub struct Local {
    /// The address of the UDP socket. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// The address at which other nodes reach this one. By default it is the address that
    /// `listen` was bound to. Set it if that one is unspecified (`0.0.0.0`, `::`) or behind
    /// address translation. Port 0 stands for the port of the socket.
    pub advertise: Option<SocketAddr>,
    /// The incarnation of the node. It must be higher than all earlier ones under the same name.
    /// Peers close their links to a lower incarnation, and accept no lower one afterwards.
    pub incarnation: Incarnation,
    /// The size of the largest frame, sent or received, in bytes: 1 byte to 256 MiB. Peers
    /// learn it, and refuse to send a larger one. If one arrives nevertheless, it is skipped and counted as lost.
    pub frame_bytes_max: usize,
    /// The budget against which the frames in all lanes count.
    pub budget: Arc<Budget>,
}

/// An error in settings that do not fit together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
#[non_exhaustive]
pub struct ConfigError {
    /// The name of the field of [`Config`].
    pub field: &'static str,
    /// The problem with the value, and which values are right.
    pub problem: String,
}

impl Config {
    /// Checks the settings that depend on each other. `frame_bytes_max` is the size of the node's
    /// largest frame, sent or received.
    ///
    /// # Errors
    /// Names the first field that does not fit the others.
    pub fn check(&self, frame_bytes_max: usize) -> Result<(), ConfigError> {
        let Self {
            outbound_bytes_max,
            idle_timeout,
            keep_alive,
            redial_min,
            redial_max,
            ..
        } = self;
        let frame_bytes = frame_bytes_max.saturating_add(LENGTH_BYTES);
        let (field, problem) = if outbound_bytes_max.get() < frame_bytes {
            let bound = format!("at least {frame_bytes}, the largest frame");
            (
                "outbound_bytes_max",
                problem(outbound_bytes_max, "too low", &bound),
            )
        } else if keep_alive.get() > idle_timeout.get() / 2 {
            let bound = format!("at most half of idle_timeout, {idle_timeout}");
            ("keep_alive", problem(keep_alive, "too long", &bound))
        } else if redial_max < redial_min {
            let bound = format!("at least redial_min, {redial_min}");
            ("redial_max", problem(redial_max, "too short", &bound))
        } else if !self.udp && !self.tcp {
            ("udp", "it cannot be off while tcp is off too".to_owned())
        } else {
            return Ok(());
        };
        Err(ConfigError { field, problem })
    }

    /// Returns the most bytes that the lanes of a link may have unconfirmed. It leaves room for the
    /// control stream in the receive window of a peer with the same settings.
    pub(crate) fn unconfirmed_bytes_max(&self) -> usize {
        let for_lanes = self.link_window_bytes.get();
        self.send_window_bytes.get().min(for_lanes)
    }

    /// Returns the number of lanes as Hello carries it.
    pub(crate) fn lane_count(&self) -> u8 {
        u8::try_from(self.lanes.get()).expect("lanes are bounded by a number that is one byte")
    }
}

fn problem(value: &dyn Display, fault: &str, bound: &str) -> String {
    format!("{value} is {fault}: it must be {bound}")
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lanes: Count::of::<4>(),
            outbound_bytes_max: Count::of::<{ 16 << 20 }>(),
            control_bytes_max: Count::of::<{ 128 << 10 }>(),
            idle_timeout: Time::of_ms::<5_000>(),
            keep_alive: Time::of_ms::<1_000>(),
            handshake_timeout: Time::of_ms::<3_000>(),
            redial_min: Time::of_ms::<50>(),
            redial_max: Time::of_ms::<1_000>(),
            stream_window_bytes: Count::of::<{ 16 << 20 }>(),
            link_window_bytes: Count::of::<{ 16 << 20 }>(),
            send_window_bytes: Count::of::<{ 16 << 20 }>(),
            hold: Time::of_ms::<30_000>(),
            congestion_control: CongestionControl::default(),
            relay_bytes_per_second_max: Count::of::<{ 128 << 20 }>(),
            tcp: true,
            proxy: None,
            udp: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME_BYTES_MAX: usize = 1 << 20;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::default().check(FRAME_BYTES_MAX), Ok(()));
    }

    #[test]
    fn conflicting_settings_are_reported_with_their_limit() {
        let error = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.check(FRAME_BYTES_MAX).unwrap_err().to_string()
        };
        assert_eq!(
            error(|c| c.outbound_bytes_max = Count::of::<{ 1 << 20 }>()),
            "outbound_bytes_max: 1048576 is too low: it must be at least 1048580, the largest frame"
        );
        assert_eq!(
            error(|c| c.keep_alive = Time::of_ms::<2_501>()),
            "keep_alive: 2s 501ms is too long: it must be at most half of idle_timeout, 5s"
        );
        assert_eq!(
            error(|c| c.redial_max = Time::of_ms::<49>()),
            "redial_max: 49ms is too short: it must be at least redial_min, 50ms"
        );
    }

    #[test]
    fn config_survives_serialisation() {
        let config = Config {
            lanes: Count::of::<7>(),
            redial_max: Time::of_ms::<1_500>(),
            ..Config::default()
        };
        let text = toml::to_string(&config).unwrap();
        assert!(text.contains("redial_max = \"1s 500ms\""), "{text}");
        assert_eq!(toml::from_str(&text), Ok(config));
        let unknown = toml::from_str::<Config>("lane = 3")
            .unwrap_err()
            .to_string();
        assert!(unknown.contains("unknown field `lane`"), "{unknown}");
        let bounds = toml::from_str::<Config>("lanes = 17").unwrap_err();
        assert!(bounds.to_string().contains("17 is not within 1 to 16"));
    }
}
