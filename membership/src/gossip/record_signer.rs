use std::sync::Arc;
use std::time::Duration;

use chitchat::{Chitchat, ChitchatHandle, ChitchatId, NodeState};
use parking_lot::Mutex;
use tidings_identity::{ClusterName, SignError, Signer};
use tokio::task::yield_now;
use tracing::error;

use crate::credentials::{Credentials, Keyring};
use crate::wire::delegation::Delegation;
use crate::wire::heartbeat::HeartbeatSource;
use crate::wire::keys::{BUCKETS_KEY, CERTIFICATE_BYTES_MAX, CERTIFICATE_KEY, PULSE_KEY};
use crate::wire::signed_record::{SignedContent, StateChecksum, text, write_chain};

/// Writes and signs the gossip records of this node's incarnation. A node without credentials
/// writes unsigned records, which no peer accepts.
///
/// The key of the certificate signs. If that key is slow, it delegates to an Ed25519 key.
#[derive(Debug)]
pub(crate) struct RecordSigner {
    cluster: ClusterName,
    run: ChitchatId,
    keyring: Keyring,
    /// The heartbeat of this incarnation. `None` without credentials.
    pub(crate) heartbeat: Option<HeartbeatSource>,
    /// The key of all present records. `None` without credentials.
    key: Mutex<Option<RecordKey>>,
}

/// A key that signs records, and the text of the record with which peers check them.
#[derive(Debug, Clone)]
struct RecordKey {
    signer: Signer,
    certificate: Arc<str>,
}

impl RecordSigner {
    /// Creates the signer of this incarnation. Its heartbeat advances at most once per `tick`.
    pub(crate) fn new(
        cluster: ClusterName,
        run: ChitchatId,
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
            key: Mutex::new(key.transpose()?),
            cluster,
            run,
            keyring,
        })
    }

    /// Writes the records that readers need first: the certificate, the number of
    /// buckets and the heartbeat anchors.
    pub(crate) fn begin(&self, state: &mut NodeState, buckets: usize) -> Result<(), SignError> {
        self.write_certificate(state)?;
        self.write(state, BUCKETS_KEY, &buckets.to_string())?;
        self.renew_heartbeat_anchors(state)
    }

    /// Writes the certificate, which must come before all other records.
    pub(crate) fn write_certificate(&self, state: &mut NodeState) -> Result<(), SignError> {
        let key = self.key.lock().clone();
        key.map_or(Ok(()), |key| {
            self.write(state, CERTIFICATE_KEY, &key.certificate)
        })
    }

    /// Writes new heartbeat anchors when a new epoch has begun.
    pub(crate) fn renew_heartbeat_anchors(&self, state: &mut NodeState) -> Result<(), SignError> {
        let published = state.get(PULSE_KEY).map(text);
        let heartbeat = self.heartbeat.as_ref();
        match heartbeat.and_then(|heartbeat| heartbeat.new_anchors(published)) {
            Some(anchors) => self.write(state, PULSE_KEY, &anchors),
            None => Ok(()),
        }
    }

    /// Writes a text under a key, unless the key already has this text.
    pub(crate) fn write(
        &self,
        state: &mut NodeState,
        key: &str,
        new: &str,
    ) -> Result<(), SignError> {
        let Some(signing) = self.key.lock().clone() else {
            state.set(key, new);
            return Ok(());
        };
        if let Some((version, sum)) = next(state, key, new) {
            state.set(key, self.record(&signing, key, version, sum, new)?);
        }
        Ok(())
    }

    /// Whether a signature takes so long that it must not hold up heartbeats.
    pub(crate) fn is_slow(&self) -> bool {
        let key = self.key.lock();
        key.as_ref().is_some_and(|key| key.signer.is_slow())
    }

    /// Writes these keys and texts in order, each as [`write`](Self::write) does.
    ///
    /// chitchat needs the lock of its state for heartbeats. So a slow key signs without that lock.
    pub(crate) async fn write_all(
        &self,
        handle: &ChitchatHandle,
        texts: &[(String, String)],
    ) -> Result<(), SignError> {
        if !self.is_slow() {
            let mut texts = texts.iter();
            let write = |c: &mut Chitchat| {
                texts.try_for_each(|(key, text)| self.write(c.self_node_state(), key, text))
            };
            return handle.with_chitchat(write).await;
        }
        let Some(signing) = self.key.lock().clone() else {
            return Ok(());
        };
        for (key, text) in texts {
            loop {
                let next = handle.with_chitchat(|c| next(c.self_node_state(), key, text));
                let Some((version, sum)) = next.await else {
                    break;
                };
                let record = [(key.clone(), self.record(&signing, key, version, sum, text)?)];
                yield_now().await;
                let write = |c: &mut Chitchat| write_at(c.self_node_state(), version, &record);
                if handle.with_chitchat(write).await {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Signs all records again, after a renewal of the certificate.
    ///
    /// The certificate comes first, because peers check all later records against it. All records
    /// are replaced at once, because a state must not have records of two keys. Each has the checksum
    /// of the final state, so that peers also take them all at once.
    pub(crate) async fn rewrite_all(&self, handle: &ChitchatHandle) -> Result<(), SignError> {
        let Some(credentials) = self.keyring.credentials() else {
            return Ok(());
        };
        let signing = RecordKey::choose(&self.cluster, &self.run, &credentials)?;
        loop {
            let mut texts = vec![(CERTIFICATE_KEY.to_owned(), signing.certificate.to_string())];
            let read = |c: &mut Chitchat| {
                let state = c.self_node_state();
                let others = state
                    .key_values()
                    .filter(|(key, _)| *key != CERTIFICATE_KEY);
                texts.extend(others.map(|(key, value)| (key.to_owned(), text(value).to_owned())));
                state.max_version() + 1
            };
            let next = handle.with_chitchat(read).await;
            let sum =
                StateChecksum::with(None, texts.iter().map(|(key, _)| key.as_str()).zip(next..));
            let mut records = Vec::new();
            for (version, (key, text)) in (next..).zip(texts) {
                let record = self.record(&signing, &key, version, sum, &text)?;
                records.push((key, record));
                yield_now().await;
            }
            let write = |c: &mut Chitchat| {
                let is_written = write_at(c.self_node_state(), next, &records);
                if is_written {
                    *self.key.lock() = Some(signing.clone());
                }
                is_written
            };
            if handle.with_chitchat(write).await {
                return Ok(());
            }
        }
    }

    /// Signs this text for a state that will have this version and checksum.
    fn record(
        &self,
        signing: &RecordKey,
        key: &str,
        version: u64,
        sum: StateChecksum,
        text: &str,
    ) -> Result<String, SignError> {
        let content = SignedContent {
            cluster: self.cluster.as_str(),
            node: &self.run,
            key,
            version,
            sum,
            text,
        };
        content.record(&signing.signer)
    }
}

impl RecordKey {
    /// Returns the key of the certificate, or a new delegated key if the certificate's is slow.
    fn choose(
        cluster: &ClusterName,
        run: &ChitchatId,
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
            certificate: certificate.into(),
        })
    }

    fn of_certificate(credentials: &Credentials) -> Self {
        Self {
            signer: credentials.signer.clone(),
            certificate: write_chain(None, credentials.signer.chain()).into(),
        }
    }
}

/// Returns the version and checksum that a state will have with this new text, or `None` if the key
/// already has it.
fn next(state: &NodeState, key: &str, new: &str) -> Option<(u64, StateChecksum)> {
    if state.get(key).is_some_and(|value| text(value) == new) {
        return None;
    }
    let version = state.max_version() + 1;
    Some((version, StateChecksum::with(Some(state), [(key, version)])))
}

/// Writes records, of which the first was signed for this version. Does nothing and returns false
/// if another task has written to the state since then, as a departure does.
fn write_at(state: &mut NodeState, version: u64, records: &[(String, String)]) -> bool {
    let is_next = state.max_version() + 1 == version;
    if is_next {
        for (key, record) in records {
            state.set(key, record);
        }
    }
    is_next
}

/// Logs a change that could not be signed. Peers do not receive it.
pub(super) fn log_unsigned(signed: Result<(), SignError>) {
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
    use crate::gossip::test_node::{TestNode, credentials_of, issue, issue_slow};
    use crate::wire::keys::bucket_key;

    async fn start_slow(n: u8) -> TestNode {
        let keyring = Keyring::new(Some(credentials_of(&issue_slow(n))));
        TestNode::start_with(n, 1, keyring).await
    }

    /// Lets node `to` fetch all news from `of`, and returns its version of that node.
    async fn fetch(of: &mut TestNode, to: &mut TestNode) -> Option<u64> {
        let syn = to.gossip(of.run.addr).await.remove(0).1;
        for (_, syn_ack) in of.receive(&to.run, syn).await {
            to.receive(&of.run, syn_ack).await;
        }
        assert_eq!(to.faults().total(), 0, "{:?}", to.faults());
        let of = ChitchatId::new(of.run.node.as_str(), 1, of.run.addr);
        to.state_of(&of).await.map(|(version, _)| version)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_signatures_leave_the_gossip_state_to_heartbeats() {
        let tested = start_slow(2).await;
        // The slow key itself signs, as it does with a chain that leaves no room for a delegation.
        let credentials = tested.record_signer.keyring.credentials().unwrap();
        *tested.record_signer.key.lock() = Some(RecordKey::of_certificate(&credentials));
        assert!(tested.record_signer.is_slow());
        let texts: Vec<_> = (0..50).map(|n| (bucket_key(n), "x".to_owned())).collect();
        let mut versions = Vec::new();
        let look = async {
            loop {
                let version = |c: &mut Chitchat| c.self_node_state().max_version();
                versions.push(tested.handle.with_chitchat(version).await);
                yield_now().await;
            }
        };
        tokio::select! {
            written = tested.record_signer.write_all(&tested.handle, &texts) => written.unwrap(),
            () = look => {}
        }
        versions.dedup();
        assert!(versions.len() > 25, "{versions:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn node_with_a_slow_key_delegates_from_its_start_and_after_a_renewal() {
        let (mut slow, mut peer) = (start_slow(2).await, TestNode::start(1, 1).await);
        assert!(!slow.record_signer.is_slow());
        slow.set("b/0", "x").await;
        assert_eq!(fetch(&mut slow, &mut peer).await, Some(4));

        let keyring = &slow.record_signer.keyring;
        keyring.renew(credentials_of(&issue_slow(2)));
        slow.record_signer.rewrite_all(&slow.handle).await.unwrap();
        assert!(!slow.record_signer.is_slow());
        assert_eq!(fetch(&mut slow, &mut peer).await, Some(8));
        slow.set("b/0", "y").await;
        assert_eq!(fetch(&mut slow, &mut peer).await, Some(9));
    }

    #[tokio::test(start_paused = true)]
    async fn renewed_key_signs_nothing_before_peers_can_have_its_certificate() {
        let (mut renewed, mut peer) = (TestNode::start(2, 1).await, TestNode::start(1, 1).await);
        let keyring = &renewed.record_signer.keyring;
        keyring.renew(credentials_of(&issue(2)));
        renewed.set("b/0", "x").await;
        assert_eq!(fetch(&mut renewed, &mut peer).await, Some(4));
        let signer = &renewed.record_signer;
        signer.rewrite_all(&renewed.handle).await.unwrap();
        assert_eq!(fetch(&mut renewed, &mut peer).await, Some(8));
    }
}
