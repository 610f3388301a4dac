//! Lets the verified sender of a job survive a takeover.
//!
//! The submitter's node [signs](crate::features::notary) each task that it copies, and a node
//! that gets the task from anybody else checks that signature.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use aws_lc_rs::digest::{Context, SHA256};
use tidings_identity::NodeId;
use tidings_membership::Credentials;

use super::id::JobId;
use super::record::{Seal, Spec, Task};
use crate::core::questions::encode;
use crate::features::notary::{Notary, Signed};

/// Signs and checks tasks.
#[derive(Debug, Default)]
pub(super) struct Sealer(Notary);

impl Sealer {
    pub(super) fn renew(&self, credentials: Credentials) {
        self.0.renew(credentials);
    }

    /// Seals tasks. A signature takes longer than everything else about a job, so several tasks form
    /// a hash tree, and share the signature of its root.
    pub(super) fn sign(&self, tasks: &mut [(JobId, &Spec, &mut Task)]) {
        for group in tasks.chunks_mut(GROUP_MAX) {
            let leaves = group.iter().map(|(id, spec, task)| leaf(*id, spec, task));
            let (root, paths) = tree(leaves.collect());
            let seal = self.seal(&root);
            for ((_, _, task), path) in group.iter_mut().zip(paths) {
                let hashes = path.into();
                task.seal = seal.clone().map(|seal| Seal { hashes, ..seal });
            }
        }
    }

    fn seal(&self, root: &Hash) -> Option<Seal> {
        let signed = self.0.sign(&statement(root))?;
        Some(Seal {
            chain: signed.chain,
            signed_s: signed.signed_s,
            scheme: signed.scheme,
            signature: signed.signature,
            hashes: Bytes::new(),
        })
    }

    /// Removes the submitter from a task that a peer has sent, unless the peer is the submitter's
    /// node, or that node has signed the task.
    pub(super) fn verify(&self, from: &NodeId, id: JobId, spec: &mut Arc<Spec>, task: &Task) {
        // A run has the seal of its schedule if another node than the submitter's has created it.
        let is_signed = |id| self.is_signed(id, spec, task) == Some(true);
        if !(spec.is_from(from) || is_signed(id) || is_signed(id.schedule())) {
            Arc::make_mut(spec).submitter = None;
        }
    }

    /// Whether `node` has been revoked since it sealed this task.
    pub(super) fn is_revoked(&self, node: &NodeId, task: &Task) -> bool {
        let signed = task
            .seal
            .as_ref()
            .map(|seal| Duration::from_secs(seal.signed_s));
        signed.is_some_and(|signed| self.0.is_revoked(node, signed))
    }

    fn is_signed(&self, id: JobId, spec: &Spec, task: &Task) -> Option<bool> {
        let seal = task.seal.as_ref()?;
        let signed = Signed {
            chain: seal.chain.clone(),
            signed_s: seal.signed_s,
            scheme: seal.scheme,
            signature: seal.signature.clone(),
        };
        let path = seal.hashes.as_chunks().0.iter();
        let root = path.fold(leaf(id, spec, task), |hash, other| parent(&hash, other));
        let signer = self.0.signer(&statement(&root), &signed)?;
        Some(spec.is_from(&signer.node) && !signer.is_revoked)
    }
}

/// Returns the bytes that are signed. Their first words keep them apart from everything else that a
/// node signs.
fn statement(root: &Hash) -> Vec<u8> {
    [&b"tidings jobs"[..], root].concat()
}

/// Returns the root of a tree with at least one leaf, and the path from each leaf to the root.
fn tree(mut level: Vec<Hash>) -> (Hash, Vec<Vec<u8>>) {
    let path_bytes = level.len().next_power_of_two().ilog2() as usize * size_of::<Hash>();
    let mut paths: Vec<_> = level
        .iter()
        .map(|_| Vec::with_capacity(path_bytes))
        .collect();
    let mut height = 0;
    while level.len() > 1 {
        for (leaf, path) in paths.iter_mut().enumerate() {
            if let Some(sibling) = level.get((leaf >> height) ^ 1) {
                path.extend_from_slice(sibling);
            }
        }
        let parents = level.chunks(2).map(|pair| match pair {
            [left, right] => parent(left, right),
            single => single[0],
        });
        level = parents.collect();
        height += 1;
    }
    (level[0], paths)
}

fn leaf(id: JobId, spec: &Spec, task: &Task) -> Hash {
    // Stored seals and those of peers do not cover the serial key.
    hash(&[
        &[0],
        &encode(&(id, &*spec.without_serial(), &task.headers)),
        &task.payload,
    ])
}

/// Sorts the children, so that a path need not say on which side each hash is.
fn parent(one: &Hash, other: &Hash) -> Hash {
    hash(&[&[1], one.min(other), one.max(other)])
}

fn hash(parts: &[&[u8]]) -> Hash {
    let mut hash = Context::new(&SHA256);
    parts.iter().for_each(|part| hash.update(part));
    let hash = hash.finish();
    *hash.as_ref().first_chunk().expect("it has 32 bytes")
}

type Hash = [u8; 32];

/// Twice as many tasks in a group make every seal 32 bytes longer.
const GROUP_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use tidings_identity::{Authority, Identity, Revocations, Validity};
    use tidings_transport::{Net, SystemNet};

    use super::*;
    use crate::core::message::sender::Sender;
    use crate::features::jobs::options::JobOptions;

    #[test]
    fn every_path_leads_from_its_leaf_to_the_root() {
        for count in 1..=GROUP_MAX as u8 {
            let leaves: Vec<_> = (0..count).map(|number| hash(&[&[number]])).collect();
            let (root, paths) = tree(leaves.clone());
            for (leaf, path) in leaves.into_iter().zip(paths) {
                let path = path.as_chunks().0.iter();
                assert_eq!(path.fold(leaf, |hash, other| parent(&hash, other)), root);
            }
        }
    }

    #[test]
    fn only_the_submitters_node_vouches_for_a_sender() {
        let now = SystemNet.unix_time();
        let hour = Validity::starting(now, Duration::from_secs(3_600)).unwrap();
        let authority = Authority::create(&"c".parse().unwrap(), hour).unwrap();
        let [(origin, origins), (other, others)] = ["origin", "other"].map(|name| {
            let node = NodeId::parse(name).unwrap();
            let issued = authority.issue(&node, hour).unwrap();
            let ca = authority.certificate_pem();
            let identity =
                Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem).unwrap();
            let sealer = Sealer::default();
            sealer.renew(Credentials {
                signer: identity.signer(),
                trust: identity.trust().unwrap(),
                revocations: Revocations::new(&identity),
                unix_time: Arc::new(move || now),
            });
            (node, sealer)
        });
        let sender = Sender::new(&origin, [b"", b"admin", b""]);
        let spec = Spec::new(
            &Default::default(),
            &"a".parse().unwrap(),
            &sender,
            &JobOptions::default(),
        );
        let id = JobId(1);
        let task = |payload: &'static str, seal| Task {
            headers: Bytes::new(),
            payload: payload.into(),
            seal,
        };
        let sender_of = |from, id, task| {
            let mut spec = Arc::new(spec.clone());
            others.verify(from, id, &mut spec, &task);
            spec.sender()
        };
        let [seal, forged] = [&origins, &others].map(|sealer| {
            let [mut neighbour, mut signed] = [task("pay 9", None), task("pay 1", None)];
            sealer.sign(&mut [(JobId(2), &spec, &mut neighbour), (id, &spec, &mut signed)]);
            signed.seal
        });

        assert_eq!(
            sender_of(&origin, id, task("pay 1", None)),
            Some(sender.clone())
        );
        assert_eq!(
            sender_of(&other, id, task("pay 1", seal.clone())),
            Some(sender)
        );
        assert_eq!(sender_of(&other, id, task("pay 1", None)), None);
        assert_eq!(sender_of(&other, id, task("pay 1", forged)), None);
        assert_eq!(sender_of(&other, id, task("pay 9", seal.clone())), None);
        assert_eq!(sender_of(&other, JobId(2), task("pay 1", seal)), None);
    }
}
