//! The node's TCP port, which has the number of its UDP port.
//!
//! Peers open tunnels there. Another service of the node may share the port: it gets the TLS clients
//! that ask for a different protocol.

use std::any::Any;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::io::InspectReader;
use tracing::debug;

use crate::auth::tls::TUNNEL_ALPN;
use crate::handshake::admission::{Admission, HandshakeSlots, SlotGuard};
use crate::link::links::Links;
use crate::{ByteStream, StreamListener, tunnel};

/// A TLS client on the node's TCP port that does not ask for a tunnel. It has sent its first message.
#[non_exhaustive]
pub struct Guest {
    /// The handshake, which waits for a server configuration.
    pub handshake: StartHandshake<TcpStream>,
    /// The client's address.
    pub addr: SocketAddr,
    /// The bytes that were read from the client, up to 8 KiB, so that another server can do the handshake.
    pub hello: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct TcpPort {
    is_open: Mutex<bool>,
    guests: watch::Sender<Option<mpsc::Sender<Guest>>>,
}

impl TcpPort {
    pub(crate) fn is_open(&self) -> bool {
        *self.is_open.lock()
    }

    /// Accepts connections until the node begins to leave.
    pub(crate) fn serve(&self, links: &Arc<Links>, listener: Box<dyn StreamListener>) {
        *self.is_open.lock() = true;
        let guests = self.guests.subscribe();
        links
            .tasks
            .spawn_dial(accept_connections(Arc::clone(links), listener, guests));
    }

    /// See [`Transport::guests`](crate::Transport::guests).
    pub(crate) fn guests(&self, links: &Arc<Links>) -> io::Result<mpsc::Receiver<Guest>> {
        if !self.is_open() {
            self.serve(links, links.tasks.net().listen_streams(links.local.listen)?);
        }
        let (guests, receiver) = mpsc::channel(GUESTS_MAX);
        self.guests.send_replace(Some(guests));
        Ok(receiver)
    }
}

type Guests = watch::Receiver<Option<mpsc::Sender<Guest>>>;

/// Handshakes need a slot, as over UDP. A connection that gets none is closed.
async fn accept_connections(
    links: Arc<Links>,
    mut listener: Box<dyn StreamListener>,
    guests: Guests,
) {
    let slots = Arc::<Mutex<HandshakeSlots>>::default();
    loop {
        let (stream, addr) = match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "cannot accept a TCP connection");
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let Admission::Admitted(slot) = slots.lock().admit(addr, true) else {
            continue;
        };
        let slot = SlotGuard::new(slot, &slots);
        let (shared, guests) = (Arc::clone(&links), guests.clone());
        links.tasks.spawn(async move {
            let deadline = Instant::now() + shared.config.handshake_timeout.get();
            let accepted = timeout_at(deadline, accept(&shared, stream, addr, guests)).await;
            if let Ok(Err(error)) = accepted {
                debug!(%addr, %error, "a TCP connection did not become a tunnel");
                // It keeps its slot if it may have cost a signature. `admission` explains why.
                if error.kind() == io::ErrorKind::InvalidData {
                    sleep_until(deadline).await;
                }
            }
            drop(slot);
        });
    }
}

async fn accept(
    links: &Arc<Links>,
    stream: Box<dyn ByteStream>,
    addr: SocketAddr,
    mut guests: Guests,
) -> io::Result<()> {
    let mut hello = Vec::new();
    let stream = InspectReader::new(stream, |read| {
        hello.extend(read.iter().take(HELLO_BYTES_MAX - hello.len()));
    });
    let started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let handshake = StartHandshake::from_parts(started.accepted, started.io.into_inner());
    let is_tunnel = (handshake.client_hello().alpn())
        .is_some_and(|mut protocols| protocols.any(|protocol| protocol == TUNNEL_ALPN));
    if !is_tunnel {
        let stream: Box<dyn Any + Send> = handshake.io;
        let stream = stream.downcast().map_err(|_| io::ErrorKind::Unsupported)?;
        let handshake = StartHandshake::from_parts(handshake.accepted, *stream);
        // The service may just be starting.
        let service = guests.wait_for(Option::is_some).await;
        if let Some(service) = service.ok().and_then(|service| service.clone()) {
            let _ = service.try_send(Guest {
                handshake,
                addr,
                hello,
            });
        }
    } else if links.config.tcp {
        let stream = handshake
            .into_stream(links.credentials.tunnel().server)
            .await?;
        tunnel::start(links, stream.into(), addr)?;
    }
    Ok(())
}

/// The guests that may wait for the service. A further one is closed.
const GUESTS_MAX: usize = 64;
const HELLO_BYTES_MAX: usize = 8 << 10;
/// The wait after a failed `accept`, which mostly means that the process is out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);
