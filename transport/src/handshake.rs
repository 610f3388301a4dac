//! The handshake of a link, after TLS has authenticated both nodes.
//!
//! The dialler opens the control stream with its Hello, the acceptor answers with its own, and the
//! dialler ends with Ready. The files of this folder accept and refuse peers. They never
//! decide which connections become links: the `mesh` module does.

pub(crate) mod acceptor;
mod admission;
pub(crate) mod tcp_port;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, TransportConfig};
use tidings_identity::{NodeId, Validity};
use tracing::debug;

use crate::auth::tls;
use crate::link::links::{ConnectionGuard, Links};
use crate::link::refusal::Refusal;
use crate::link::suspensions::SUSPENSION_MAX;
use crate::link::{Link, namesake};
use crate::link_io::LinkReader;
use crate::link_io::start::start_link_tasks;
use crate::net::canonical;
use crate::wire::control::{Control, ControlError, Hello, VERSION};
use crate::{CloseCode, LinkNumber, Receive, quic};

/// Performs handshakes, as the dialler and as the acceptor.
pub(crate) struct Handshake {
    pub(crate) links: Arc<Links>,
    /// Gets what arrives on the links. It may own a clone of the transport, so the transport itself
    /// must not own it.
    pub(crate) receiver: Arc<dyn Receive>,
    /// The last [`UNFINISHED_MAX`] addresses with which TLS has not finished. Their paths may drop bursts.
    pub(crate) unfinished: Mutex<VecDeque<SocketAddr>>,
}

/// Why a handshake did not bring up a link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("the connection broke")]
    Connection(#[from] ConnectionError),
    #[error("cannot write to the control stream")]
    Write(#[from] quinn::WriteError),
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The peer broke the protocol, and is suspended for this much longer.
    #[error("{SUSPENDED}{} ms", .0.as_millis() + 1)]
    Suspended(Duration),
    /// An earlier incarnation of the peer is alive at this address.
    #[error(
        "a node called {0} already runs at {1}, and stays; a copy of a machine must join under a new name"
    )]
    Namesake(NodeId, SocketAddr),
    /// This node refuses the peer, or this connection to it.
    #[error("{0}")]
    Refused(CloseCode),
}

impl Handshake {
    /// Returns QUIC's limits for a new connection.
    pub(crate) fn limits_for(&self, peer: SocketAddr) -> Arc<TransportConfig> {
        let mut limits = quic::limits_for(&self.links.config, peer);
        if self.links.count() >= FEW_LINKS {
            let lag = self.links.dialling(|dialling, now| dialling.pace.lag(now));
            quic::repeat_later(&mut limits, lag / HANDSHAKE_ROUND_TRIPS);
        }
        if self.unfinished.lock().contains(&canonical(peer)) {
            quic::start_singly(&mut limits, &self.links.config);
        }
        Arc::new(limits)
    }

    /// Makes later handshakes with this address begin with single packets.
    pub(crate) fn record_unfinished(&self, peer: SocketAddr) {
        let mut unfinished = self.unfinished.lock();
        unfinished.retain(|addr| *addr != canonical(peer));
        unfinished.push_front(canonical(peer));
        unfinished.truncate(UNFINISHED_MAX);
    }

    /// Performs the handshake on a connection that this node dialled. On success the link is up.
    /// `dialled` is the address for which the mesh has asked, if it has.
    pub(crate) async fn initiate(
        &self,
        connection: &Connection,
        dialled: Option<SocketAddr>,
    ) -> Result<(), HandshakeError> {
        let links = &self.links;
        let (peer, validity) = authenticated_peer(connection)?;
        let (mut send, mut receive) = connection.open_bi().await?;
        if peer == links.run.node {
            // Either this node has dialled itself, or another node has its name. The close code
            // from the other end shows which.
            self.send_hello(&mut send, LinkNumber::default()).await?;
            Control::read(&mut receive).await?;
            return Err(HandshakeError::Refused(CloseCode::NameTaken));
        }
        let refused = HandshakeError::Refused;
        self.check_suspension(&peer)?;
        let guard = ConnectionGuard::new(links.clone(), peer, connection);
        let number = links.decide(|mesh| mesh.offer(&guard.peer, guard.id));
        let number = number.ok_or(refused(CloseCode::Abandoned))?;
        self.send_hello(&mut send, number).await?;
        let mut hello = self.read_hello(&mut receive).await?;
        let number = links.decide(|mesh| mesh.answered(&guard.peer, &hello, guard.id));
        hello.number = number.map_err(refused)?;
        send.write_chunk(Control::Ready.encode()).await?;
        let control = (send, receive);
        self.begin(connection, guard, &hello, validity, control, dialled)
    }

    /// Performs the handshake on a connection that the peer dialled. On success the link is up.
    pub(crate) async fn respond(&self, connection: &Connection) -> Result<(), HandshakeError> {
        let links = &self.links;
        let (peer, validity) = authenticated_peer(connection)?;
        self.check_suspension(&peer)?;
        let (mut send, mut receive) = connection.accept_bi().await?;
        let mut hello = self.read_hello(&mut receive).await?;
        let refused = HandshakeError::Refused;
        if peer == links.run.node {
            let is_self = hello.incarnation == links.run.incarnation;
            return Err(refused(if is_self {
                CloseCode::SelfDial
            } else {
                CloseCode::NameTaken
            }));
        }
        if let Some(earlier) = links.link(&peer)
            && earlier.run.incarnation < hello.incarnation
            && namesake::is_still_running(&earlier, connection.remote_address()).await
        {
            return Err(HandshakeError::Namesake(peer, earlier.run.addr));
        }
        let guard = ConnectionGuard::new(links.clone(), peer, connection);
        let number = links.decide(|mesh| mesh.answer(&guard.peer, &hello, guard.id));
        hello.number = number.map_err(refused)?;
        self.send_hello(&mut send, hello.number).await?;
        match Control::read(&mut receive).await? {
            Control::Ready => {
                self.begin(connection, guard, &hello, validity, (send, receive), None)
            }
            other => Err(ControlError::Unexpected(other.into()).into()),
        }
    }

    /// Closes a connection on which the handshake failed, unless it is closed already. Logs if one
    /// side refused the other. Returns the code that this call or the peer closed it with, if any.
    pub(crate) fn close_failed(
        &self,
        connection: &Connection,
        error: &HandshakeError,
    ) -> Option<CloseCode> {
        let remote = connection.remote_address();
        if let Some(reason) = connection.close_reason() {
            self.handle_lost(remote, &reason);
            return CloseCode::from_error(&reason);
        }
        let code = match error {
            HandshakeError::Refused(code) => *code,
            HandshakeError::Control(ControlError::TooOld(_) | ControlError::TooNew(_)) => {
                CloseCode::Version
            }
            HandshakeError::Suspended(_) => CloseCode::Violation,
            HandshakeError::Namesake(..) => CloseCode::NameTaken,
            // A node that stops drops its streams before its connection. That is no violation.
            HandshakeError::Control(ControlError::Read(_)) | HandshakeError::Write(_) => {
                CloseCode::Gone
            }
            _ => {
                self.links.counters.violations.fetch_add(1, Relaxed);
                CloseCode::Violation
            }
        };
        let latest = (code == CloseCode::Stale)
            .then(|| tls::peer(connection))
            .flatten()
            .and_then(|(peer, _)| self.links.decide(|mesh| mesh.latest_run(&peer)));
        match latest {
            Some(latest) => code.close_because(connection, &format_args!("{error}: {latest}")),
            None => code.close_because(connection, error),
        }
        self.log_refusal(remote, Refusal::ours(code), error);
        Some(code)
    }

    /// Handles a connection that ended before there was a link. Logs if one side refused the other.
    pub(crate) fn handle_lost(&self, remote: SocketAddr, reason: &ConnectionError) {
        if let ConnectionError::ApplicationClosed(close) = reason
            && CloseCode::from_error(reason) == Some(CloseCode::Stale)
        {
            self.links.handle_stale_refusal(&close.reason);
        }
        match Refusal::from_error(reason) {
            Some(refusal) => self.log_refusal(remote, refusal, reason),
            None => debug!(%remote, %reason, "a connection ended before it became a link"),
        }
    }

    fn log_refusal(&self, remote: SocketAddr, refusal: Refusal, detail: &dyn std::fmt::Display) {
        if refusal.needs_attention() {
            let links = &self.links;
            links.counters.handshakes_refused.fetch_add(1, Relaxed);
            links
                .refusals
                .log(links.socket.describe(remote).1, refusal, detail);
        }
    }

    fn check_suspension(&self, peer: &NodeId) -> Result<(), HandshakeError> {
        match self.links.suspended_for(peer) {
            Some(left) => Err(HandshakeError::Suspended(left)),
            None => Ok(()),
        }
    }

    /// Returns how much longer a violation prevents a link with the peer of a failed connection.
    /// Either node may have suspended the other.
    pub(crate) fn suspended_for(&self, connection: &Connection, peer: &NodeId) -> Option<Duration> {
        let reported = connection
            .close_reason()
            .and_then(|reason| parse_suspension(&reason));
        self.links.suspended_for(peer).max(reported)
    }

    async fn send_hello(
        &self,
        stream: &mut SendStream,
        number: LinkNumber,
    ) -> Result<(), HandshakeError> {
        // Gossip decides which nodes are alive, so it must not wait behind a full lane.
        let _ = stream.set_priority(CONTROL_PRIORITY);
        let Links {
            run, config, local, ..
        } = &*self.links;
        let hello = Control::Hello(Hello {
            version: VERSION,
            incarnation: run.incarnation,
            advertised: run.addr,
            lanes: config.lane_count(),
            number,
            frame_bytes_max: Some(local.frame_bytes_max),
        });
        Ok(stream.write_chunk(hello.encode()).await?)
    }

    async fn read_hello(&self, stream: &mut RecvStream) -> Result<Hello, HandshakeError> {
        match Control::read(stream).await? {
            Control::Hello(hello) => Ok(hello),
            other => Err(ControlError::Unexpected(other.into()).into()),
        }
    }

    /// Makes a connection the link, after both sides have agreed on the number in `hello`.
    fn begin(
        &self,
        connection: &Connection,
        guard: ConnectionGuard,
        hello: &Hello,
        validity: Validity,
        control: (SendStream, RecvStream),
        dialled: Option<SocketAddr>,
    ) -> Result<(), HandshakeError> {
        let peer = self.links.peer(&guard.peer);
        let path = self.links.socket.describe(connection.remote_address());
        let link = Arc::new(Link::new(peer, hello, validity, connection.clone(), path));
        if !self.links.up(guard.id, &link, dialled) {
            return Err(HandshakeError::Refused(CloseCode::Replaced));
        }
        // This must follow `up`, which resets the version if the peer has restarted.
        link.peer.record_version(hello.version);
        if let Some(bytes) = hello.frame_bytes_max {
            self.links.record_frame_limit(&link.peer, bytes);
        }
        let Links { config, local, .. } = &*self.links;
        connection.set_send_window(quic::send_window(config, local));
        connection.set_receive_window(quic::receive_window(config, local));
        let reader = LinkReader {
            link,
            links: self.links.clone(),
            receiver: self.receiver.clone(),
        };
        start_link_tasks(reader, guard, control);
        Ok(())
    }
}

/// Returns how long the peer refuses a link because this node broke the protocol. `None` if the
/// connection ended for another reason.
fn parse_suspension(reason: &ConnectionError) -> Option<Duration> {
    let ConnectionError::ApplicationClosed(close) = reason else {
        return None;
    };
    let text = str::from_utf8(&close.reason).ok()?;
    let millis = text.strip_circumfix(SUSPENDED, " ms")?;
    Some(Duration::from_millis(millis.parse().ok()?).min(SUSPENSION_MAX))
}

fn authenticated_peer(connection: &Connection) -> Result<(NodeId, Validity), HandshakeError> {
    tls::peer(connection).ok_or(HandshakeError::Refused(CloseCode::Unauthenticated))
}

/// Few, because an overloaded cluster leaves many handshakes unfinished, and a further round trip would burden it.
const UNFINISHED_MAX: usize = 32;
const FEW_LINKS: usize = 16;
pub(crate) const HANDSHAKE_ROUND_TRIPS: u32 = 3;
/// Lanes have priority 0.
const CONTROL_PRIORITY: i32 = 1;
/// The reason text for a suspended peer. The remaining milliseconds follow.
const SUSPENDED: &str = "it broke the protocol, and gets no link for another ";

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;

    #[test]
    fn a_refused_peer_learns_how_long_the_pause_lasts() {
        let parsed = |reason: String| {
            parse_suspension(&ConnectionError::ApplicationClosed(ApplicationClose {
                error_code: CloseCode::Violation.number(),
                reason: reason.into(),
            }))
        };
        let suspended = |left| parsed(HandshakeError::Suspended(left).to_string());
        let (left, next) = (Duration::from_micros(1_500), Duration::from_millis(2));
        assert_eq!(suspended(left), Some(next));
        assert_eq!(
            suspended(Duration::from_secs(1 << 40)),
            Some(SUSPENSION_MAX)
        );
        assert_eq!(
            parsed("bad gossip: 7 is impossibly high for a counter".into()),
            None
        );
        assert_eq!(parsed(format!("{SUSPENDED}1.5s")), None);
    }
}
