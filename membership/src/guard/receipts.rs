use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

use crate::wire::gossip_message::DigestEntry;
use crate::wire::name_range::NameRange;

/// Tells each peer what it need not send again, where the digest otherwise would not.
///
/// A peer sends a state from its beginning for as long as the digest does not list it. A digest omits
/// refused states, incomplete states, and the states of nodes that have left. If such states
/// fill a message, the peer repeats that message for minutes.
///
/// A receipt goes only to the peer that sent the state, so no peer can keep others from sending it.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// Up to [`STATES_MAX`] for each peer, each for [`LIFETIME`] after its last change.
    by_peer: BTreeMap<NodeId, BTreeMap<NodeRun, (Receipt, Instant)>>,
}

/// The result of receiving a state. Only a higher version or a later variant replaces a receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receipt {
    /// This node has the complete state up to this version.
    UpTo(u64),
    /// The guard has dropped it. Only this receipt overrides an entry of the digest.
    Refused,
}

impl Receipts {
    pub(super) fn withdraw_refusals(&mut self, node: &NodeRun) {
        for receipts in self.by_peer.values_mut() {
            if let Some((Receipt::Refused, _)) = receipts.get(node) {
                receipts.remove(node);
            }
        }
    }

    pub(super) fn withdraw_all(&mut self, node: &NodeRun) {
        for receipts in self.by_peer.values_mut() {
            receipts.remove(node);
        }
    }

    /// Returns whether the receipt is news for the peer.
    pub(super) fn add(
        &mut self,
        peer: &NodeId,
        node: NodeRun,
        receipt: Receipt,
        now: Instant,
    ) -> bool {
        let receipts = self.by_peer.entry(peer.clone()).or_default();
        let is_news = match receipts.get(&node) {
            Some((known, _)) => receipt > *known,
            None => receipts.len() < STATES_MAX,
        };
        if is_news {
            receipts.insert(node, (receipt, now));
        }
        is_news
    }

    /// Writes the receipts into the digest of a range, which may grow by `room` bytes.
    pub(super) fn write(
        &mut self,
        peer: &NodeId,
        digest: &mut Vec<DigestEntry>,
        (range, mut room): (&NameRange, usize),
        now: Instant,
    ) {
        self.by_peer.retain(|_, receipts| {
            receipts.retain(|_, (_, at)| now < *at + LIFETIME);
            !receipts.is_empty()
        });
        let receipts = self.by_peer.get(peer).into_iter().flatten();
        for (node, (receipt, _)) in receipts.filter(|(node, _)| range.contains(&node.node)) {
            let version = match receipt {
                Receipt::UpTo(version) => *version,
                Receipt::Refused => DigestEntry::NOTHING_WANTED,
            };
            match digest.binary_search_by_key(&node, |entry| &entry.node) {
                Ok(at) if *receipt == Receipt::Refused => digest[at].version = version,
                Err(at) if DigestEntry::bytes(node) <= room => {
                    room -= DigestEntry::bytes(node);
                    digest.insert(at, DigestEntry::new(node, version));
                }
                _ => {}
            }
        }
    }
}

/// About as many as fit into a digest.
const STATES_MAX: usize = 1_024;
/// The reason for a refusal may pass, as when a certificate becomes valid.
const LIFETIME: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::run;

    #[test]
    fn receipt_goes_only_to_its_peer_while_it_lasts_and_fits() {
        let (mut receipts, now) = (Receipts::default(), Instant::now());
        assert!(receipts.add(&run(1, 1).node, run(3, 1), Receipt::Refused, now));
        assert!(!receipts.add(&run(1, 1).node, run(3, 1), Receipt::Refused, now));
        let mut entries = |peer, room, now| {
            let mut digest = Vec::new();
            receipts.write(
                &run(peer, 1).node,
                &mut digest,
                (&NameRange::default(), room),
                now,
            );
            digest.len()
        };
        assert_eq!(entries(1, 100, now), 1);
        assert_eq!(entries(2, 100, now), 0);
        assert_eq!(entries(1, 10, now), 0);
        assert_eq!(entries(1, 100, now + LIFETIME), 0);
    }

    #[test]
    fn refusal_overrides_a_listed_state_until_it_is_withdrawn() {
        let (mut receipts, now, peer) = (Receipts::default(), Instant::now(), &run(1, 1).node);
        receipts.add(peer, run(3, 1), Receipt::Refused, now);
        for expected in [DigestEntry::NOTHING_WANTED, 5] {
            let mut digest = vec![DigestEntry::new(&run(3, 1), 5)];
            receipts.write(peer, &mut digest, (&NameRange::default(), 0), now);
            assert_eq!(digest[0].version, expected);
            receipts.withdraw_refusals(&run(3, 1));
        }
    }
}
