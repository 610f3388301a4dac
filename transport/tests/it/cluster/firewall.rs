//! The real network behind a firewall that drops UDP packets to chosen ports, and may delay the others.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, UdpPoller};
use tidings_transport::{Connecting, Net, SystemNet, TcpOrigin};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

#[derive(Debug, Clone, Default)]
pub(crate) struct Firewall {
    pub(crate) blocked: Arc<Mutex<BTreeSet<u16>>>,
    pub(crate) delay: Duration,
    pub(crate) delayed: TaskTracker,
    /// Whether TCP connections must go through a proxy.
    pub(crate) needs_proxy: bool,
}

#[derive(Debug)]
struct Socket(Arc<dyn AsyncUdpSocket>, Firewall);

impl Net for Firewall {
    fn open(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket(SystemNet.open(listen)?, self.clone())))
    }

    fn listen_tcp(&self, listen: SocketAddr) -> io::Result<TcpListener> {
        SystemNet.listen_tcp(listen)
    }

    fn connect_tcp<'a>(&'a self, target: SocketAddr, origin: TcpOrigin<'a>) -> Connecting<'a> {
        match self.needs_proxy && !matches!(origin, TcpOrigin::Proxy(_)) {
            true => Box::pin(std::future::pending()),
            false => SystemNet.connect_tcp(target, origin),
        }
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        SystemNet.runtime()
    }

    fn unix_time(&self) -> Duration {
        SystemNet.unix_time()
    }
}

impl AsyncUdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.1.blocked.lock().contains(&transmit.destination.port()) {
            true => Ok(()),
            false if self.1.delay.is_zero() => self.0.try_send(transmit),
            false => {
                let (socket, delay) = (self.0.clone(), self.1.delay);
                let contents = transmit.contents.to_vec();
                let (destination, segment_size) = (transmit.destination, transmit.segment_size);
                self.1.delayed.spawn(async move {
                    sleep(delay).await;
                    socket.try_send(&Transmit {
                        destination,
                        segment_size,
                        contents: &contents,
                        ecn: None,
                        src_ip: None,
                    })
                });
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
        self.0.poll_recv(cx, buffers, metas)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}
