use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{ConnectionError, TransportErrorCode};
use rustls::AlertDescription;
use tidings_identity::NodeId;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::CloseCode;

/// Why one side refused the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Refusal {
    cause: Cause,
    /// Whether the peer refused this node.
    by_peer: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// TLS refused with this alert.
    Alert(u8),
    /// One of the two nodes refused with this code.
    Code(CloseCode),
}

/// Logs refusals, each address and reason once in a while. So a stranger that keeps dialling does
/// not flood the log.
#[derive(Debug, Default)]
pub(crate) struct RefusalLog {
    logged: Mutex<BTreeMap<(IpAddr, Refusal), Instant>>,
}

impl Refusal {
    /// Creates the refusal of a peer by this node.
    pub(crate) fn ours(code: CloseCode) -> Self {
        Self {
            cause: Cause::Code(code),
            by_peer: false,
        }
    }

    /// Returns the refusal that ended a connection, if one did.
    pub(crate) fn from_error(error: &ConnectionError) -> Option<Self> {
        let (cause, by_peer) = match error {
            ConnectionError::TransportError(error) => (Cause::alert(error.code)?, false),
            ConnectionError::ConnectionClosed(close) => (Cause::alert(close.error_code)?, true),
            ConnectionError::ApplicationClosed(close) => {
                let code = CloseCode::from_number(close.error_code.into_inner())?;
                (Cause::Code(code), true)
            }
            _ => return None,
        };
        Some(Self { cause, by_peer })
    }

    /// Returns the refusal that ended TLS over TCP, if one did.
    pub(crate) fn from_tls(error: &std::io::Error) -> Option<Self> {
        let (alert, by_peer) = match error.get_ref()?.downcast_ref()? {
            rustls::Error::AlertReceived(alert) => (*alert, true),
            rustls::Error::InvalidCertificate(error) => (error.clone().into(), false),
            _ => return None,
        };
        let cause = Cause::Alert(alert.into());
        Some(Self { cause, by_peer })
    }

    /// Returns the alert of a refusal by TLS, and whether the peer has sent it.
    pub(crate) fn alert(self) -> Option<(AlertDescription, bool)> {
        match self.cause {
            Cause::Alert(alert) => Some((alert.into(), self.by_peer)),
            Cause::Code(_) => None,
        }
    }

    /// Returns whether a connection ended because another node answered than the one
    /// that was dialled.
    pub(crate) fn is_wrong_name(error: &ConnectionError) -> bool {
        let alert = Cause::Alert(AlertDescription::BadCertificate.into());
        Self::from_error(error).is_some_and(|refusal| refusal.cause == alert && !refusal.by_peer)
    }

    /// Returns whether the peer has refused this node's certificate as revoked.
    pub(crate) fn is_for_own_revocation(self) -> bool {
        let alert = Cause::Alert(AlertDescription::CertificateRevoked.into());
        self.by_peer && [Cause::Code(CloseCode::Revoked), alert].contains(&self.cause)
    }

    /// Returns whether the refusal shows a problem that someone must fix. Other
    /// refusals are normal.
    pub(crate) fn needs_attention(&self) -> bool {
        use CloseCode::*;
        match self.cause {
            Cause::Alert(_) => true,
            Cause::Code(code) => {
                matches!(
                    code,
                    Version | Violation | Unauthenticated | NameTaken | Stale | Revoked | Expired
                )
            }
        }
    }
}

impl Cause {
    /// QUIC sends TLS alerts as error codes from 0x100 on (RFC 9001, section 4.8).
    fn alert(code: TransportErrorCode) -> Option<Self> {
        let alert = u64::from(code).checked_sub(0x100)?;
        Some(Self::Alert(u8::try_from(alert).ok()?))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = if self.by_peer { "our" } else { "its" };
        let alert = match self.cause {
            Cause::Code(code) => return code.fmt(f),
            Cause::Alert(alert) => AlertDescription::from(alert),
        };
        use AlertDescription::*;
        match alert {
            CertificateRequired => write!(f, "no certificate was presented"),
            UnknownCA | DecryptError => {
                write!(f, "{whose} certificate is not from the cluster's authority")
            }
            CertificateExpired => write!(f, "{whose} certificate is expired or not yet valid"),
            CertificateRevoked => write!(f, "{whose} certificate is revoked"),
            AccessDenied => write!(f, "{whose} certificate belongs to another cluster"),
            BadCertificate => write!(
                f,
                "{whose} certificate is not for the node that was dialled"
            ),
            UnsupportedCertificate => write!(f, "{whose} certificate is not for this purpose"),
            NoApplicationProtocol => write!(f, "it speaks another protocol (ALPN)"),
            other => write!(f, "tls alert {other:?}"),
        }
    }
}

impl RefusalLog {
    /// Logs a warning, or only a debug message if the same refusal was logged a short while ago.
    pub(crate) fn log(&self, remote: SocketAddr, refusal: Refusal, detail: &dyn fmt::Display) {
        if !self.is_news(remote, refusal) {
            debug!(%remote, reason = %refusal, %detail, "handshake refused again");
        } else if refusal.by_peer {
            warn!(%remote, reason = %refusal, %detail, "a peer refused our handshake");
        } else {
            warn!(%remote, reason = %refusal, %detail, "refused a peer's handshake");
        }
    }

    /// Logs that a peer has refused a copy of this node.
    pub(crate) fn log_namesake(&self, copy: SocketAddr, peer: &NodeId) {
        if self.is_news(copy, Refusal::ours(CloseCode::NameTaken)) {
            warn!(
                %copy, refused_by = %peer,
                "another node runs under the same name as this one, perhaps from a cloned disk; this one stays"
            );
        }
    }

    fn is_news(&self, remote: SocketAddr, refusal: Refusal) -> bool {
        let now = Instant::now();
        // A stranger's port differs with each attempt.
        let key = (remote.ip(), refusal);
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now.duration_since(*at) < SILENCE);
        if logged.len() >= LOGGED_MAX {
            // There are more strangers than the log remembers. So it forgets them all, and may
            // repeat some warnings.
            logged.clear();
        }
        let is_news = !logged.contains_key(&key);
        logged.entry(key).or_insert(now);
        is_news
    }
}

/// How long the same refusal causes no further warning.
const SILENCE: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 256;
