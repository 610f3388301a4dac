//! The chitchat instance that stores the gossip states, and computes their deltas.
//!
//! It has this node's state, and the newest incarnation of each other name. A state arrives here only
//! after the [`guard`](crate::guard) has checked it. The engine never decides who is live, whom to contact
//! or which states a peer may get.
//!
//! chitchat knows each state only by a number, its *alias*, so long names cost it nothing. It has no
//! call that drops a node. A forgotten state is therefore emptied, and its alias is never used again. Once
//! many states are empty, a new instance takes the others over.

mod instance;
mod server;
pub(crate) mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use itertools::Itertools;
use tidings_identity::{NodeId, NodeRun};
use tokio::task::coop::consume_budget;

use crate::engine::instance::{Alias, LOCAL};
use crate::engine::server::Server;
use crate::engine::state::State;
use crate::wire::gossip_message::{NodeDelta, Value};
use crate::wire::name_range::NameRange;

/// All gossip states of one node.
pub(crate) struct Engine {
    server: Server,
    local: Aliased,
    /// Under this node's own name, there can only be a later incarnation.
    others: BTreeMap<NodeId, Aliased>,
    /// The memory that the states of the `others` take.
    bytes: usize,
    last_alias: Alias,
}

/// An incarnation, and the alias of its state.
struct Aliased {
    run: NodeRun,
    alias: Alias,
}

impl Engine {
    /// Starts chitchat with an empty state of this node.
    pub(crate) async fn start(local_run: NodeRun) -> Self {
        Self {
            server: Server::start().await,
            local: Aliased {
                run: local_run,
                alias: LOCAL,
            },
            others: BTreeMap::new(),
            bytes: 0,
            last_alias: LOCAL,
        }
    }

    /// Returns the number of states, without this node's own.
    pub(crate) fn len(&self) -> usize {
        self.others.len()
    }

    /// Returns the memory that the states of other nodes take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &NodeId> {
        self.others.keys()
    }

    /// Returns this node's own state.
    pub(crate) fn local(&self) -> State<'_> {
        self.state(&self.local)
    }

    /// Returns the state of exactly this incarnation of another node.
    pub(crate) fn get(&self, run: &NodeRun) -> Option<State<'_>> {
        self.of_name(&run.node).filter(|state| state.run == run)
    }

    pub(crate) fn of_name(&self, name: &NodeId) -> Option<State<'_>> {
        Some(self.state(self.others.get(name)?))
    }

    /// Returns the version of an incarnation's state, or 0 if there is none.
    pub(crate) fn version(&self, run: &NodeRun) -> u64 {
        self.get(run).map_or(0, State::version)
    }

    /// Whether an incarnation is later than all known ones of its name.
    pub(crate) fn is_newest(&self, run: &NodeRun) -> bool {
        let local = Some(&self.local).filter(|local| local.run.node == run.node);
        let known = self.others.get(&run.node).or(local);
        known.is_none_or(|known| known.run.incarnation < run.incarnation)
    }

    /// Returns the states in a range, including this node's own, sorted by name and incarnation.
    pub(crate) fn in_range<'a>(&'a self, range: &'a NameRange) -> impl Iterator<Item = State<'a>> {
        let local = Some(&self.local).filter(|local| range.contains(&local.run.node));
        let others = self.others.range::<str, _>(range.bounds());
        let others = others.map(|(_, aliased)| aliased);
        let all = others.merge_by(local, |one, other| one.run < other.run);
        all.map(|aliased| self.state(aliased))
    }

    /// Adds a value to this node's state. It gets the next version.
    pub(crate) fn write(&mut self, key: &str, value: &str) {
        self.server.write(key, value);
    }

    /// Replaces this node's state with values of later versions.
    pub(crate) fn rewrite(&mut self, values: Vec<Value>) {
        self.server.reset(LOCAL, values);
    }

    /// Applies the verified changes of another node. Changes from version 0 are its whole state.
    pub(crate) async fn apply(&mut self, changes: NodeDelta) {
        let run = changes.node.clone();
        let version = changes.version;
        self.bytes -= self.get(&run).map_or(0, State::bytes);
        let alias = self.alias_or_new(&run);
        match changes.from {
            0 => self.server.reset(alias, changes.values),
            _ => self.server.apply(alias, changes).await,
        }
        debug_assert_eq!(self.version(&run), version);
        self.bytes += self.get(&run).map_or(0, State::bytes);
        self.shed_empty_states().await;
    }

    /// Drops the state of an incarnation. The state of a later one stays.
    pub(crate) fn forget(&mut self, run: &NodeRun) {
        if self.get(run).is_some() {
            self.remove(&run.node);
        }
    }

    /// Returns chitchat's delta for a peer that has these states up to these versions, and wants no others.
    /// It has as many values as fit into a message.
    pub(crate) async fn delta(&mut self, known: &[(&NodeRun, u64)]) -> Vec<NodeDelta> {
        let mut runs = BTreeMap::new();
        let mut versions = BTreeMap::new();
        for &(run, version) in known {
            let alias = self
                .alias(run)
                .expect("the caller names only present states");
            runs.insert(alias, run);
            versions.insert(alias, version);
        }
        let delta = self.server.delta(&versions).await;
        let with_values = delta.filter(|(_, changes)| !changes.values.is_empty());
        let with_name = |(alias, changes)| NodeDelta {
            node: runs[&alias].clone(),
            ..changes
        };
        with_values.map(with_name).collect()
    }

    fn state<'a>(&'a self, aliased: &'a Aliased) -> State<'a> {
        State {
            run: &aliased.run,
            stored: self.server.state(aliased.alias),
        }
    }

    fn alias(&self, run: &NodeRun) -> Option<Alias> {
        let mut candidates = self.others.get(&run.node).into_iter().chain([&self.local]);
        let found = candidates.find(|aliased| aliased.run == *run);
        found.map(|aliased| aliased.alias)
    }

    /// Returns the alias of another node. A new incarnation takes the place of the earlier one.
    fn alias_or_new(&mut self, run: &NodeRun) -> Alias {
        self.alias(run).unwrap_or_else(|| {
            self.remove(&run.node);
            self.last_alias += 1;
            let aliased = Aliased {
                run: run.clone(),
                alias: self.last_alias,
            };
            self.others.insert(run.node.clone(), aliased);
            self.last_alias
        })
    }

    fn remove(&mut self, name: &NodeId) {
        if let Some(removed) = self.others.remove(name) {
            self.bytes -= self.state(&removed).bytes();
            self.server.empty(removed.alias);
        }
    }

    /// Moves all states that are in use to a new chitchat instance, once there are enough empty states to justify
    /// the copying.
    async fn shed_empty_states(&mut self) {
        let used = 1 + self.others.len();
        if self.server.len() - used <= EMPTY_MIN.max(used / 2) {
            return;
        }
        let mut next = Server::start().await;
        for aliased in self.others.values().chain([&self.local]) {
            next.take_over(aliased.alias, &mut self.server);
            consume_budget().await;
        }
        self.server = next;
    }
}

/// This many emptied states may always remain. Each takes about 1 KiB.
const EMPTY_MIN: usize = 64;
