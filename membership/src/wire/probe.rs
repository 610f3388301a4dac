//! The message with which nodes check on each other.

use aws_lc_rs::digest::{SHA256, digest};
use chitchat::Serializable;
use tidings_identity::{NodeId, NodeRun};

use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;
use crate::wire::signed_record::first;

/// A request for a sign of life. The link acknowledges it, so it needs no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) summary: Summary,
    /// The nodes that do not answer the sender. The receiver should probe them, too.
    pub(crate) suspects: Vec<NodeId>,
}

/// Summarises a view, so that two nodes can tell whether they agree without a digest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The number of live nodes.
    pub(crate) nodes: u16,
    /// The sum of the hashes of their names, incarnations and versions.
    hash: u64,
}

impl Summary {
    /// Adds a live node with this version of its state. The order of nodes does not matter.
    pub(crate) fn with(self, run: &NodeRun, version: u64) -> Self {
        Self {
            nodes: self.nodes.wrapping_add(1),
            hash: self.hash.wrapping_add(hash(run, version)),
        }
    }

    /// Removes a node that was added with this version.
    pub(crate) fn without(self, run: &NodeRun, version: u64) -> Self {
        Self {
            nodes: self.nodes.wrapping_sub(1),
            hash: self.hash.wrapping_sub(hash(run, version)),
        }
    }
}

fn hash(run: &NodeRun, version: u64) -> u64 {
    let numbers = [run.incarnation.get(), version].map(u64::to_le_bytes);
    let bytes = [numbers.as_flattened(), run.node.as_str().as_bytes()].concat();
    u64::from_le_bytes(first(digest(&SHA256, &bytes).as_ref()))
}

impl Probe {
    /// The most suspects in one probe.
    pub(crate) const SUSPECTS_MAX: usize = 255;

    /// Parses a message. Returns `None` if it is of another kind.
    pub(crate) fn read(bytes: &[u8]) -> Option<Result<Self, MessageError>> {
        Some(Self::read_body(Reader::new(bytes.strip_prefix(&HEAD)?)))
    }

    fn read_body(mut from: Reader<'_>) -> Result<Self, MessageError> {
        let summary = Summary {
            nodes: from.u16()?,
            hash: from.u64()?,
        };
        let count = from.byte()?;
        let suspect = |_| NodeId::parse(from.text()?).map_err(MessageError::Name);
        let suspects = (0..count).map(suspect).collect::<Result<_, _>>()?;
        from.finish().map(|()| Self { summary, suspects })
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        let mut bytes = HEAD.to_vec();
        self.summary.nodes.serialize(&mut bytes);
        self.summary.hash.serialize(&mut bytes);
        let count = u8::try_from(self.suspects.len()).unwrap_or(u8::MAX);
        bytes.push(count);
        for suspect in &self.suspects[..count.into()] {
            suspect.as_str().serialize(&mut bytes);
        }
        bytes
    }
}

/// Differs from the beginning of chitchat's messages.
const HEAD: [u8; 2] = *b"P1";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::exchange::test_node::run;

    #[test]
    fn summary_depends_on_nodes_and_versions_but_not_on_their_order() {
        let of = |nodes: [(u8, u64, u64); 2]| {
            let add =
                |sum: Summary, (n, incarnation, version)| sum.with(&run(n, incarnation), version);
            nodes.into_iter().fold(Summary::default(), add)
        };
        let usual = of([(1, 1, 5), (2, 1, 6)]);
        assert_eq!(usual, of([(2, 1, 6), (1, 1, 5)]));
        for other in [(3, 1, 6), (2, 2, 6), (2, 1, 7)] {
            assert_ne!(usual, of([(1, 1, 5), other]));
        }
        assert_ne!(usual, of([(1, 1, 6), (2, 1, 5)]));
    }

    proptest! {
        #[test]
        fn probe_is_read_as_written_and_refused_when_cut(suspects: Vec<u8>, cut in 1..13_usize) {
            let probe = Probe {
                summary: Summary::default().with(&run(1, 1), 5),
                suspects: suspects.into_iter().map(|n| run(n, 1).node).collect(),
            };
            let bytes = probe.write();
            prop_assert_eq!(Probe::read(&bytes).unwrap().unwrap(), probe);
            prop_assert!(!matches!(Probe::read(&bytes[..bytes.len() - cut]), Some(Ok(_))));
        }
    }
}
