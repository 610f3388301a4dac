//! What may end a node's certificate later: failing renewal, and the expiry of its authority.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tidings::Node;
use tidings::identity::{Authorities, read_pem};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::files::{CA, NODE};
use crate::api::{AuthorityAnswer, RenewalAnswer};

/// The latest findings of the tasks that renew and reload the certificate. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct CertificateStatus {
    authority: Arc<Mutex<Option<AuthorityAnswer>>>,
    renewer: Arc<Mutex<Weak<Renewer>>>,
    /// Whether another node renews the certificate.
    has_joined: Arc<AtomicBool>,
}

/// The part of the status that belongs to the task that renews.
#[derive(Debug, Default)]
pub(crate) struct Renewer {
    /// The result of the last attempt. None before the first one, and while renewal is off.
    pub(crate) result: watch::Sender<Option<RenewalAnswer>>,
    /// Asks for the next attempt before it is due.
    pub(crate) wanted: Notify,
}

impl CertificateStatus {
    /// Registers the task that renews, until it drops the result.
    pub(crate) fn renewer(&self) -> Arc<Renewer> {
        let renewer = Arc::default();
        *self.renewer.lock() = Arc::downgrade(&renewer);
        renewer
    }

    pub(crate) fn set_joined(&self, has_joined: bool) {
        self.has_joined.store(has_joined, Relaxed);
    }

    /// Whether the node depends on an issuer, but neither has a peer nor looks for one.
    pub(crate) fn lacks_seeds(&self, node: &Node) -> bool {
        self.has_joined.load(Relaxed) && !node.view().has_live_peer() && node.alone().is_none()
    }

    pub(crate) fn renewal(&self) -> Option<RenewalAnswer> {
        self.renewer.lock().upgrade()?.result.borrow().clone()
    }

    /// Asks for an attempt to renew, and waits a few seconds for its result.
    pub(crate) async fn check_renewal(&self) {
        let Some(renewer) = self.renewer.lock().upgrade() else {
            return;
        };
        let mut result = renewer.result.subscribe();
        renewer.wanted.notify_one();
        let _ = timeout(CHECK_MAX, result.changed()).await;
    }

    pub(crate) fn authority(&self) -> Option<AuthorityAnswer> {
        *self.authority.lock()
    }

    pub(crate) async fn read_authority(&self, dir: &Path) {
        let dir = dir.to_owned();
        let read = spawn_blocking(move || authority_in(&dir)).await;
        *self.authority.lock() = read.unwrap_or_default();
    }
}

/// Returns the intermediate that expires first, because nodes check its dates, or else the root.
fn authority_in(dir: &Path) -> Option<AuthorityAnswer> {
    let read = |name| {
        let text = read_pem(&dir.join(name)).ok()?;
        let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
        Some(certificates.map_while(Result::ok).collect::<Vec<_>>())
    };
    let (chain, roots) = (read(NODE)?, read(CA)?);
    let end = |certificate: X509Certificate<'_>| certificate.validity().not_after.timestamp();
    let leaf = parse(chain.first()?)?;
    let intermediate = (chain[1..].iter())
        .filter(|der| !roots.contains(der))
        .filter_map(|der| parse(der))
        .filter(|certificate| certificate.subject() != certificate.issuer())
        .map(end)
        .min();
    let root = (roots.iter().filter_map(|der| parse(der)))
        .filter(|root| root.subject() == leaf.issuer())
        .map(end)
        .max();
    Some(AuthorityAnswer {
        not_after_unix: intermediate.or(root)?.try_into().unwrap_or_default(),
        intermediate: intermediate.is_some(),
        rotating: Authorities::parse(std::fs::read(dir.join(CA)).ok()?).is_rotating(),
    })
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

const CHECK_MAX: Duration = Duration::from_secs(4);
