//! The configuration of QUIC: both roles of an endpoint, and the limits of every link.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, AsyncUdpSocket, ClientConfig, Endpoint, MtuDiscoveryConfig, ServerConfig,
    TransportConfig, VarInt,
};

use crate::net::{Net, WallClock};
use crate::wire::LANES_MAX;
use crate::{Config, Local};

/// Creates an endpoint on a socket of this network. Without `server` it only dials.
pub(crate) fn endpoint(
    net: &dyn Net,
    server: Option<ServerConfig>,
    socket: Arc<dyn AsyncUdpSocket>,
) -> io::Result<Endpoint> {
    let mut config = net.endpoint_config();
    config
        .max_udp_payload_size(PACKET_BYTES_MAX)
        .map_err(io::Error::other)?;
    // The socket tells relayed packets from QUIC's own by this bit.
    config.grease_quic_bit(false);
    Endpoint::new_with_abstract_socket(config, server, socket, net.runtime())
}

pub(crate) fn server(
    config: &Config,
    crypto: QuicServerConfig,
    clock: Arc<WallClock>,
) -> ServerConfig {
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    server.transport_config(Arc::new(limits(config, MTU_STEP_MIN)));
    // A peer that moves dials anew. With migration, anyone who can replay its
    // packets could move it.
    server.migration(false);
    server.time_source(clock);
    server.max_incoming(INCOMING_MAX);
    server.incoming_buffer_size(INCOMING_BYTES_MAX);
    server.incoming_buffer_size_total(INCOMING_BYTES_TOTAL_MAX);
    server
}

/// Returns the configuration for dialling, with the same limits as `server`.
pub(crate) fn client(crypto: QuicClientConfig, server: &ServerConfig) -> ClientConfig {
    let mut client = ClientConfig::new(Arc::new(crypto));
    client.transport_config(server.transport.clone());
    client
}

/// Returns the limits for a link to this peer.
pub(crate) fn limits_for(config: &Config, peer: SocketAddr) -> TransportConfig {
    // Loopback nearly always carries the largest packet, so a full search for the MTU would only slow
    // down the handshakes.
    match peer.ip().to_canonical().is_loopback() {
        true => limits(config, LOOPBACK_MTU_STEP_MIN),
        false => limits(config, MTU_STEP_MIN),
    }
}

/// Returns the limits for a dial that is repeated often and rarely answered. It sends few packets.
pub(crate) fn limits_for_unlikely(config: &Config, peer: SocketAddr) -> TransportConfig {
    let mut limits = limits_for(config, peer);
    limits.initial_rtt(INITIAL_ROUND_TRIP_MAX);
    limits
}

/// Makes a link repeat its packets later. In a large cluster a late answer mostly comes from an
/// overloaded peer, and the early repetitions of hundreds of nodes would keep it overloaded.
pub(crate) fn repeat_later(limits: &mut TransportConfig, round_trip: Duration) {
    limits.initial_rtt(round_trip.clamp(INITIAL_ROUND_TRIP, INITIAL_ROUND_TRIP_MAX));
    // This keeps QUIC's usual allowance of 25 ms. Most packets are keep-alives here, and a delayed
    // acknowledgement would wake the peer a second time for each.
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(0));
    limits.ack_frequency_config(Some(acknowledgements));
}

/// Makes a link send single packets until the first one is acknowledged.
pub(crate) fn start_singly(limits: &mut TransportConfig, config: &Config) {
    let factory = config
        .congestion_control
        .factory(INITIAL_WINDOW_BYTES, true);
    limits.congestion_controller_factory(factory);
}

/// Returns the limits of a link, in both directions.
fn limits(config: &Config, mtu_step_min: u16) -> TransportConfig {
    let mut limits = TransportConfig::default();
    // The control stream and a change stream are bidirectional. Each lane is one unidirectional stream.
    limits.max_concurrent_bidi_streams(VarInt::from_u32(2));
    limits.max_concurrent_uni_streams(VarInt::from_u32(LANES_MAX.into()));
    limits.stream_receive_window(window(config.stream_window_bytes.get()));
    limits.receive_window(with_room(config.link_window_bytes.get()));
    // QUIC fixes its idle timeout and keep-alive in the handshake, but the right pace depends on the
    // number of links. So `link::monitor` keeps links alive, and closes the silent ones.
    limits.max_idle_timeout(None);
    // Nodes are usually close to each other. This matters only until the first round trip is
    // measured, and sets how soon a lost first packet is sent again.
    limits.initial_rtt(INITIAL_ROUND_TRIP);
    // Send few large packets instead of many small ones where the path allows it.
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);
    discovery.minimum_change(mtu_step_min);
    limits.mtu_discovery_config(Some(discovery));
    // On a fast link, acknowledging every second packet costs several percent of the throughput.
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS_MAX));
    acknowledgements.max_ack_delay(Some(ACKNOWLEDGEMENT_DELAY));
    limits.ack_frequency_config(Some(acknowledgements));
    limits.datagram_receive_buffer_size(None);
    let factory = config
        .congestion_control
        .factory(INITIAL_WINDOW_BYTES, false);
    limits.congestion_controller_factory(factory);
    limits
}

/// Returns the bytes that QUIC may hold unacknowledged for one link.
///
/// Lanes bound themselves, though each may exceed its window by its last frame.
/// QUIC's window is larger than all that, so the control stream never waits for lanes.
pub(crate) fn send_window(config: &Config, local: &Local) -> u64 {
    (config.unconfirmed_bytes_max() + lanes_excess(config, local) + CONTROL_ROOM_BYTES) as u64
}

/// Returns the bytes that QUIC may hold unread for a link that is up.
///
/// Lanes that wait for a change are not read. Even if all do, that change must find room.
pub(crate) fn receive_window(config: &Config, local: &Local) -> VarInt {
    with_room(config.link_window_bytes.get() + lanes_excess(config, local))
}

fn lanes_excess(config: &Config, local: &Local) -> usize {
    usize::from(config.lane_count()) * (local.frame_bytes_max + LANE_EXCESS_BYTES)
}

fn with_room(for_lanes: usize) -> VarInt {
    // QUIC announces free room only in steps of an eighth of the window.
    window(for_lanes + for_lanes / 4 + CONTROL_ROOM_BYTES)
}

fn window(bytes: usize) -> VarInt {
    VarInt::try_from(bytes).expect("a window within its bounds is a few GiB at most")
}

/// The part of a link's windows that is reserved for the control stream and the change stream.
const CONTROL_ROOM_BYTES: usize = 1 << 20;
/// More than a lane takes at once, besides its last frame.
const LANE_EXCESS_BYTES: usize = 512 << 10;
/// The largest UDP payload. quinn sends up to ten packets with one system call, and Linux takes
/// less than 64 KiB in one.
const PACKET_BYTES_MAX: u16 = 6_500;
/// quinn ends its search for the MTU when the next step would be smaller than this, and then tries
/// the largest packet. With the large step for loopback, that packet is the only one it tries.
const MTU_STEP_MIN: u16 = 20;
const LOOPBACK_MTU_STEP_MIN: u16 = PACKET_BYTES_MAX / 2;
/// quinn's default holds ten small packets, but not two large ones. One MTU probe would then block
/// everything else until it is acknowledged, and a close would never be sent.
const INITIAL_WINDOW_BYTES: u64 = 10 * PACKET_BYTES_MAX as u64;
/// The peer acknowledges after more packets than this, or after this delay. The delay is short,
/// because a small congestion window waits for it in each round trip.
const UNACKNOWLEDGED_PACKETS_MAX: u32 = 31;
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(1);
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(20);
const INITIAL_ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
/// The number of connection attempts that may wait for the acceptor. quinn ignores further ones.
const INCOMING_MAX: usize = 1024;
/// The bytes that quinn buffers for one waiting attempt after its first packet: the rest of
/// the ClientHello, which takes two packets, and their repetitions.
const INCOMING_BYTES_MAX: u64 = 8 << 10;
/// The bytes that quinn buffers for all waiting attempts.
const INCOMING_BYTES_TOTAL_MAX: u64 = 1 << 20;
