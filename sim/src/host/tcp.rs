//! The TCP of the hosts' kernels, which goes on while a node is frozen.
//!
//! Segments take the same paths as datagrams. A lost segment holds up all later ones, and is repeated
//! with a growing pause. A host that has crashed is silent, and resets its connections once it is back.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tidings_transport::{ByteStream, StreamListener};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use crate::network::Network;

/// The TCP port of one incarnation of a host.
#[derive(Debug)]
pub(super) struct Listener(pub(super) mpsc::Receiver<(DuplexStream, SocketAddr)>);

impl StreamListener for Listener {
    fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        match self.0.poll_recv(cx) {
            Poll::Ready(Some((stream, addr))) => Poll::Ready(Ok((Box::new(stream), addr))),
            _ => Poll::Pending,
        }
    }
}

/// Opens a connection from a host. It keeps trying for as long as nothing answers.
pub(super) async fn connect(
    network: Arc<Network>,
    host: usize,
    target: SocketAddr,
) -> io::Result<Box<dyn ByteStream>> {
    let client = (host, network.port(host).ok_or(io::ErrorKind::NetworkDown)?);
    let mut pause = SYN_PAUSE;
    let server = loop {
        if let Some(server) = shake_hands(&network, host, target).await {
            break server;
        }
        sleep(pause).await;
        pause *= 2;
    };
    let (dialled, client_kernel) = duplex(BUFFER_BYTES);
    let (accepted, server_kernel) = duplex(BUFFER_BYTES);
    network
        .accept(host, server.0, accepted)
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    TaskTracker::new().spawn(async move {
        let (from_client, to_client) = split(client_kernel);
        let (from_server, to_server) = split(server_kernel);
        tokio::try_join!(
            carry(&network, [client, server], from_client, to_server),
            carry(&network, [server, client], from_server, to_client),
        )
    });
    Ok(Box::new(dialled))
}

/// A host, and the number of the port that it had when the connection began.
type End = (usize, u64);

async fn shake_hands(network: &Network, client: usize, target: SocketAddr) -> Option<End> {
    let server = Network::host(target).filter(|host| network.local_addr(*host) == target)?;
    let port = network.port(server)?;
    sleep_until(network.send_segment(client, server, 0)?).await;
    sleep_until(network.send_segment(server, client, 0)?).await;
    Some((server, port))
}

/// Carries one direction of a connection. An empty segment ends it, and an error resets both directions.
async fn carry(
    network: &Network,
    ends: [End; 2],
    mut source: impl AsyncRead + Unpin,
    mut sink: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (window, mut in_flight) = mpsc::channel(BUFFER_BYTES / SEGMENT_BYTES);
    let send = async move {
        loop {
            let mut segment = Vec::with_capacity(SEGMENT_BYTES);
            let bytes = source.read_buf(&mut segment).await?;
            let arrival = transmit(network, ends, bytes).await?;
            if window.send((arrival, segment)).await.is_err() || bytes == 0 {
                return Ok(());
            }
        }
    };
    let deliver = async {
        while let Some((arrival, segment)) = in_flight.recv().await {
            sleep_until(arrival).await;
            // If the receiver has closed its end, the other direction reports that.
            let _ = sink.write_all(&segment).await;
        }
        sink.shutdown().await
    };
    tokio::try_join!(send, deliver).map(drop)
}

/// Repeats a segment until it gets through. Returns the time of its arrival.
async fn transmit(network: &Network, [from, to]: [End; 2], bytes: usize) -> io::Result<Instant> {
    let mut pause = RETRANSMIT_PAUSE;
    loop {
        // This stands in for congestion control.
        if let Some(at) = network.congested_until(from.0, to.0) {
            sleep_until(at).await;
        }
        if network.port(from.0) == Some(from.1)
            && let Some(port) = network.port(to.0)
            && let Some(arrival) = network.send_segment(from.0, to.0, bytes)
        {
            return (port == to.1)
                .then_some(arrival)
                .ok_or(io::ErrorKind::ConnectionReset.into());
        }
        sleep(pause).await;
        pause *= 2;
    }
}

const SEGMENT_BYTES: usize = 1_200;
/// The size of a socket's buffers and of the window. A writer waits while they are full.
const BUFFER_BYTES: usize = 128 << 10;
/// The first pauses, as on Linux.
const SYN_PAUSE: Duration = Duration::from_secs(1);
const RETRANSMIT_PAUSE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::network::conditions::Conditions;
    use crate::network::topology::Topology;

    #[tokio::test(start_paused = true)]
    async fn stream_survives_loss_and_a_cut_but_not_a_restart() {
        let wait = Duration::from_secs(30);
        let network = Network::new(1, 2, &Topology::default());
        let lossy = Conditions {
            loss: 0.1,
            jitter_ms: 50.0,
            ..Conditions::default()
        };
        network.set(None, None, &lossy);
        (0..2).for_each(|host| _ = network.plug(host));
        let dial = || connect(network.clone(), 0, Network::addr(1));
        assert!(dial().await.is_err());
        let mut listener = network.listen(1);
        let mut client = dial().await.unwrap();
        let (mut server, _) = listener.recv().await.unwrap();

        network.cut_one_way(1, 0);
        let sent: Vec<_> = (0..20_000_u32).flat_map(u32::to_be_bytes).collect();
        client.write_all(&sent).await.unwrap();
        assert!(timeout(wait, server.read_u8()).await.is_err());
        assert!(timeout(wait, dial()).await.is_err());
        network.heal();
        let mut received = vec![0; sent.len()];
        server.read_exact(&mut received).await.unwrap();
        assert_eq!(received, sent);

        network.unplug(1);
        drop(server);
        client.write_u8(0).await.unwrap();
        assert!(timeout(wait, client.read_u8()).await.is_err());
        network.plug(1);
        assert!(client.read_u8().await.is_err());
    }
}
