use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Counts how often rare situations occurred. A batch of runs should reach each
/// of them: if one never occurred, the batch has not tested what it claims to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SituationCounts {
    counts: BTreeMap<String, u64>,
}

/// The situations of ordinary plans.
pub const SITUATIONS: &[&str] = &[
    "assured message received again",
    "assured message refused",
    "assured message sent again",
    "assured message timed out",
    "assured message to a member that died",
    "assured message to a member that left",
    "assured message to a node that was lost",
    "barrier lacked a node",
    "barrier passed",
    "batch published",
    "certificate expired",
    "crash during a split",
    "crash within a commit",
    "cut during a handshake",
    "dead node forgotten",
    "disk lost",
    "disk restored from a backup",
    "frames dropped for a forgotten peer",
    "frames lost with a link",
    "frames sent again",
    "held message delivered",
    "host frozen beyond detection",
    "host starved",
    "job cancelled while running",
    "job deleted",
    "job key repeated",
    "job past its deadline",
    "job postponed",
    "job refused by a full disk",
    "job taken over",
    "jobs handed over",
    "leave during a split",
    "liar paused",
    "lie refused",
    "lie removed from a message",
    "link over TCP",
    "listener notified of a change",
    "live node taken for dead",
    "mailbox overflow",
    "member metadata updated",
    "message dropped during a hold",
    "message dropped without waiting",
    "messages to an earlier run dropped",
    "name found after a wait",
    "name granted",
    "name granted after the end of its node",
    "name owed to a finder",
    "name protected in an outage",
    "name superseded",
    "node back after the hold",
    "node back within the hold",
    "node removed",
    "node stays down",
    "packets relayed",
    "publisher made to wait",
    "question answered",
    "question forwarded within a queue group",
    "question to all members",
    "question unanswered",
    "question without responders",
    "queue of a slow link full",
    "queue to a peer full",
    "restart before detection",
    "schedule replaced",
    "session cut off",
    "simultaneous dial",
    "split into three or more",
    "state omitted by a liar",
    "stream aborted",
    "stream followed through a drain",
    "stream followed through an outage",
    "stream followed to its end",
    "stream stopped",
    "wildcard member",
];

/// The situations of plans with claims, serial jobs and agents that resume.
pub const CLAIM_SITUATIONS: &[&str] = &[
    "claim drained",
    "claim expired",
    "claim granted",
    "claim granted under a time limit",
    "claim held on two sides",
    "claim not resumed after a fault",
    "claim owed a greater fencing number",
    "claim owed a request",
    "claim owed its place in the line",
    "claim protected after the end of its node",
    "claim protected among connected nodes",
    "claim protected only by its majority",
    "claim refused as taken",
    "claim refused to another key",
    "claim resumed after a move",
    "claim resumed after the end of its node",
    "claim resumed too late",
    "claim superseded",
    "claim without its majority",
    "job given back",
    "job owed its resumption after a fault",
    "job refused to another key",
    "job resumed",
    "serial overlap excused",
    "serial overtaking excused",
    "serial turn",
    "serial turn owed its order",
    "serial turn owed its order after a fault",
    "serial turn owed no overlap",
];

impl Default for SituationCounts {
    fn default() -> Self {
        Self {
            counts: SITUATIONS
                .iter()
                .chain(CLAIM_SITUATIONS)
                .map(|situation| (situation.to_string(), 0))
                .collect(),
        }
    }
}

impl SituationCounts {
    /// Adds to the count of a situation.
    pub fn add(&mut self, situation: &str, times: u64) {
        let count = self.counts.get_mut(situation);
        *count.expect("every situation is in the list") += times;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        other
            .counts
            .iter()
            .for_each(|(situation, times)| self.add(situation, *times));
    }

    /// Returns the required situations that never occurred.
    pub fn never(&self, required: &[&str]) -> Vec<&str> {
        self.counts
            .iter()
            .filter(|(name, times)| **times == 0 && required.contains(&name.as_str()))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Returns all situations with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.counts
            .iter()
            .map(|(situation, times)| (situation.as_str(), *times))
    }
}
