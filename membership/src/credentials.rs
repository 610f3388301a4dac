use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::{Revocations, Signer, Trust, VerifiedCertificate};

/// The keys and authorities with which a node signs its records and checks those of others.
#[derive(derive_more::Debug, Clone)]
pub struct Credentials {
    /// Signs the node's records.
    pub signer: Signer,
    /// The trusted authorities.
    pub trust: Trust,
    /// The revoked certificates.
    #[debug(skip)]
    pub revocations: Revocations,
    /// Returns the wall-clock time at which certificates must be valid.
    #[debug(skip)]
    pub unix_time: UnixTime,
}

/// Returns the wall-clock time since the Unix epoch.
pub type UnixTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The node's current credentials, which can be renewed while it runs. A node without credentials
/// accepts nothing from peers, and they accept nothing from it.
#[derive(Debug, Clone)]
pub(crate) struct Keyring(Arc<Mutex<Option<Credentials>>>);

impl Credentials {
    pub(crate) fn is_good(&self, certified: &VerifiedCertificate) -> bool {
        let (node, validity) = (&certified.subject().node, certified.validity());
        !validity.is_over((self.unix_time)())
            && !self.revocations.is_revoked(node, validity.not_before())
    }
}

impl Keyring {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self(Arc::new(Mutex::new(credentials)))
    }

    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.0.lock().clone()
    }

    pub(crate) fn renew(&self, credentials: Credentials) {
        *self.0.lock() = Some(credentials);
    }
}
