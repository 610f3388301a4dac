//! The gossip states that this node has: its own, and the newest incarnation of each name.
//!
//! A state arrives here only after the [`guard`](crate::guard) has checked it, and stays until
//! [`Peers`](crate::peers::Peers) forgets its node or a later incarnation replaces it. A change costs
//! the same however many states there are.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use itertools::Itertools;
use tidings_identity::{NodeId, NodeRun};

use crate::wire::gossip_message::{NodeDelta, Value, write_update};
use crate::wire::keys::{CHECKPOINT_KEY, LEFT_KEY};
use crate::wire::name_range::NameRange;
use crate::wire::signed_record::text;

/// All gossip states of one node.
#[derive(Debug)]
pub(crate) struct States {
    pub(crate) local: State,
    /// Under this node's own name, there can only be a later incarnation.
    others: BTreeMap<NodeId, State>,
    /// The incarnations that have had a link, but whose states have not arrived.
    expected: BTreeMap<NodeId, NodeRun>,
    /// The memory that the `others` take.
    bytes: usize,
    /// The names whose states have changed since they were last taken.
    changed: BTreeSet<NodeId>,
}

/// The keys and values that one incarnation of a node has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) run: NodeRun,
    /// Sorted by key.
    values: Vec<Value>,
    version: u64,
    bytes: usize,
    has_left: bool,
}

impl States {
    pub(crate) fn new(local_run: NodeRun) -> Self {
        Self {
            local: State::new(local_run),
            others: BTreeMap::new(),
            expected: BTreeMap::new(),
            bytes: 0,
            changed: BTreeSet::new(),
        }
    }

    /// Returns the number of states, without this node's own.
    pub(crate) fn len(&self) -> usize {
        self.others.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the state of exactly this incarnation of another node.
    pub(crate) fn get(&self, run: &NodeRun) -> Option<&State> {
        self.of_name(&run.node).filter(|state| state.run == *run)
    }

    pub(crate) fn of_name(&self, name: &NodeId) -> Option<&State> {
        self.others.get(name)
    }

    /// Returns the version of an incarnation's state, or 0 if there is none.
    pub(crate) fn version(&self, run: &NodeRun) -> u64 {
        self.get(run).map_or(0, State::version)
    }

    /// Whether an incarnation is later than all known ones of its name.
    pub(crate) fn is_newest(&self, run: &NodeRun) -> bool {
        let local = Some(&self.local).filter(|local| local.run.node == run.node);
        let known = self.of_name(&run.node).or(local);
        known.is_none_or(|known| known.run.incarnation < run.incarnation)
    }

    /// Returns the states in a range, including this node's own, sorted by name and incarnation.
    pub(crate) fn in_range<'a>(&'a self, range: &'a NameRange) -> impl Iterator<Item = &'a State> {
        let local = Some(&self.local).filter(|local| range.contains(&local.run.node));
        let others = self.others.range::<str, _>(range.bounds());
        let others = others.map(|(_, state)| state);
        others.merge_by(local, |one, other| one.run < other.run)
    }

    /// Records that an incarnation has a link. Digests then ask for its state, which may say that it has left.
    pub(crate) fn expect(&mut self, run: &NodeRun) {
        if self.is_newest(run) {
            self.expected.insert(run.node.clone(), run.clone());
        }
    }

    /// Returns the [expected](Self::expect) incarnations in a range, sorted.
    pub(crate) fn expected_in<'a>(
        &'a self,
        range: &'a NameRange,
    ) -> impl Iterator<Item = &'a NodeRun> {
        self.expected
            .range::<str, _>(range.bounds())
            .map(|(_, run)| run)
    }

    /// Applies the verified changes of another node. Changes from version 0 are its whole state.
    pub(crate) fn apply(&mut self, changes: NodeDelta) {
        let name = changes.node.node.clone();
        self.stop_expecting(&changes.node);
        let before = self.remove(&name).filter(|_| changes.from > 0);
        let mut state = before.unwrap_or_else(|| State::new(changes.node));
        state.extend(changes.values);
        self.bytes += state.bytes;
        self.changed.insert(name.clone());
        self.others.insert(name, state);
    }

    /// Drops the state of an incarnation. The state of a later one stays.
    pub(crate) fn forget(&mut self, run: &NodeRun) {
        self.stop_expecting(run);
        if self.get(run).is_some() {
            self.remove(&run.node);
        }
    }

    /// Returns the names whose states have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }

    /// Lets all states count as changed.
    pub(crate) fn touch_all(&mut self) {
        self.changed = self.others.keys().cloned().collect();
    }

    fn stop_expecting(&mut self, run: &NodeRun) {
        let expected = self.expected.get(&run.node);
        if expected.is_some_and(|expected| expected.incarnation <= run.incarnation) {
            self.expected.remove(&run.node);
        }
    }

    fn remove(&mut self, name: &NodeId) -> Option<State> {
        let state = self.others.remove(name)?;
        self.bytes -= state.bytes;
        Some(state)
    }
}

impl State {
    pub(crate) fn new(run: NodeRun) -> Self {
        Self {
            run,
            values: Vec::new(),
            version: 0,
            bytes: 0,
            has_left: false,
        }
    }

    /// The version of its newest value.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The approximate memory that its values take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    /// Whether its node is of release 0.4, which takes any other message than chitchat's and the
    /// probes for a violation.
    pub(crate) fn is_of_release_0_4(&self) -> bool {
        self.get(CHECKPOINT_KEY).is_none()
    }

    /// Returns all values, sorted by key.
    pub(crate) fn values(&self) -> &[Value] {
        &self.values
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.position(key).ok().map(|at| &self.values[at])
    }

    /// Returns the text of a key, without its seal.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.get(key).map(|value| text(&value.value))
    }

    /// Returns the values after a version, in the order in which they were written.
    pub(crate) fn values_after(&self, version: u64) -> Vec<&Value> {
        let newer = self.values.iter().filter(|value| value.version > version);
        let mut newer: Vec<_> = newer.collect();
        newer.sort_unstable_by_key(|value| value.version);
        newer
    }

    /// Returns each key with its version.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&str, u64)> {
        self.values
            .iter()
            .map(|value| (value.key.as_str(), value.version))
    }

    /// Encodes the values after a version as an update, unless they are too long for one.
    pub(crate) fn update(&self, after: u64) -> Option<Bytes> {
        write_update(&self.run, after, &self.values_after(after)).map(Bytes::from)
    }

    /// Adds values that are newer than all present ones.
    pub(crate) fn extend(&mut self, values: Vec<Value>) {
        if self.values.is_empty() {
            self.values.reserve_exact(values.len());
        }
        for value in values {
            debug_assert!(value.version > self.version);
            self.version = value.version;
            self.bytes += value.bytes();
            self.has_left |= value.key == LEFT_KEY && text(&value.value) == "1";
            match self.position(&value.key) {
                Ok(at) => self.bytes -= std::mem::replace(&mut self.values[at], value).bytes(),
                Err(at) => self.values.insert(at, value),
            }
        }
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.values
            .binary_search_by(|value| value.key.as_str().cmp(key))
    }
}
