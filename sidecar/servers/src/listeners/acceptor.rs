use std::io;
use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tracing::warn;

/// Accepts the connections of one listener, up to its number of slots.
///
/// It keeps one spare file descriptor. When the process has no other left, the
/// acceptor closes the spare one, so that it can accept a connection and answer that
/// there is no room. Otherwise the client would wait for an answer that never comes.
#[derive(Debug)]
pub(crate) struct Acceptor<L: Listener = TcpListener> {
    listener: L,
    slots: Arc<Semaphore>,
    /// `None` while it is given up.
    spare_fd: Option<OwnedFd>,
}

/// A socket that accepts connections: TCP or Unix.
pub(crate) trait Listener: AsFd {
    type Stream;
    /// The address of the peer.
    type Addr;

    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Self::Addr)>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    type Addr = SocketAddr;

    fn accept(&self) -> impl Future<Output = io::Result<(TcpStream, SocketAddr)>> + Send {
        self.accept()
    }
}

/// Slots for this many connections. Several acceptors can share them.
pub(crate) fn slots(count: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)))
}

impl<L: Listener> Acceptor<L> {
    pub(crate) fn new(listener: L, slots: Arc<Semaphore>) -> Self {
        Self {
            spare_fd: reserve_fd(&listener),
            listener,
            slots,
        }
    }

    /// Waits for the next connection. Returns it with its peer and its slot, which the caller keeps
    /// as long as it serves the connection. If all slots are taken, there is none, and the caller
    /// must close the connection: before the next call if the process [is out of files](Self::is_out_of_files).
    pub(crate) async fn next(&mut self) -> (L::Stream, L::Addr, Option<OwnedSemaphorePermit>) {
        if self.spare_fd.is_none() {
            self.spare_fd = reserve_fd(&self.listener);
        }
        loop {
            let error = match self.listener.accept().await {
                Ok((stream, peer)) => {
                    // If the spare descriptor is given up, this
                    // connection has it, so it must not stay open.
                    let slots = self.spare_fd.as_ref().map(|_| Arc::clone(&self.slots));
                    let slot = slots.and_then(|slots| slots.try_acquire_owned().ok());
                    return (stream, peer, slot);
                }
                Err(error) => error,
            };
            // These errors concern a single connection.
            if let ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted =
                error.kind()
            {
                continue;
            }
            let is_out_of_files = Errno::from_io_error(&error)
                .is_some_and(|errno| errno == Errno::MFILE || errno == Errno::NFILE);
            if is_out_of_files && self.spare_fd.take().is_some() {
                warn!(%error, "out of file descriptors: refusing new connections");
            } else {
                warn!(%error, "cannot accept connections, retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Whether the last connection may have taken the spare descriptor.
    pub(crate) fn is_out_of_files(&self) -> bool {
        self.spare_fd.is_none()
    }

    pub(crate) async fn slot(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.slots).acquire_owned().await.ok()
    }
}

/// Duplicates the listener's descriptor to reserve a place in the process's file table.
fn reserve_fd(listener: &impl AsFd) -> Option<OwnedFd> {
    listener.as_fd().try_clone_to_owned().ok()
}

/// The delay before the next attempt when accepting fails.
const RETRY_DELAY: Duration = Duration::from_millis(100);
