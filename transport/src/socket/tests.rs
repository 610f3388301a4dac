use std::collections::VecDeque;
use std::task::Waker;

use tidings_identity::NodeId;

use super::*;

/// A UDP socket that records what is sent, and returns the batches that a test has prepared.
#[derive(Debug, Default)]
struct Wire {
    sent: Mutex<Vec<(SocketAddr, Vec<u8>)>>,
    incoming: Mutex<VecDeque<(SocketAddr, Vec<Vec<u8>>)>>,
}

impl AsyncUdpSocket for Wire {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        unreachable!("the tests never wait")
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let packets = packets(transmit).map(|packet| (transmit.destination, packet.to_vec()));
        self.sent.lock().extend(packets);
        Ok(())
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let batches = std::mem::take(&mut *self.incoming.lock());
        for (index, (addr, packets)) in batches.iter().enumerate() {
            let (bytes, stride) = (packets.concat(), packets[0].len());
            buffers[index][..bytes.len()].copy_from_slice(&bytes);
            metas[index] = RecvMeta {
                addr: *addr,
                len: bytes.len(),
                stride,
                ..RecvMeta::default()
            };
        }
        match batches.len() {
            0 => Poll::Pending,
            count => Poll::Ready(Ok(count)),
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(addr(9))
    }
}

fn addr(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 7946).into()
}

fn name(node: u8) -> NodeId {
    format!("n{node}").parse().unwrap()
}

fn hop(node: u8) -> Hop {
    Hop {
        token: [node; 8],
        remote: addr(node),
        local_ip: None,
    }
}

/// Returns a socket with links to nodes 0 and 1.
fn relay(rate: u64) -> (Socket, Arc<Wire>) {
    let wire = Arc::<Wire>::default();
    let socket = Socket::new(wire.clone(), rate);
    (0..2).for_each(|node| socket.hops.lock().add(&name(node), hop(node)));
    (socket, wire)
}

fn wrapped(leg: Leg, link: u8, far_end: u32, packet: &[u8]) -> Vec<u8> {
    let token = [link; 8];
    [
        &RelayHeader {
            leg,
            token,
            far_end,
        }
        .encode(),
        packet,
    ]
    .concat()
}

/// Lets batches arrive, and returns the packets that QUIC gets.
fn deliver(
    socket: &Socket,
    wire: &Wire,
    batches: Vec<(u8, Vec<Vec<u8>>)>,
) -> Vec<(SocketAddr, Vec<u8>)> {
    let batches = batches
        .into_iter()
        .map(|(from, packets)| (addr(from), packets));
    wire.incoming.lock().extend(batches);
    let (mut memory, mut metas) = ([[0; 2_000]; 4], [RecvMeta::default(); 4]);
    let mut buffers = memory.each_mut().map(|buffer| IoSliceMut::new(buffer));
    let (mut cx, mut received) = (Context::from_waker(Waker::noop()), Vec::new());
    while let Poll::Ready(count) = socket.poll_recv(&mut cx, &mut buffers, &mut metas) {
        for (meta, buffer) in metas.iter().zip(&buffers).take(count.unwrap()) {
            let packets = buffer[..meta.len].chunks(meta.stride);
            received.extend(packets.map(|packet| (meta.addr, packet.to_vec())));
        }
    }
    received
}

#[test]
fn mixed_batch_is_sorted_and_keeps_its_order() {
    let (socket, wire) = relay(1 << 20);
    let plain = |number: u8| vec![0x40 + number; 16];
    let mixed = vec![
        plain(2),
        wrapped(Leg::ToRelay, 0, 1, b"abc"),
        wrapped(Leg::FromRelay, 0, 7, b"def"),
        wrapped(Leg::FromRelay, 0, 7, b"g"),
    ];
    let received = deliver(
        &socket,
        &wire,
        vec![(0, vec![plain(1)]), (0, mixed), (0, vec![plain(3)])],
    );
    let relayed = socket.address(Route::relayed(0, 7).unwrap());
    let expected = [
        (addr(0), plain(1)),
        (addr(0), plain(2)),
        (relayed, b"def".to_vec()),
        (relayed, b"g".to_vec()),
        (addr(0), plain(3)),
    ];
    assert_eq!(received, expected);
    assert_eq!(
        *wire.sent.lock(),
        [(addr(1), wrapped(Leg::FromRelay, 1, 0, b"abc"))]
    );
    assert_eq!(
        socket.describe(relayed),
        (LinkPath::Relay(name(0)), addr(0))
    );
}

#[test]
fn relay_serves_only_linked_peers_and_sends_only_to_them() {
    let (socket, wire) = relay(1 << 20);
    let is_served = |from, link, far_end| {
        let packets = [Leg::ToRelay, Leg::FromRelay].map(|leg| wrapped(leg, link, far_end, b"x"));
        let received = deliver(&socket, &wire, vec![(from, packets.into())]);
        (wire.sent.lock().pop().is_some(), !received.is_empty())
    };
    assert_eq!(is_served(0, 0, 1), (true, true));
    assert_eq!(is_served(0, 5, 1), (false, false), "a guessed token");
    assert_eq!(is_served(5, 0, 1), (false, false), "a stolen token");
    assert_eq!(
        is_served(0, 0, u32::MAX),
        (false, false),
        "an unknown far end"
    );
    socket.hops.lock().remove(&hop(1));
    assert_eq!(
        is_served(0, 0, 1),
        (false, true),
        "the far end has lost its link"
    );
    assert_eq!(
        is_served(1, 1, 0),
        (false, false),
        "the sender has lost its link"
    );
}

#[tokio::test(start_paused = true)]
async fn relay_keeps_to_its_budget_and_gives_way_to_its_own_frames() {
    let forwarded_in_a_second = async |budget, own_rate: Option<u64>| {
        let (socket, wire) = relay(budget);
        for _ in 0..1_000 {
            if let Some(rate) = own_rate {
                socket.hops.lock().give_way(&name(1), rate, Instant::now());
            }
            let batch = (0, vec![wrapped(Leg::ToRelay, 0, 1, &[0; 987])]);
            deliver(&socket, &wire, vec![batch; 4]);
            tokio::time::advance(std::time::Duration::from_millis(1)).await;
        }
        let stats = socket.counters.snapshot();
        assert_eq!(
            stats.relay_bytes_forwarded + stats.relay_bytes_dropped,
            4_000_000
        );
        stats.relay_bytes_forwarded / 500_000
    };
    assert_eq!(forwarded_in_a_second(1 << 30, None).await, 8);
    assert_eq!(forwarded_in_a_second(2_000_000, None).await, 4);
    assert_eq!(forwarded_in_a_second(1 << 30, Some(4_000_000)).await, 2);
    assert_eq!(forwarded_in_a_second(0, None).await, 0);
}
