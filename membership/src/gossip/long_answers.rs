use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::wire::gossip_message::{DigestEntry, TRUNCATED_BYTES_MIN};

/// Keeps a node from building the same long answer twice.
///
/// A joining node repeats its Syn until the seed answers. A seed that hundreds of nodes join at once
/// would fall further behind with each repetition that it answered.
#[derive(Debug, Default)]
pub(super) struct LongAnswers {
    /// The Syn that chitchat is answering.
    open: Option<(NodeId, Knowledge)>,
    /// The Syns that got a long answer lately, at most one for each peer.
    answered: BTreeMap<NodeId, (Knowledge, Instant)>,
}

/// The number of entries in a digest and the sum of their versions, which grow as its sender learns.
type Knowledge = (usize, u128);

impl LongAnswers {
    /// Returns whether to answer a Syn. It needs no answer if an equal one has just got a long one.
    pub(super) fn admit(&mut self, from: &NodeId, digest: &[DigestEntry], now: Instant) -> bool {
        let versions = digest.iter().map(|entry| u128::from(entry.version));
        let knowledge = (digest.len(), versions.sum());
        // Peers take turns, so a busy seed reads an old repetition long after its answer.
        let is_busy = self
            .answered
            .values()
            .any(|(_, at)| now < *at + REPEAT_AFTER);
        self.answered
            .retain(|_, (_, at)| is_busy && now < *at + BUSY_REPEAT_AFTER);
        let is_new = self
            .answered
            .get(from)
            .is_none_or(|(known, _)| *known != knowledge);
        self.open = is_new.then(|| (from.clone(), knowledge));
        is_new
    }

    /// Records a SynAck that carries values.
    pub(super) fn record(&mut self, to: Option<&NodeId>, bytes: usize, now: Instant) {
        let open = self.open.take().filter(|(from, _)| Some(from) == to);
        if let Some((from, knowledge)) = open.filter(|_| bytes >= TRUNCATED_BYTES_MIN) {
            self.answered.insert(from, (knowledge, now));
        }
    }
}

/// The first answer may have been lost with a link.
const REPEAT_AFTER: Duration = Duration::from_secs(2);
/// The same while the node keeps building long answers for other peers.
const BUSY_REPEAT_AFTER: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::test_node::{node, run};

    #[test]
    fn repeated_syn_gets_no_second_long_answer_for_a_while() {
        let (mut answers, now, peer) = (LongAnswers::default(), Instant::now(), &run(2, 1).node);
        let digest = |version| [DigestEntry::new(&node(1, 1), version)];
        for bytes in [100, TRUNCATED_BYTES_MIN] {
            assert!(answers.admit(peer, &digest(5), now));
            answers.record(Some(peer), bytes, now);
        }
        assert!(!answers.admit(peer, &digest(5), now));
        assert!(answers.admit(&run(3, 1).node, &digest(5), now));
        assert!(
            answers.admit(peer, &digest(6), now),
            "it has learnt something"
        );
        assert!(answers.admit(peer, &digest(5), now + REPEAT_AFTER));
    }

    #[test]
    fn busy_seed_repeats_an_answer_only_much_later() {
        let (mut answers, start) = (LongAnswers::default(), Instant::now());
        let mut answer = |peer, seconds: u64| {
            let (peer, now) = (run(peer, 1).node, start + Duration::from_secs(seconds));
            let is_admitted = answers.admit(&peer, &[], now);
            answers.record(Some(&peer), TRUNCATED_BYTES_MIN, now);
            is_admitted
        };
        for second in 0..20 {
            assert!(answer(second + 1, second.into()));
            assert!(!answer(1, second.into()));
        }
        assert!(answer(1, 20));
    }
}
