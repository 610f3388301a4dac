//! Brings the revocations of users' tokens to all nodes, and keeps them across restarts.
//!
//! The node that gets a revocation sends it to all live nodes. For those that miss it, each node regularly
//! compares its list with that of a random peer. A node believes no peer: it verifies each revocation.
//! It applies a revocation at once, but confirms it only when it is in the [journal].

mod journal;

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::iter;
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tidings::Node;
use tidings::gateway::{Call, Calls};
use tidings::view::NodeRun;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, spawn_blocking, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use self::journal::Journal;
pub use self::journal::StoredRevocationsError;
use crate::api::{RevocationAnswer, remaining_peers};
use crate::auth::{Digests, Logins, REVOCATION_BYTES_MAX, REVOCATIONS_MAX, Revocation, TokenError};
use crate::release_0_6;

/// Spreads and stores the revocations of one node. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Revoker {
    node: Node,
    logins: Arc<Logins>,
    /// None without a data directory.
    journal: Option<Arc<Mutex<Journal>>>,
    /// Lets only one task at a time use the journal, so that a disk that hangs takes only one thread.
    writer: Arc<Semaphore>,
}

/// Why a revocation has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RevokeError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(
        "the revocation is in force, but a restart would lose it, because this node cannot store it ({0}); repair its disk, and revoke again"
    )]
    NotStored(io::Error),
    #[error(
        "the revocation is in force, but a restart would lose it, because no node has stored it; set `data_dir`, and revoke again"
    )]
    NoDataDir,
}

/// A new revocation, as its token. The answer says whether the peer confirms it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Revoke {
    /// The peer confirms once it has applied the revocation, and has stored it if it has a data directory.
    Token(String),
    Login(release_0_6::TokenOfLogin),
    /// Like `Token`, but a peer without a data directory does not confirm.
    MustStore(String),
}

impl Call for Revoke {
    const NAME: &str = "revoke";
    const BYTES_MAX: usize = 2 * REVOCATION_BYTES_MAX;
    type Answer = bool;
}

/// Asks for a page of identities with their revocations. It leaves out the users for whom the peer has the same digest.
#[derive(Serialize, Deserialize)]
struct List {
    digests: release_0_6::UnlessOlder<Digests>,
    digest: release_0_6::EmptyDigest,
    after: String,
}

impl Call for List {
    const NAME: &str = "revocations";
    const BYTES_MAX: usize = PAGE_LENGTH * 2 * REVOCATION_BYTES_MAX;
    type Answer = Vec<(String, String)>;
}

impl RevokeError {
    /// Whether the same revocation may succeed later, without a change of the settings.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Token(TokenError::TooManyRevocations) | Self::NotStored(_)
        )
    }
}

impl Revoker {
    pub(crate) fn new(node: &Node, logins: &Arc<Logins>) -> Self {
        let journal = node.config().data_dir.clone().map(Journal::new);
        Self {
            node: node.clone(),
            logins: Arc::clone(logins),
            journal: journal.map(|journal| Arc::new(Mutex::new(journal))),
            writer: Arc::new(Semaphore::new(1)),
        }
    }

    /// Starts a revoker in the background, for a server that runs without a [sidecar](crate::Sidecar).
    /// It stops the node if the stored revocations cannot be read.
    pub(crate) fn spawn(node: &Node, logins: &Arc<Logins>) -> Self {
        let revoker = Self::new(node, logins);
        let starting = revoker.clone();
        node.spawn(async move {
            if let Err(error) = starting.start().await {
                error!(error = &error as &dyn Error, "stopping the node");
                starting.node.token().cancel();
            }
        });
        revoker
    }

    /// Loads the stored revocations, and exchanges revocations with peers for as long as the node runs.
    pub(crate) async fn start(&self) -> Result<(), StoredRevocationsError> {
        self.load().await?;
        let node = &self.node;
        node.spawn(self.clone().accept(node.calls()));
        node.spawn(self.clone().list(node.calls()));
        node.spawn(self.clone().catch_up());
        Ok(())
    }

    /// Applies a revocation on all nodes, and stores it.
    pub(crate) async fn revoke(&self, token: &str) -> Result<RevocationAnswer, RevokeError> {
        let revocation = self.apply(token)?;
        let call = &match revocation.login {
            Some(_) => Revoke::Login(token.to_owned()),
            None => Revoke::Token(token.to_owned()),
        };
        let sending = iter(remaining_peers(&self.node))
            .map(|peer| async move {
                let is_confirmed = peer.live && self.call(&peer.run, call).await == Some(true);
                (peer.run, is_confirmed)
            })
            .buffer_unordered(CALLS_MAX);
        let (answers, stored) = tokio::join!(sending.collect::<Vec<_>>(), self.store());
        stored.map_err(RevokeError::NotStored)?;
        let mut is_stored = self.journal.is_some();
        let must_store = Revoke::MustStore(revocation.token);
        let mut unconfirmed = Vec::new();
        for (peer, is_confirmed) in answers {
            if !is_confirmed {
                unconfirmed.push(peer.node.to_string());
            } else if !is_stored {
                is_stored = self.call(&peer, &must_store).await == Some(true);
            }
        }
        let answer = RevocationAnswer {
            identity: revocation.identity,
            unconfirmed,
        };
        is_stored.then_some(answer).ok_or(RevokeError::NoDataDir)
    }

    fn apply(&self, token: &str) -> Result<Revocation, TokenError> {
        let applied = self.logins.revoke(token, self.node.unix_time());
        if let Err(error @ TokenError::TooManyRevocations) = &applied {
            warn!("refused a revocation: {error}");
        }
        let (revocation, is_new) = applied?;
        let identity = &revocation.identity;
        match revocation.login {
            Some(_) if is_new => info!(identity, "revoked a login of a user"),
            None if is_new => info!(identity, "revoked the tokens of a user"),
            _ => {}
        }
        Ok(revocation)
    }

    async fn accept(self, mut calls: Calls<Revoke>) {
        while let Some((call, caller)) = calls.next().await {
            let is_applied = match call {
                Revoke::Token(token) | Revoke::Login(token) => self.apply(&token).is_ok(),
                Revoke::MustStore(token) => self.journal.is_some() && self.apply(&token).is_ok(),
            };
            let revoker = self.clone();
            // A slow disk must not delay the next revocation. A link's limit of open calls bounds these tasks.
            self.node.spawn(async move {
                let is_confirmed = is_applied && revoker.store().await.is_ok();
                caller.answer(&is_confirmed);
            });
        }
    }

    async fn list(self, mut calls: Calls<List>) {
        let revocations = self.logins.revocations();
        while let Some((List { digests, after, .. }, caller)) = calls.next().await {
            let knows_logins = digests.is_some();
            let is_wanted = |one: &Revocation| knows_logins || one.login.is_none();
            let digests = digests.unwrap_or_default();
            caller.answer(&revocations.page(&digests, &after, PAGE_LENGTH, is_wanted));
            yield_now().await;
        }
    }

    async fn catch_up(self) {
        let mut pause = FIRST_PAUSE;
        loop {
            let started = Instant::now();
            if let Some(peer) = self.logins.has_keys().then(|| self.any_peer()).flatten() {
                self.fetch_from(&peer).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
            // Nodes with different keys never agree, so long comparisons must not run back to back.
            let rest = pause.max(started.elapsed());
            // A failure is logged, and the next round tries again.
            let _ = self.store().await;
            sleep(rest).await;
        }
    }

    fn any_peer(&self) -> Option<NodeRun> {
        let mut peers = self.node.nodes();
        peers.retain(|peer| peer.live && !peer.is_self);
        Some(peers.choose(&mut rand::rng())?.run.clone())
    }

    async fn fetch_from(&self, peer: &NodeRun) {
        let revocations = self.logins.revocations();
        let mut request = List {
            digests: Some(revocations.digests()),
            digest: Vec::new(),
            after: String::new(),
        };
        for _ in 0..REVOCATIONS_MAX.div_ceil(PAGE_LENGTH) {
            let page = self.call(peer, &request).await.unwrap_or_default();
            let is_last = page.len() < PAGE_LENGTH;
            // A page exceeds its length by the rest of its last user's revocations.
            for (identity, token) in page.into_iter().take(2 * PAGE_LENGTH) {
                if !revocations.has(&identity, &token) {
                    // The peer may have keys that this node lacks.
                    let _ = self.apply(&token);
                    yield_now().await;
                }
                request.after = identity;
            }
            if is_last {
                break;
            }
        }
    }

    async fn call<C: Call>(&self, peer: &NodeRun, call: &C) -> Option<C::Answer> {
        let answer = self
            .node
            .call(&peer.node, peer.incarnation, call, Duration::ZERO);
        timeout(WAIT_MAX, answer).await.ok()?.ok()
    }

    async fn load(&self) -> Result<(), StoredRevocationsError> {
        let now = self.node.unix_time();
        let loading =
            self.with_journal(move |journal, logins| journal.load(logins.revocations(), now));
        loading.await
    }

    /// Stores all new revocations. A disk that hangs delays the caller by at most [`WAIT_MAX`].
    async fn store(&self) -> io::Result<()> {
        let storing = self.with_journal(|journal, logins| journal.store(logins.revocations()));
        let too_slow = |_| Err(io::Error::other("the disk is too slow"));
        let stored = timeout(WAIT_MAX, storing).await.unwrap_or_else(too_slow);
        stored.inspect_err(|error| warn!("cannot store the revocations: {error}"))
    }

    /// Does blocking work on the journal, if the node has one.
    async fn with_journal<E: From<JoinError> + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Journal, &Logins) -> Result<(), E> + Send + 'static,
    ) -> Result<(), E> {
        let Some(journal) = self.journal.clone() else {
            return Ok(());
        };
        let turn = Arc::clone(&self.writer).acquire_owned().await;
        let logins = Arc::clone(&self.logins);
        let working = spawn_blocking(move || {
            let _turn = turn;
            work(&mut journal.lock(), &logins)
        });
        working.await?
    }
}

const PAGE_LENGTH: usize = 100;
/// How many peers are called at once.
const CALLS_MAX: usize = 64;
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A node that has just started is the most likely to lack revocations, so it compares more often.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn peer_of_release_0_6_finds_only_the_token_that_revokes_a_whole_user() {
        let calls = [Revoke::Token, Revoke::Login, Revoke::MustStore];
        let found = calls.map(|call| json!(call("x".to_owned()))["token"] == "x");
        assert_eq!(found, [true, false, false]);
    }
}
