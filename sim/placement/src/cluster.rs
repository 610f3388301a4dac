//! A cluster of model nodes, and everything that can happen to it.

use std::sync::Arc;

use crate::jobs::info::JobState;
use crate::jobs::placement::goals::Goal;
use crate::jobs::placement::{Event, Presence};
use crate::node::{Disk, NODES_MAX, Node, StoreId, id, node_of};

#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    is_down: [bool; NODES_MAX],
    /// The nodes on one side of the partition, as bits.
    side: u8,
    left: Budget,
    /// How often the job was finished.
    pub(crate) results: u8,
    pub(crate) is_restless: bool,
    pub(crate) is_deleted: bool,
    pub(crate) is_purged: bool,
    /// Whether anything worse than a drain has happened.
    pub(crate) has_had_fault: bool,
    /// Whether the last copy was on a disk that was lost, or on a node that went down.
    pub(crate) is_loss_excused: bool,
}

/// The bounds of a run. Within them, the checker tries everything.
#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub(crate) struct Budget {
    pub(crate) incidents: u8,
    /// How many incidents, recoveries and ends of holds may come while the nodes are busy. With such a bound,
    /// [minor](Node::is_minor) messages also arrive at once.
    pub(crate) interruptions: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Action {
    // Steps that happen sooner or later.
    Deliver {
        from: usize,
        to: usize,
    },
    EndHold {
        on: usize,
        of: usize,
    },
    Review(usize),
    HandOver(usize),
    Give {
        from: usize,
        to: usize,
    },
    // Recoveries, which may never happen.
    Start(usize),
    Heal,
    Free(usize),
    /// Something happens on a node. For a split, the number has the nodes of one side as its bits.
    Incident(Incident, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub(crate) enum Incident {
    Crash,
    LoseDisk,
    RepairStore,
    Drain,
    Split,
    Fill,
    BeginAttempt,
    Finish,
    Purge,
    Delete,
}

impl Cluster {
    /// Returns a connected cluster in which the job has just been submitted.
    pub(crate) fn new(size: usize, owner: usize, budget: Budget) -> Self {
        let mut cluster = Self {
            nodes: (0..size)
                .map(|node| Node::start(Disk::empty(node as StoreId)))
                .collect(),
            is_down: [false; NODES_MAX],
            side: 0,
            left: budget,
            results: 0,
            is_restless: false,
            is_deleted: false,
            is_purged: false,
            has_had_fault: false,
            is_loss_excused: false,
        };
        cluster.update_links();
        cluster.nodes[owner].enter(JobState::Waiting, 0);
        cluster.nodes[owner].send_debts();
        cluster
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes
            .iter()
            .enumerate()
            .filter(|(node, _)| !self.is_down[*node])
    }

    /// Returns the running nodes on each side of the partition.
    pub(crate) fn sides(&self) -> [Vec<&Node>; 2] {
        [0, 1].map(|side| {
            let members = self
                .running()
                .filter(|(node, _)| self.side >> node & 1 == side);
            members.map(|(_, node)| node).collect()
        })
    }

    /// Lists everything that can happen next.
    pub(crate) fn actions(&self, incidents: &[Incident], actions: &mut Vec<Action>) {
        self.steps(actions);
        if self.left.interruptions == Some(0) && self.is_busy() {
            return actions.retain(|action| action.is_quick());
        }
        self.recoveries(actions);
        for &incident in incidents.iter().filter(|_| self.left.incidents > 0) {
            let places = (0..1 << (NODES_MAX - 1)).filter(|on| self.is_possible(incident, *on));
            actions.extend(places.map(|on| Action::Incident(incident, on)));
        }
    }

    fn is_busy(&self) -> bool {
        self.has_messages()
            || self
                .running()
                .any(|(_, node)| node.is_review_due || node.is_leaving)
    }

    fn has_messages(&self) -> bool {
        let mut peers = self.nodes.iter().flat_map(|node| &node.peers);
        peers.any(|peer| !peer.sent.is_empty())
    }

    fn steps(&self, actions: &mut Vec<Action>) {
        for (on, node) in self.running() {
            let mut has_round_trips = true;
            for (other, peer) in node
                .peers
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != on)
            {
                if !peer.sent.is_empty() {
                    actions.push(Action::Deliver {
                        from: on,
                        to: other,
                    });
                }
                match peer.presence {
                    Presence::Absent | Presence::Left if node.names(other) => {
                        actions.push(Action::EndHold { on, of: other });
                    }
                    Presence::Staying => {
                        has_round_trips &=
                            peer.sent.is_empty() && self.nodes[other].peers[on].sent.is_empty();
                    }
                    _ => {}
                }
            }
            actions.extend(node.is_review_due.then_some(Action::Review(on)));
            if node.is_leaving && has_round_trips {
                let heirs = (0..self.nodes.len()).filter(|to| node.heir_on(*to).is_some());
                actions.extend(heirs.map(|to| Action::Give { from: on, to }));
                actions.push(Action::HandOver(on));
            }
        }
    }

    pub(crate) fn next_step(&self) -> Option<Action> {
        let mut steps = Vec::new();
        self.steps(&mut steps);
        steps.pop()
    }

    fn recoveries(&self, actions: &mut Vec<Action>) {
        actions.extend((self.side != 0).then_some(Action::Heal));
        for (on, node) in self.nodes.iter().enumerate() {
            actions.extend(self.is_down[on].then_some(Action::Start(on)));
            actions.extend(node.is_full.then_some(Action::Free(on)));
        }
    }

    fn is_possible(&self, incident: Incident, on: usize) -> bool {
        if incident == Incident::Split {
            return self.side == 0 && (1..1 << (self.nodes.len() - 1)).contains(&on);
        }
        let Some(node) = self.nodes.get(on).filter(|_| !self.is_down[on]) else {
            return false;
        };
        let has_ended = node.status().map(|status| status.state.has_ended());
        match incident {
            Incident::Crash | Incident::Split => true,
            Incident::LoseDisk => self.nodes.iter().any(|other| other.names(on)),
            Incident::Drain => !node.is_leaving,
            Incident::Fill => has_ended.is_none() && !node.is_full,
            Incident::RepairStore | Incident::Delete => has_ended.is_some(),
            Incident::BeginAttempt | Incident::Finish => {
                has_ended == Some(false) && node.disk.is_owned
            }
            Incident::Purge => has_ended == Some(true),
        }
    }

    pub(crate) fn apply(&mut self, action: Action) {
        if !action.is_quick() && self.is_busy() {
            self.left.interruptions = self.left.interruptions.map(|left| left.saturating_sub(1));
        }
        match action {
            Action::Deliver { from, to } => self.deliver(from, to),
            Action::EndHold { on, of } => {
                self.nodes[on].peers[of].presence = Presence::Gone;
                self.nodes[on].notice_gone(of);
                // The owner has stayed away, or a message takes as long as a hold.
                let owner = self.nodes[on]
                    .status()
                    .map(|status| node_of(id(&status.owner)));
                self.has_had_fault |= owner == Some(of) || self.has_messages();
            }
            Action::Review(on) => self.nodes[on].review(),
            Action::HandOver(on) => self.hand_over(on),
            Action::Give { from, to } => {
                let heir = self.nodes[from]
                    .heir_on(to)
                    .expect("the action has an heir");
                self.nodes[from].apply(Event::GiveTo(heir));
            }
            Action::Start(on) => self.is_down[on] = false,
            Action::Heal => self.side = 0,
            Action::Free(on) => self.nodes[on].free(),
            Action::Incident(incident, on) => self.suffer(incident, on),
        }
        if !matches!(action, Action::Deliver { .. }) {
            self.update_links();
        }
        self.nodes.iter_mut().for_each(Node::send_debts);
        while let Some((from, to)) = self.left.interruptions.and_then(|_| self.minor_message()) {
            self.deliver(from, to);
        }
        if !self.has_messages() {
            self.renumber();
        }
    }

    fn suffer(&mut self, incident: Incident, on: usize) {
        self.left.incidents -= 1;
        match incident {
            Incident::Crash => self.stop(on),
            Incident::LoseDisk | Incident::RepairStore => {
                let disk = &mut self.nodes[on].disk;
                let old = std::mem::replace(disk, Disk::empty(disk.store + NODES_MAX as StoreId));
                if incident == Incident::RepairStore {
                    disk.job = old.job;
                    disk.is_owned = old.is_owned;
                }
                self.stop(on);
            }
            Incident::Drain => self.nodes[on].begin_leaving(),
            Incident::Split => self.side = on as u8,
            Incident::Fill => self.nodes[on].is_full = true,
            Incident::BeginAttempt => self.nodes[on].enter(JobState::Running, 0),
            Incident::Finish => {
                self.results += 1;
                self.nodes[on].enter(JobState::Done, self.results.into());
            }
            Incident::Purge => {
                self.is_purged = true;
                self.nodes[on].purge();
            }
            Incident::Delete => {
                self.is_deleted = true;
                self.nodes[on].apply(Event::Deleted);
            }
        }
        self.has_had_fault |= incident.is_fault();
        self.is_loss_excused |= incident.is_fault() && !self.has_job();
    }

    /// Lets terms and versions count from zero, so that the checker recognises more states. Only their
    /// differences matter, and whether a term is the first.
    fn renumber(&mut self) {
        let statuses = || self.nodes.iter().filter_map(Node::status);
        let terms = statuses()
            .map(|status| status.term.saturating_sub(1))
            .min()
            .unwrap_or(0);
        let versions = statuses().map(|status| status.version).min().unwrap_or(0);
        let jobs = self.nodes.iter_mut().flat_map(|node| &mut node.disk.job);
        for job in jobs.filter(|_| terms > 0 || versions > 0) {
            let status = Arc::make_mut(&mut job.0);
            status.term -= terms;
            status.version -= versions;
        }
    }

    fn deliver(&mut self, from: usize, to: usize) {
        let message = self.nodes[from].peers[to].sent.remove(0);
        let store = self.nodes[from].disk.store;
        self.nodes[to].receive(store, message);
        self.nodes[to].send_debts();
    }

    fn minor_message(&self) -> Option<(usize, usize)> {
        self.running().find_map(|(from, node)| {
            let mut channels = node.peers.iter().zip(&self.nodes);
            let to = channels
                .position(|(peer, to)| peer.sent.first().is_some_and(|first| to.is_minor(first)))?;
            Some((from, to))
        })
    }

    pub(crate) fn has_job(&self) -> bool {
        self.running().any(|(_, node)| node.status().is_some())
    }

    /// Makes the next pass of a leaving node, or lets the node end.
    fn hand_over(&mut self, on: usize) {
        let node = &mut self.nodes[on];
        if let Some(goal) = node.missed_goal() {
            node.is_verified |= goal == Goal::Verified;
            node.apply(Event::HandOver(goal));
        } else if !node.entrust() {
            // A node that finds no taker reports that its jobs remain.
            let mut peers = node.peers.iter();
            let has_taker = peers.any(|peer| peer.presence == Presence::Staying && !peer.is_full);
            self.stop(on);
            self.has_had_fault |= !has_taker;
            self.is_loss_excused |= !has_taker && !self.has_job();
        }
    }

    fn stop(&mut self, on: usize) {
        self.is_down[on] = true;
        self.nodes[on] = Node::start(self.nodes[on].disk.clone());
    }

    fn update_links(&mut self) {
        for on in 0..self.nodes.len() {
            for other in (0..self.nodes.len()).filter(|other| *other != on) {
                let is_split = (self.side >> on ^ self.side >> other) & 1 == 1;
                let is_reachable = !is_split && !self.is_down[on] && !self.is_down[other];
                let store = self.nodes[other].disk.store;
                let presence = match self.nodes[other].is_leaving {
                    true => Presence::Leaving,
                    false => Presence::Staying,
                };
                let node = &mut self.nodes[on];
                match (node.peers[other].presence.is_connected(), is_reachable) {
                    (false, true) => node.connect(store, presence),
                    (true, false) => node.disconnect(other),
                    _ => {}
                }
            }
        }
    }
}

impl Action {
    pub(crate) fn is_quick(self) -> bool {
        matches!(
            self,
            Self::Deliver { .. } | Self::Review(_) | Self::HandOver(_)
        )
    }
}

impl Incident {
    fn is_fault(self) -> bool {
        matches!(
            self,
            Self::Crash | Self::LoseDisk | Self::RepairStore | Self::Split | Self::Fill
        )
    }
}
