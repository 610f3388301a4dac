//! The socket under QUIC. It sends each packet on one of three paths: directly over UDP, through a
//! TCP tunnel, or through a peer that relays it. It also relays the packets of peers.
//!
//! QUIC knows only addresses, so each tunnel and each relayed path has a [`Route`] that looks like
//! one. A connection therefore never changes its path. The socket never reads a QUIC packet, never
//! chooses a path, and never dials.

mod allowance;
mod arrivals;
mod batches;
mod hops;
pub(crate) mod route;
pub(crate) mod tunnels;

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::Instant;

use crate::LinkPath;
use crate::stats::Counters;
use crate::wire::relay::{Leg, RelayHeader};
use arrivals::Arrivals;
use hops::Hops;
use route::Route;
use tunnels::Tunnels;

pub(crate) use hops::Hop;

#[derive(Debug)]
pub(crate) struct Socket {
    udp: Arc<dyn AsyncUdpSocket>,
    /// QUIC then writes IPv4 addresses in their IPv6 form.
    is_ipv6: bool,
    pub(crate) hops: Mutex<Hops>,
    pub(crate) tunnels: Tunnels,
    arrivals: Mutex<Arrivals>,
    pub(crate) counters: Arc<Counters>,
}

impl Socket {
    /// Wraps a UDP socket. The node relays at most `relay_rate` bytes a second.
    pub(crate) fn new(udp: Arc<dyn AsyncUdpSocket>, relay_rate: u64) -> Self {
        Self {
            is_ipv6: udp.local_addr().is_ok_and(|addr| addr.is_ipv6()),
            udp,
            hops: Mutex::new(Hops::new(relay_rate)),
            tunnels: Tunnels::default(),
            arrivals: Mutex::default(),
            counters: Arc::default(),
        }
    }

    /// Returns the address under which QUIC knows a route.
    pub(crate) fn address(&self, route: Route) -> SocketAddr {
        route.address(self.is_ipv6)
    }

    /// Returns the path behind an address of QUIC, and the real address from which its packets come.
    pub(crate) fn describe(&self, addr: SocketAddr) -> (LinkPath, SocketAddr) {
        match Route::of(addr) {
            None => (LinkPath::Direct, addr),
            Some(Route::Tunnel(id)) => (LinkPath::Tcp, self.tunnels.remote(id).unwrap_or(addr)),
            Some(Route::Relayed { relay, .. }) => {
                let known = self.hops.lock().by_number(relay);
                let Some((name, hop)) = known else {
                    return (LinkPath::Direct, addr);
                };
                let remote = hop.map_or(addr, |hop| self.describe(hop.remote).1);
                (LinkPath::Relay(name), remote)
            }
        }
    }

    /// Accepts packets from one sender. Forwards those that are for another node, and queues the
    /// others for QUIC.
    pub(crate) fn receive(&self, meta: &RecvMeta, mut packets: &mut [u8]) {
        let stride = meta.stride.max(1);
        while let Some(first) = packets.chunks(stride).next() {
            let header = RelayHeader::read(first);
            let is_alike = |packet: &&[u8]| RelayHeader::read(packet) == header;
            let bytes = packets
                .chunks(stride)
                .take_while(is_alike)
                .map(<[u8]>::len)
                .sum();
            let alike;
            (alike, packets) = packets.split_at_mut(bytes);
            match header {
                None => self.arrivals.lock().push(*meta, alike.to_vec()),
                Some(header) if header.leg == Leg::ToRelay => self.forward(meta, header, alike),
                Some(header) => self.accept_relayed(meta, header, alike),
            }
        }
    }

    /// Relays packets with the same header. They are dropped if they cannot leave at once, so they
    /// never queue in front of this node's own.
    fn forward(&self, meta: &RecvMeta, header: RelayHeader, packets: &mut [u8]) {
        let (bytes, stride, mut hops) = (packets.len(), meta.stride, self.hops.lock());
        let Some(sender) = hops.authenticate(header.token, meta.addr) else {
            return;
        };
        let target = hops.admit(header.far_end, bytes, Instant::now());
        drop(hops);
        let Some(target) = target else {
            self.counters
                .relay_bytes_dropped
                .fetch_add(bytes as u64, Relaxed);
            return;
        };
        let header = RelayHeader {
            leg: Leg::FromRelay,
            token: target.token,
            far_end: sender,
        };
        for packet in packets.chunks_mut(stride) {
            packet[..RelayHeader::BYTES].copy_from_slice(&header.encode());
        }
        // A lone large packet may probe the MTU, and be too large for the next link. If Linux refuses
        // it as part of a batch, quinn gives up batches for good.
        let batch = match bytes >= 2 * stride {
            true => self.udp.max_transmit_segments(),
            false => 1,
        };
        for contents in packets.chunks(batch * stride) {
            let transmit = Transmit {
                destination: target.remote,
                ecn: meta.ecn,
                contents,
                segment_size: (contents.len() > stride).then_some(stride),
                src_ip: target.local_ip,
            };
            let counter = match self.try_send(&transmit) {
                Ok(()) => &self.counters.relay_bytes_forwarded,
                Err(_) => &self.counters.relay_bytes_dropped,
            };
            counter.fetch_add(contents.len() as u64, Relaxed);
        }
    }

    /// Queues packets that a relay has forwarded to this node, without their headers.
    fn accept_relayed(&self, meta: &RecvMeta, header: RelayHeader, packets: &[u8]) {
        let relay = self.hops.lock().authenticate(header.token, meta.addr);
        let Some(route) = relay.and_then(|relay| Route::relayed(relay, header.far_end)) else {
            return;
        };
        let mut inner = Vec::with_capacity(packets.len());
        for packet in packets.chunks(meta.stride) {
            inner.extend_from_slice(&packet[RelayHeader::BYTES..]);
        }
        let meta = RecvMeta {
            addr: self.address(route),
            stride: meta.stride - RelayHeader::BYTES,
            dst_ip: None,
            ..*meta
        };
        self.arrivals.lock().push(meta, inner);
    }

    /// Sends packets to a relay. Without a link to it they are lost, and QUIC repeats them.
    fn send_through(&self, relay: u32, far_end: u32, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(hop) = self.hops.lock().hop(relay) else {
            return Ok(());
        };
        let header = RelayHeader {
            leg: Leg::ToRelay,
            token: hop.token,
            far_end,
        };
        let packets = packets(transmit);
        let bytes = transmit.contents.len() + packets.len() * RelayHeader::BYTES;
        let mut contents = Vec::with_capacity(bytes);
        for packet in packets {
            contents.extend_from_slice(&header.encode());
            contents.extend_from_slice(packet);
        }
        self.try_send(&Transmit {
            destination: hop.remote,
            ecn: transmit.ecn,
            contents: &contents,
            segment_size: transmit
                .segment_size
                .map(|bytes| bytes + RelayHeader::BYTES),
            src_ip: hop.local_ip,
        })
    }
}

impl AsyncUdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match Route::of(transmit.destination) {
            None => self.udp.try_send(transmit),
            Some(Route::Relayed { relay, far_end }) => self.send_through(relay, far_end, transmit),
            Some(Route::Tunnel(id)) => {
                self.tunnels.send(id, packets(transmit));
                Ok(())
            }
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let read = self.udp.poll_recv(cx, buffers, metas)?;
        let mut has_queued = self.arrivals.lock().has_packets(cx);
        if let Poll::Ready(count) = read {
            batches::join(buffers, &mut metas[..count]);
            for (meta, buffer) in metas.iter_mut().zip(buffers.iter_mut()).take(count) {
                let packets = &mut buffer[..meta.len];
                let mut each = packets.chunks(meta.stride.max(1));
                // Once a packet is queued, later ones must not overtake it.
                if has_queued || each.any(|packet| RelayHeader::read(packet).is_some()) {
                    self.receive(meta, packets);
                    meta.len = 0;
                    has_queued = self.arrivals.lock().has_packets(cx);
                }
            }
        }
        if !has_queued {
            return read.map(Ok);
        }
        let kept = match read {
            Poll::Ready(count) => metas[..count].iter().rposition(|meta| meta.len > 0),
            Poll::Pending => None,
        };
        let kept = kept.map_or(0, |last| last + 1);
        let taken = self
            .arrivals
            .lock()
            .take(&mut buffers[kept..], &mut metas[kept..]);
        Poll::Ready(Ok(kept + taken))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.udp).create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.udp.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}

fn packets<'a>(transmit: &Transmit<'a>) -> std::slice::Chunks<'a, u8> {
    let bytes = transmit.segment_size.unwrap_or(transmit.contents.len());
    transmit.contents.chunks(bytes.max(1))
}

#[cfg(test)]
mod tests;
