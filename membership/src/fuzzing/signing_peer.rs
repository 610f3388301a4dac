use std::collections::BTreeMap;

use crate::exchange::test_node::{cluster, identity};
use crate::wire::gossip_message::{GossipMessage, NodeDelta};
use crate::wire::keys::CERTIFICATE_KEY;
use crate::wire::signed_record::{SignedContent, StateChecksum, text, write_chain};
use tidings_identity::NodeRun;

/// Signs the records in the fuzzer's messages, as a faulty node with a valid certificate would.
/// The fuzzer cannot guess a signature, so no record would pass the guard otherwise.
///
/// An empty certificate stands for the real one. A value that has a seal already keeps it, so the
/// fuzzer can still forge.
#[derive(Default)]
pub(super) struct SigningPeer {
    /// The version of each key that the messages have named, by node.
    versions: BTreeMap<NodeRun, BTreeMap<String, u64>>,
}

impl SigningPeer {
    /// Returns the message with signed records. A malformed message stays as it is.
    pub(super) fn sign(&mut self, bytes: &[u8]) -> Vec<u8> {
        let Ok(mut message) = GossipMessage::read(bytes, cluster().as_str()) else {
            return bytes.to_vec();
        };
        for changes in &mut message.delta {
            self.sign_changes(changes);
        }
        message.write(cluster().as_str())
    }

    fn sign_changes(&mut self, changes: &mut NodeDelta) {
        let Some(Ok(n)) = changes.node.node.as_str().strip_prefix('n').map(str::parse) else {
            return;
        };
        let (cluster, signer) = (cluster(), identity(n).signer());
        let versions = self.versions.entry(changes.node.clone()).or_default();
        for value in &mut changes.values {
            versions.insert(value.key.clone(), value.version);
            if text(&value.value) != value.value {
                continue;
            }
            if value.key == CERTIFICATE_KEY && value.value.is_empty() {
                value.value = write_chain(None, signer.chain());
            }
            let content = SignedContent {
                cluster: cluster.as_str(),
                node: &changes.node,
                key: &value.key,
                version: value.version,
                sum: StateChecksum::of(versions.iter().map(|(key, at)| (key.as_str(), *at))),
                text: &value.value,
            };
            value.value = content.record(&signer).expect("the key signs");
        }
    }
}
