use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::wire::gossip_message::{GossipMessage, TRUNCATED_BYTES_MIN};
use crate::wire::name_range::NameRange;

/// Keeps a node from building the same long answer twice.
///
/// A joining node repeats its Syn until the seed answers. A seed that hundreds of nodes join at once
/// would fall further behind with each repetition that it answered.
#[derive(Debug, Default)]
pub(super) struct LongAnswers {
    /// The Syns that got a long answer lately, at most one for each peer.
    answered: BTreeMap<NodeId, (Knowledge, Instant)>,
}

/// The range of a digest, and the number of its entries and the sum of their versions, which grow as its
/// sender learns.
type Knowledge = (NameRange, usize, u128);

impl LongAnswers {
    /// Returns whether an equal Syn has just got a long answer, so that this one needs none.
    pub(super) fn is_repetition(
        &mut self,
        from: &NodeId,
        syn: &GossipMessage,
        now: Instant,
    ) -> bool {
        // Peers take turns, so a busy seed reads an old repetition long after its answer.
        let is_busy = self
            .answered
            .values()
            .any(|(_, at)| now < *at + REPEAT_AFTER);
        self.answered
            .retain(|_, (_, at)| is_busy && now < *at + BUSY_REPEAT_AFTER);
        let answered = self.answered.get(from);
        answered.is_some_and(|(known, _)| *known == knowledge(syn))
    }

    /// Records the length of a SynAck that carries values.
    pub(super) fn record(&mut self, to: &NodeId, syn: &GossipMessage, bytes: usize, now: Instant) {
        if bytes >= TRUNCATED_BYTES_MIN {
            self.answered.insert(to.clone(), (knowledge(syn), now));
        }
    }
}

fn knowledge(syn: &GossipMessage) -> Knowledge {
    let versions = syn.digest.iter().map(|entry| u128::from(entry.version));
    (syn.range.clone(), syn.digest.len(), versions.sum())
}

/// The first answer may have been lost with a link.
const REPEAT_AFTER: Duration = Duration::from_secs(2);
/// The same while the node keeps building long answers for other peers.
const BUSY_REPEAT_AFTER: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::message_builder::{digest_entry, id, syn};
    use crate::exchange::test_node::{cluster, run};

    fn knowing(version: u64) -> GossipMessage {
        let bytes = syn(&[digest_entry(&id(1), 0, version)]);
        GossipMessage::read(&bytes, cluster().as_str()).unwrap()
    }

    #[test]
    fn repeated_syn_gets_no_second_long_answer_for_a_while() {
        let (mut answers, now, peer) = (LongAnswers::default(), Instant::now(), &run(2, 1).node);
        for bytes in [100, TRUNCATED_BYTES_MIN] {
            assert!(!answers.is_repetition(peer, &knowing(5), now));
            answers.record(peer, &knowing(5), bytes, now);
        }
        assert!(answers.is_repetition(peer, &knowing(5), now));
        assert!(!answers.is_repetition(&run(3, 1).node, &knowing(5), now));
        assert!(!answers.is_repetition(peer, &knowing(6), now));
        assert!(!answers.is_repetition(peer, &knowing(5), now + REPEAT_AFTER));
    }

    #[test]
    fn busy_seed_repeats_an_answer_only_much_later() {
        let (mut answers, start) = (LongAnswers::default(), Instant::now());
        let mut answer = |peer, seconds: u64| {
            let (peer, now) = (run(peer, 1).node, start + Duration::from_secs(seconds));
            let is_new = !answers.is_repetition(&peer, &knowing(1), now);
            if is_new {
                answers.record(&peer, &knowing(1), TRUNCATED_BYTES_MIN, now);
            }
            is_new
        };
        for second in 0..20 {
            assert!(answer(second + 1, second.into()));
            assert!(!answer(1, second.into()));
        }
        assert!(answer(1, 20));
    }
}
