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
    /// The Syns that got a long answer within [`REPEAT_AFTER`], at most one for each peer.
    answered: BTreeMap<NodeId, (Knowledge, Instant)>,
}

/// The number of entries in a digest and the sum of their versions, which grow as its sender learns.
type Knowledge = (usize, u128);

impl LongAnswers {
    /// Returns whether to answer a Syn. It needs no answer if an equal one has just got a long one.
    pub(super) fn admit(&mut self, from: &NodeId, digest: &[DigestEntry], now: Instant) -> bool {
        let versions = digest.iter().map(|entry| u128::from(entry.version));
        let knowledge = (digest.len(), versions.sum());
        self.answered.retain(|_, (_, at)| now < *at + REPEAT_AFTER);
        let is_new = self
            .answered
            .get(from)
            .is_none_or(|(known, _)| *known != knowledge);
        self.open = is_new.then(|| (from.clone(), knowledge));
        is_new
    }

    /// Records a message that chitchat has built.
    pub(super) fn record(&mut self, to: Option<&NodeId>, bytes: usize, now: Instant) {
        let open = self.open.take().filter(|(from, _)| Some(from) == to);
        if let Some((from, knowledge)) = open.filter(|_| bytes >= TRUNCATED_BYTES_MIN) {
            self.answered.insert(from, (knowledge, now));
        }
    }
}

/// The first answer may have been lost with a link.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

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
}
