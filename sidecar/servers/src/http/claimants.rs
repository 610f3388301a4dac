//! The claims of HTTP callers. Each lives as long as one response, and further requests renew it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings::Session;
use tidings::access::Access;
use tidings::claims::{Claim, ClaimError};
use tokio::time::timeout;

use super::server::Connection;

/// The claims by their random tokens. Each takes a slot for a long request, which bounds their number.
#[derive(Debug, Default)]
pub(super) struct Claimants(Mutex<HashMap<String, Entry>>);

#[derive(Debug)]
struct Entry {
    claim: Claim,
    session: Arc<Session>,
}

/// Owns a claim on behalf of a response. Dropping it ends the claim.
#[derive(Debug)]
pub(super) struct ClaimGuard {
    pub(super) token: String,
    pub(super) ttl: Duration,
    all: Arc<Claimants>,
    connection: Arc<Connection>,
}

impl Claimants {
    pub(super) fn add(
        self: Arc<Self>,
        session: Session,
        claim: Claim,
        ttl: Duration,
        connection: Arc<Connection>,
    ) -> ClaimGuard {
        let session = Arc::new(session);
        let token = format!("{:032x}", rand::random::<u128>());
        self.0
            .lock()
            .insert(token.clone(), Entry { claim, session });
        ClaimGuard {
            token,
            ttl,
            all: self,
            connection,
        }
    }

    /// Renews and [checks](Claim::check) a claim. Returns `None` unless the token belongs to this access.
    pub(super) fn renew(
        &self,
        token: &str,
        access: &Access,
    ) -> Option<Result<Option<u64>, ClaimError>> {
        let mut all = self.0.lock();
        let entry = all.get_mut(token)?;
        entry
            .session
            .access()
            .is_same(access)
            .then(|| entry.renew())
    }
}

impl Entry {
    fn renew(&mut self) -> Result<Option<u64>, ClaimError> {
        self.session.renew_claims();
        self.claim.check()
    }
}

impl ClaimGuard {
    /// Like [`Claim::held`], but renews the claim meanwhile, so the holder starts with a whole TTL.
    pub(super) async fn held(&self) -> Result<u64, ClaimError> {
        loop {
            let (fence, changed) = self.with(|entry| (entry.renew(), entry.claim.changed()));
            if let Some(fence) = fence? {
                return Ok(fence);
            }
            let _ = timeout(self.ttl / 5, changed).await;
        }
    }

    /// Like [`held`](Self::held), but also waits a little until all nodes know the holder's subscription.
    pub(super) async fn held_everywhere(&self) -> Result<u64, ClaimError> {
        self.held().await?;
        let session = self.with(|entry| Arc::clone(&entry.session));
        let _ = session.everywhere(BARRIER_MAX.min(self.ttl / 2)).await;
        self.held().await
    }

    fn with<T>(&self, act: impl FnOnce(&mut Entry) -> T) -> T {
        let mut all = self.all.0.lock();
        act(all
            .get_mut(&self.token)
            .expect("only its guard removes a claim"))
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let entry = self.all.0.lock().remove(&self.token);
        // A caller that has not closed the connection may still believe that it holds the claim.
        if let Some(entry) = entry
            && !self.connection.is_closed_by_caller()
        {
            entry.claim.abandon();
        }
    }
}

const BARRIER_MAX: Duration = Duration::from_secs(2);
