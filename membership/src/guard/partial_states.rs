use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::{NodeRun, VerifiedCertificate};
use tokio::time::Instant;

use crate::guard::state_budget::RUN_BYTES_MAX;
use crate::wire::gossip_message::{DigestEntry, NodeDelta, Value};

/// Partially received states, which are too long for one message.
///
/// Every peer could send the state of a node, and this node would receive and check it once per
/// peer. So one peer at a time is the *source* of a state, and this node requests nothing of that
/// state from other peers. The node itself is the best source and may always take over. Any other
/// source has a limited turn, so that no peer can withhold a state for long.
///
/// There are at most 16 partial states, of 6 MiB each and 48 MiB together. When they are full, no
/// other begins until one is complete or has expired. Peers send it again later.
#[derive(Debug, Default)]
pub(crate) struct PartialStates {
    parts: BTreeMap<NodeRun, PartialState>,
}

/// The changes of a node that one source has sent, beyond the last complete state.
#[derive(Debug)]
pub(crate) struct PartialState {
    source: NodeRun,
    /// Whether the source has no link, so that waiting for it is pointless.
    is_cut_off: bool,
    /// When the source sent its first and its last changes.
    started: Instant,
    last_received: Instant,
    /// The number of earlier sources whose turn ended in vain.
    turns: u32,
    /// The newest value of each key.
    pub(crate) values: BTreeMap<String, Value>,
    /// The version up to which these changes go.
    pub(crate) version: u64,
    bytes: usize,
    /// The certificate among these changes.
    pub(crate) certified: Option<VerifiedCertificate>,
}

impl PartialStates {
    /// Returns the part that this peer has sent of a node, if it goes beyond a version.
    pub(crate) fn part(&self, from: &str, node: &NodeRun, beyond: u64) -> Option<&PartialState> {
        let part = self.parts.get(node)?;
        (part.is_from(from) && part.version > beyond).then_some(part)
    }

    /// Whether this node accepts a part of a state from this peer.
    pub(crate) fn accepts_from(&self, from: &str, node: &NodeRun, now: Instant) -> bool {
        match self.parts.get(node) {
            Some(part) if part.is_from(from) || from == node.node.as_str() => true,
            Some(part) => part.is_over(node, now),
            None => self.parts.len() < STATES_MAX || self.oldest_expired(now).is_some(),
        }
    }

    /// Returns the version to request from this peer, when this node has the complete state up
    /// to `version`. A very high version requests nothing: another peer is the source, or this
    /// peer is sending another state.
    pub(crate) fn version_to_request(
        &self,
        to: &str,
        node: &NodeRun,
        version: u64,
        now: Instant,
    ) -> u64 {
        if let Some(part) = self.part(to, node, version) {
            return part.version;
        }
        let is_direct = to == node.node.as_str();
        let is_wanted = || self.accepts_from(to, node, now) && !self.is_sending(to, now);
        match is_direct || is_wanted() {
            true => version,
            false => DigestEntry::NOTHING_WANTED,
        }
    }

    /// Whether this peer is sending a state in parts.
    pub(crate) fn is_sending(&self, from: &str, now: Instant) -> bool {
        let mut of_peer = self.parts.values().filter(|part| part.is_from(from));
        of_peer.any(|part| now.duration_since(part.last_received) < PAUSE_MAX)
    }

    /// Removes and returns the part that this peer has sent of a node beyond a version. Returns a
    /// new part if there is none.
    pub(crate) fn take(
        &mut self,
        from: &NodeRun,
        node: &NodeRun,
        beyond: u64,
        now: Instant,
    ) -> PartialState {
        let before = self.parts.remove(node);
        let turns = before.as_ref().map_or(0, |part| part.turns + 1);
        let continued =
            before.filter(|part| part.source.node == from.node && part.version > beyond);
        // The source may have restarted.
        let continued = continued.map(|part| PartialState {
            source: from.clone(),
            ..part
        });
        continued.unwrap_or_else(|| PartialState {
            source: from.clone(),
            is_cut_off: false,
            started: now,
            last_received: now,
            turns,
            values: BTreeMap::new(),
            version: 0,
            bytes: 0,
            certified: None,
        })
    }

    /// Stores a part. Returns false if there is no room; the part is
    /// then lost and must start again.
    pub(crate) fn store(&mut self, node: &NodeRun, part: PartialState, now: Instant) -> bool {
        if self.parts.len() >= STATES_MAX
            && let Some(oldest_expired) = self.oldest_expired(now).cloned()
        {
            self.parts.remove(&oldest_expired);
        }
        let bytes: usize = self.parts.values().map(|part| part.bytes).sum();
        let fits = part.bytes <= RUN_BYTES_MAX
            && bytes + part.bytes <= ALL_BYTES_MAX
            && self.parts.len() < STATES_MAX;
        if fits {
            self.parts.insert(node.clone(), part);
        }
        fits
    }

    pub(crate) fn check_links(&mut self, is_linked: impl Fn(&NodeRun) -> bool) {
        for part in self.parts.values_mut() {
            part.is_cut_off = !is_linked(&part.source);
        }
    }

    /// Drops parts that are outdated, and parts that have not grown for long. All `nodes` may be
    /// sending at once, so each message takes longer in a large cluster.
    pub(crate) fn forget(&mut self, version: impl Fn(&NodeRun) -> u64, nodes: usize, now: Instant) {
        let kept = KEPT_MIN.max(KEPT_PER_NODE * nodes as u32);
        let is_growing = |part: &PartialState| now < part.last_received + kept;
        self.parts
            .retain(|node, part| part.version > version(node) && is_growing(part));
    }

    /// Returns the node of the oldest part that another state may displace. Each linked source may keep
    /// one part, because states would otherwise displace each other forever on a slow link.
    fn oldest_expired(&self, now: Instant) -> Option<&NodeRun> {
        let over = self.parts.iter().filter(|(_, part)| {
            let of_source = self
                .parts
                .values()
                .filter(|it| it.source.node == part.source.node);
            let is_old = now >= part.started + TURN * (1 << DOUBLINGS_MAX);
            part.is_cut_off || (is_old && of_source.count() > 1)
        });
        over.min_by_key(|(_, part)| part.started)
            .map(|(node, _)| node)
    }
}

impl PartialState {
    /// Adds changes that continue this part. `certificate` is the certificate that they contain
    /// or that the part has already.
    pub(crate) fn add(
        &mut self,
        changes: &mut NodeDelta,
        certificate: Option<VerifiedCertificate>,
        now: Instant,
    ) {
        self.last_received = now;
        self.version = changes.version;
        self.certified = certificate;
        for value in changes.values.drain(..) {
            self.bytes += value.bytes();
            let before = self.values.insert(value.key.clone(), value);
            self.bytes -= before.map_or(0, |old| old.bytes());
        }
    }

    /// Returns the values after a version, in the order in which they were written.
    pub(crate) fn into_values(self, beyond: u64) -> Vec<Value> {
        let values = self.values.into_values();
        let mut values: Vec<_> = values.filter(|value| value.version > beyond).collect();
        values.sort_by_key(|value| value.version);
        values
    }

    fn is_from(&self, peer: &str) -> bool {
        self.source.node.as_str() == peer
    }

    /// Whether another peer may replace the source. A node that sends its own state may continue as
    /// long as it makes progress. Each turn doubles both times, so that one is long enough in the end.
    fn is_over(&self, node: &NodeRun, now: Instant) -> bool {
        let factor = 1 << self.turns.min(DOUBLINGS_MAX);
        match self.is_from(node.node.as_str()) {
            _ if self.is_cut_off => true,
            true => now >= self.last_received + STALL_MAX * factor,
            false => now >= self.started + TURN * factor,
        }
    }
}

/// The number of states that can be received in parts at a time.
const STATES_MAX: usize = 16;
/// The most memory for all parts.
const ALL_BYTES_MAX: usize = 8 * RUN_BYTES_MAX;
/// The length of the first turn, and the most times it doubles.
const TURN: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 6;
/// A part is dropped if nothing arrives for this long: its node may be gone.
const KEPT_MIN: Duration = Duration::from_secs(60);
/// The time for one full message in each direction at 0.5 Mbit/s.
const KEPT_PER_NODE: Duration = Duration::from_secs(2);
/// A node that sends its own state may pause for this long at first, because its link may be slow.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A source that sends nothing for this long may be asked for other states.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::run;

    fn name(n: u8) -> String {
        run(n, 1).node.to_string()
    }

    fn after(ms: u64) -> Instant {
        thread_local!(static START: Instant = Instant::now());
        START.with(|start| *start) + Duration::from_millis(ms)
    }

    /// Lets a peer send a part of a node's state: one value of this length, at this version.
    fn tell(
        states: &mut PartialStates,
        from: u8,
        of: u8,
        version: u64,
        bytes: usize,
        ms: u64,
    ) -> bool {
        let (from, of) = (&run(from, 1), run(of, 1));
        if !states.accepts_from(from.node.as_str(), &of, after(ms)) {
            return false;
        }
        let mut part = states.take(from, &of, 0, after(ms));
        let value = Value {
            key: format!("b/{version:x}"),
            value: "x".repeat(bytes),
            version,
        };
        let mut changes = NodeDelta {
            node: of.clone(),
            from: part.version,
            values: vec![value],
            version,
        };
        part.add(&mut changes, None, after(ms));
        states.store(&of, part, after(ms))
    }

    fn requested(states: &PartialStates, to: u8, of: u8, ms: u64) -> Option<u64> {
        let version = states.version_to_request(&name(to), &run(of, 1), 5, after(ms));
        (version < DigestEntry::NOTHING_WANTED).then_some(version)
    }

    #[test]
    fn only_one_peer_at_a_time_supplies_the_state_of_a_node() {
        let mut states = PartialStates::default();
        assert!(tell(&mut states, 3, 2, 7, 10, 0));
        assert_eq!(requested(&states, 3, 2, 100), Some(7));
        assert_eq!(requested(&states, 4, 2, 100), None);
        assert!(!tell(&mut states, 4, 2, 9, 10, 100));
        assert_eq!(requested(&states, 4, 4, 100), Some(5), "itself");
        assert_eq!(requested(&states, 4, 6, 100), Some(5), "another");
        assert_eq!(requested(&states, 3, 6, 100), None, "one thing at a time");
        assert_eq!(requested(&states, 3, 6, 1_100), Some(5), "it has stopped");
        states.forget(|_| 7, 5, after(100));
        assert_eq!(requested(&states, 4, 2, 100), Some(5));
        assert!(tell(&mut states, 3, 2, 8, 10, 200));
        states.forget(|_| 7, 5, after(60_100));
        assert_eq!(requested(&states, 3, 2, 60_100), Some(8));
        states.forget(|_| 7, 100, after(60_200));
        assert_eq!(requested(&states, 3, 2, 60_200), Some(8), "a large cluster");
        states.forget(|_| 7, 5, after(60_200));
        assert_eq!(requested(&states, 3, 2, 60_200), Some(5), "nobody goes on");
    }

    #[test]
    fn node_itself_is_the_preferred_source_while_it_continues() {
        let mut states = PartialStates::default();
        assert!(tell(&mut states, 3, 2, 7, 10, 0));
        assert_eq!(requested(&states, 2, 2, 100), Some(5), "from the beginning");
        for ms in [100, 20_000, 39_900] {
            assert!(tell(&mut states, 2, 2, 6 + ms, 10, ms));
            assert!(!tell(&mut states, 3, 2, 8, 10, ms + 19_900));
        }
        assert!(tell(&mut states, 3, 2, 8, 10, 59_900));
    }

    #[test]
    fn endless_sources_take_turns_that_grow_longer() {
        let mut states = PartialStates::default();
        assert!(tell(&mut states, 3, 2, 6, 10, 0));
        assert!(tell(&mut states, 3, 2, 7, 10, 900));
        assert!(!tell(&mut states, 4, 2, 6, 10, 900));
        assert!(tell(&mut states, 4, 2, 6, 10, 1_000));
        assert_eq!(requested(&states, 4, 2, 1_000), Some(6), "it begins anew");
        assert!(!tell(&mut states, 3, 2, 8, 10, 2_900));
        assert!(tell(&mut states, 3, 2, 8, 10, 3_000));
        assert!(!tell(&mut states, 4, 2, 8, 10, 6_900));
    }

    #[test]
    fn each_source_keeps_a_place_for_a_growing_part() {
        let mut states = PartialStates::default();
        for second in (0..200).step_by(50) {
            let ms = second * 1_000;
            for of in (100..).take(STATES_MAX) {
                assert!(tell(&mut states, of, of, 6 + second, 10, ms));
            }
            assert!(!tell(&mut states, 3, 3, 6, 10, ms + 49_000));
        }
    }

    #[test]
    fn source_without_a_link_keeps_neither_its_turn_nor_its_place() {
        let mut states = PartialStates::default();
        for of in (100..).take(STATES_MAX) {
            assert!(tell(&mut states, of, of, 6, 10, 0));
        }
        states.check_links(|source| ![run(100, 1), run(101, 1)].contains(source));
        assert!(tell(&mut states, 3, 100, 6, 10, 1));
        assert!(!tell(&mut states, 3, 102, 6, 10, 1));
        assert!(tell(&mut states, 4, 4, 6, 10, 1));
        assert!(!tell(&mut states, 5, 5, 6, 10, 1));
    }

    #[test]
    fn partial_states_cannot_be_blocked_for_good() {
        let mut states = PartialStates::default();
        for of in 0..STATES_MAX as u8 {
            assert!(tell(&mut states, 200, 100 + of, 6, 10, u64::from(of)));
        }
        assert!(!tell(&mut states, 4, 3, 6, 10, 63_900));
        assert_eq!(requested(&states, 4, 3, 63_900), None);
        assert!(
            tell(&mut states, 4, 3, 6, 10, 64_000),
            "in the place of the oldest"
        );
        assert!(!tell(&mut states, 4, 3, 7, RUN_BYTES_MAX, 64_000));
        assert_eq!(requested(&states, 4, 3, 64_000), Some(5), "it begins again");
    }

    #[test]
    fn all_parts_together_are_bounded() {
        let mut states = PartialStates::default();
        let large = RUN_BYTES_MAX - 1_000;
        let fits = (0..STATES_MAX as u8).filter(|of| tell(&mut states, 5, 50 + of, 6, large, 0));
        assert_eq!(fits.count(), ALL_BYTES_MAX / RUN_BYTES_MAX);
    }
}
