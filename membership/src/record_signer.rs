//! Signs the values that this node writes to its gossip state.

use std::time::Duration;

use tidings_identity::{ClusterName, NodeRun, SignError, Signer};
use tokio::task::yield_now;
use tracing::error;

use crate::credentials::{Credentials, Keyring};
use crate::engine::Engine;
use crate::wire::delegation::Delegation;
use crate::wire::gossip_message::{Value, ValueRef};
use crate::wire::heartbeat::HeartbeatSource;
use crate::wire::keys::{
    BUCKETS_KEY, CERTIFICATE_BYTES_MAX, CERTIFICATE_KEY, CHECKPOINT_KEY, PULSE_KEY,
};
use crate::wire::signed_record::{SignedContent, StateChecksum, text, write_chain};

/// Writes and signs the gossip records of this node's incarnation. A node without credentials
/// writes unsigned records, which no peer accepts.
///
/// The key of the certificate signs. If that key is slow, it delegates to an Ed25519 key.
#[derive(Debug)]
pub(crate) struct RecordSigner {
    cluster: ClusterName,
    run: NodeRun,
    keyring: Keyring,
    /// The heartbeat of this incarnation. `None` without credentials.
    pub(crate) heartbeat: Option<HeartbeatSource>,
    /// The key of all present records. `None` without credentials.
    key: Option<RecordKey>,
}

/// A key that signs records, and the text of the record with which peers check them.
#[derive(Debug)]
struct RecordKey {
    signer: Signer,
    certificate: String,
}

impl RecordSigner {
    /// Creates the signer of this incarnation. Its heartbeat advances at most once per `tick`.
    pub(crate) fn new(
        cluster: ClusterName,
        run: NodeRun,
        keyring: Keyring,
        tick: Duration,
    ) -> Result<Self, SignError> {
        let credentials = keyring.credentials();
        let heartbeat = credentials
            .as_ref()
            .map(|credentials| HeartbeatSource::new(&run, &credentials.signer, tick));
        let key = credentials.map(|credentials| RecordKey::choose(&cluster, &run, &credentials));
        Ok(Self {
            heartbeat: heartbeat.transpose()?,
            key: key.transpose()?,
            cluster,
            run,
            keyring,
        })
    }

    /// Writes the records that every state has. The certificate must come first.
    pub(crate) fn begin(&self, engine: &mut Engine, buckets: usize) -> Result<(), SignError> {
        if let Some(key) = &self.key {
            self.write(engine, CERTIFICATE_KEY, &key.certificate)?;
        }
        // A peer would misread a state that has `buckets` but not yet this key.
        self.write(engine, CHECKPOINT_KEY, "0")?;
        self.write(engine, BUCKETS_KEY, &buckets.to_string())?;
        self.renew_heartbeat_anchors(engine)
    }

    /// Writes new heartbeat anchors when a new epoch has begun.
    pub(crate) fn renew_heartbeat_anchors(&self, engine: &mut Engine) -> Result<(), SignError> {
        let published = engine.local().text(PULSE_KEY);
        let heartbeat = self.heartbeat.as_ref();
        match heartbeat.and_then(|heartbeat| heartbeat.new_anchors(published)) {
            Some(anchors) => self.write(engine, PULSE_KEY, &anchors),
            None => Ok(()),
        }
    }

    /// Writes a text under a key, unless the key already has this text.
    pub(crate) fn write(&self, engine: &mut Engine, key: &str, new: &str) -> Result<(), SignError> {
        let state = engine.local();
        if state.text(key) != Some(new) {
            let version = state.version() + 1;
            let sum =
                StateChecksum::of_latest([(key, version)].into_iter().chain(state.versions()));
            let record = self.record(self.key.as_ref(), (key, new), version, sum)?;
            engine.write(key, &record.value);
        }
        Ok(())
    }

    /// Whether a signature takes so long that an update must have few records.
    pub(crate) fn is_slow(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.signer.is_slow())
    }

    /// Signs all records again, after a renewal of the certificate.
    pub(crate) async fn renew(&mut self, engine: &mut Engine) -> Result<(), SignError> {
        if let Some(credentials) = self.keyring.credentials() {
            let key = RecordKey::choose(&self.cluster, &self.run, &credentials)?;
            self.rewrite_with(Some(&key), engine, |_| true).await?;
            self.key = Some(key);
        }
        Ok(())
    }

    /// Writes the values that `is_kept` selects again, and drops all others.
    pub(crate) async fn rewrite(
        &self,
        engine: &mut Engine,
        is_kept: impl Fn(ValueRef<'_>) -> bool,
    ) -> Result<(), SignError> {
        self.rewrite_with(self.key.as_ref(), engine, is_kept).await
    }

    /// The certificate comes first, because peers check all later records against it. Each record has
    /// the checksum of the final state, so that peers take them all at once.
    async fn rewrite_with(
        &self,
        signing: Option<&RecordKey>,
        engine: &mut Engine,
        is_kept: impl Fn(ValueRef<'_>) -> bool,
    ) -> Result<(), SignError> {
        let state = engine.local();
        let certificate = signing.map(|signing| (CERTIFICATE_KEY, signing.certificate.as_str()));
        let others = state.values();
        let others = others.filter(|value| value.key != CERTIFICATE_KEY && is_kept(*value));
        let others = others.map(|value| (value.key, text(value.value)));
        let texts: Vec<_> = certificate.into_iter().chain(others).collect();
        let versions = state.version() + 1..;
        let keys = texts.iter().map(|(key, _)| *key);
        let sum = StateChecksum::of_latest(keys.zip(versions.clone()));
        let mut records = Vec::new();
        for (version, text) in versions.zip(texts) {
            records.push(self.record(signing, text, version, sum)?);
            yield_now().await;
        }
        engine.rewrite(records);
        Ok(())
    }

    /// Signs the text of a key for a state that will have this version and checksum.
    fn record(
        &self,
        signing: Option<&RecordKey>,
        (key, text): (&str, &str),
        version: u64,
        sum: StateChecksum,
    ) -> Result<Value, SignError> {
        let content = SignedContent {
            cluster: self.cluster.as_str(),
            node: &self.run,
            key,
            version,
            sum,
            text,
        };
        let value = match signing {
            Some(signing) => content.record(&signing.signer)?,
            None => format!("{text}."),
        };
        let key = key.to_owned();
        Ok(Value {
            key,
            value,
            version,
        })
    }
}

impl RecordKey {
    /// Returns the key of the certificate, or a new delegated key if the certificate's is slow.
    fn choose(
        cluster: &ClusterName,
        run: &NodeRun,
        credentials: &Credentials,
    ) -> Result<Self, SignError> {
        if !credentials.signer.is_slow() {
            return Ok(Self::of_certificate(credentials));
        }
        let (signer, delegation) = Delegation::create(cluster.as_str(), run, &credentials.signer)?;
        let certificate = write_chain(Some(&delegation), credentials.signer.chain());
        // A long chain leaves no room for a delegation.
        if certificate.len() > CERTIFICATE_BYTES_MAX {
            return Ok(Self::of_certificate(credentials));
        }
        Ok(Self {
            signer,
            certificate,
        })
    }

    fn of_certificate(credentials: &Credentials) -> Self {
        Self {
            signer: credentials.signer.clone(),
            certificate: write_chain(None, credentials.signer.chain()),
        }
    }
}

/// Logs a change that could not be signed. Peers do not receive it.
pub(crate) fn log_unsigned(signed: Result<(), SignError>) {
    if let Err(error) = signed {
        let error: &dyn std::error::Error = &error;
        error!(
            error,
            "cannot sign a change of this node, so its peers do not receive it"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::{TestNode, credentials_of, issue, issue_slow};

    /// Lets node `to` fetch all news from `of`, and returns whether it then has the same state.
    async fn fetches(to: &mut TestNode, of: &mut TestNode) -> bool {
        to.fetch(of).await;
        assert_eq!(to.faults().total(), 0, "{:?}", to.faults());
        to.state_of(&of.run) == of.state_of(&of.run)
    }

    #[tokio::test(start_paused = true)]
    async fn node_with_a_slow_key_delegates_from_its_start_and_after_a_renewal() {
        let keyring = Keyring::new(Some(credentials_of(&issue_slow(2))));
        let mut slow = TestNode::start_with(2, 1, keyring.clone()).await;
        let mut peer = TestNode::start(1, 1).await;
        assert!(!slow.record_signer.is_slow());
        slow.set("b/0", "x");
        assert!(fetches(&mut peer, &mut slow).await);

        keyring.renew(credentials_of(&issue_slow(2)));
        slow.renew().await;
        assert!(!slow.record_signer.is_slow());
        assert!(fetches(&mut peer, &mut slow).await);
        slow.set("b/0", "y");
        assert!(fetches(&mut peer, &mut slow).await);
    }

    #[tokio::test(start_paused = true)]
    async fn renewed_key_signs_nothing_before_peers_can_have_its_certificate() {
        let mut renewed = TestNode::start(2, 1).await;
        let mut peer = TestNode::start(1, 1).await;
        let keyring = &renewed.record_signer.keyring;
        keyring.renew(credentials_of(&issue(2)));
        renewed.set("b/0", "x");
        assert!(fetches(&mut peer, &mut renewed).await);
        renewed.renew().await;
        assert!(fetches(&mut peer, &mut renewed).await);
    }
}
