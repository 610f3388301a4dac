use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{MissedTickBehavior, interval};

use super::codec::{GossipMessage, Run, Value, digest_entry, syn, syn_ack};
use super::link::ByzantineLink;
use super::signed_state::SignedState;

/// Makes a Byzantine member look like an ordinary node, by gossiping as nodes do.
#[derive(Debug, Clone)]
pub struct GossipLoop {
    /// The member's own gossip state.
    pub state: SignedState,
    /// The records that it has received from others.
    pub received: ReceivedRecords,
    /// The messages with its own state, each with its last version. Built once, so that the member
    /// leaves the processor to the nodes.
    messages: Arc<[(u64, Vec<u8>)]>,
}

impl GossipLoop {
    /// Starts with this state of its own, and without records of others.
    pub fn new(state: SignedState) -> Self {
        Self {
            messages: state.messages_since(0).collect(),
            received: ReceivedRecords::default(),
            state,
        }
    }

    /// Gossips until the link fails, and returns the error. The call can be cancelled.
    pub async fn run(&mut self, link: &mut ByzantineLink) -> Result<()> {
        self.run_until(link, |_, _| false).await
    }

    /// Gossips until the node has all of its state and it has received the members of all these nodes.
    pub async fn introduce(&mut self, link: &mut ByzantineLink, nodes: &[&str]) -> Result<()> {
        let mut is_known = false;
        let is_over = |gossip: &Self, message: &GossipMessage| {
            is_known |= gossip.known_version(message) == gossip.state.version();
            is_known && nodes.iter().all(|node| gossip.has_members_of(node))
        };
        self.run_until(link, is_over).await
    }

    fn has_members_of(&self, node: &str) -> bool {
        let values = self.received.values(node).unwrap_or_default();
        values.iter().any(|value| value.key.starts_with("b/"))
    }

    /// Gossips until `is_over` returns true for a received message.
    async fn run_until(
        &mut self,
        link: &mut ByzantineLink,
        mut is_over: impl FnMut(&Self, &GossipMessage) -> bool,
    ) -> Result<()> {
        let mut round = interval(INTERVAL);
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                message = link.receive() => {
                    let message = message?;
                    self.answer(link, &message).await?;
                    if is_over(self, &message) {
                        return Ok(());
                    }
                }
                _ = round.tick() => {
                    link.send(&syn(self.state.cluster(), &self.digest())).await?;
                }
            }
        }
    }

    /// Returns the version up to which the sender of a message knows this member.
    fn known_version(&self, message: &GossipMessage) -> u64 {
        let known = message
            .digest
            .iter()
            .find(|(run, _)| run == self.state.run());
        known.map_or(0, |(_, version)| *version)
    }

    async fn answer(&mut self, link: &ByzantineLink, message: &GossipMessage) -> Result<()> {
        self.received.store(message);
        if message.kind == 0 {
            link.send(&syn_ack(&self.digest(), &[])).await?;
        }
        if message.kind < 2 {
            let known = self.known_version(message);
            let new = self.messages.iter().filter(|(upto, _)| *upto > known);
            for (_, message) in new.take(ANSWERS_MAX) {
                link.send(message).await?;
            }
        }
        Ok(())
    }

    fn digest(&self) -> Vec<Vec<u8>> {
        let others = self.received.versions();
        let others =
            others.map(|(run, version)| (run, digest_entry(&run.bytes(), (0, 0), version)));
        let local_entry = (self.state.run(), self.state.digest_entry());
        let mut entries: Vec<_> = others.chain([local_entry]).collect();
        entries.sort();
        entries.into_iter().map(|(_, entry)| entry).collect()
    }
}

/// Signed records of other nodes, which a Byzantine member has received and can forward.
#[derive(Debug, Clone, Default)]
pub struct ReceivedRecords(BTreeMap<Run, BTreeMap<String, Value>>);

impl ReceivedRecords {
    /// Stores the records in a message.
    pub fn store(&mut self, message: &GossipMessage) {
        for (run, _, values) in &message.delta {
            let of_run = self.0.entry(run.clone()).or_default();
            let values = values
                .iter()
                .map(|value| (value.key.clone(), value.clone()));
            of_run.extend(values);
        }
    }

    /// Returns the latest known incarnation of a node.
    pub fn run(&self, node: &str) -> Result<&Run> {
        let mut runs = self.0.keys().rev();
        let run = runs.find(|run| run.node == node);
        run.with_context(|| format!("no node has reported {node}"))
    }

    /// Returns the values of a node's latest incarnation, in the order in which they were written.
    pub fn values(&self, node: &str) -> Result<Vec<Value>> {
        let values = self.0.get(self.run(node)?).into_iter();
        let mut values: Vec<_> = values.flat_map(BTreeMap::values).cloned().collect();
        values.sort_by_key(|value| value.version);
        Ok(values)
    }

    /// Returns the highest known version of each incarnation.
    pub(super) fn versions(&self) -> impl Iterator<Item = (&Run, u64)> {
        let version = |values: &BTreeMap<String, Value>| {
            let versions = values.values().map(|value| value.version);
            versions.max().unwrap_or(0)
        };
        self.0
            .iter()
            .map(move |(run, values)| (run, version(values)))
    }
}

const INTERVAL: Duration = Duration::from_millis(250);
/// The number of messages in one answer.
const ANSWERS_MAX: usize = 4;
