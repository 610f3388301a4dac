//! Checks the placement of one job in every order of events, with the model checker stateright.
//!
//! The decisions come from the node's own reconciler, whose files this program compiles. Only the
//! store, the channels and the timing around it are modelled. The tests make the small searches, and
//! the program the large ones.

mod cluster;
#[expect(dead_code, reason = "the scheduler needs more of these files")]
#[path = "../../../node/src/features/jobs"]
mod jobs {
    pub(crate) mod placement;
    pub(crate) mod status;
    pub(crate) mod info {
        pub(crate) use tidings::jobs::JobState;
    }
}
mod node;
mod promises;

use std::process::ExitCode;

use stateright::{Checker, Model, Property};

use self::cluster::Incident::{
    self, BeginAttempt, Crash, Delete, Drain, Fill, Finish, LoseDisk, Purge, RepairStore, Split,
};
use self::cluster::{Action, Budget, Cluster};

const DEPARTURES: &[Incident] = &[Crash, LoseDisk, Drain, Finish];
const PARTITIONS: &[Incident] = &[Crash, LoseDisk, Drain, Finish, Split];
const EVERYTHING: &[Incident] = &[
    Crash,
    LoseDisk,
    Drain,
    Finish,
    Split,
    Fill,
    BeginAttempt,
    Purge,
    Delete,
    RepairStore,
];

fn main() -> ExitCode {
    for search in [
        Search::new(3, 2, None, DEPARTURES),
        Search::new(3, 2, Some(0), EVERYTHING),
        Search::new(3, 3, Some(0), PARTITIONS),
        Search::new(4, 2, Some(1), DEPARTURES),
        Search::new(4, 2, Some(0), PARTITIONS),
    ] {
        println!(
            "{} nodes, {:?} of {:?}",
            search.nodes, search.budget, search.incidents
        );
        match search.run() {
            Ok(states) => println!("  no violation in {states} states"),
            Err(violation) => {
                println!("  VIOLATION {violation}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

struct Search {
    nodes: usize,
    budget: Budget,
    incidents: &'static [Incident],
    has_planted_bug: bool,
}

impl Search {
    fn new(
        nodes: usize,
        count: u8,
        interruptions: Option<u8>,
        incidents: &'static [Incident],
    ) -> Self {
        Self {
            nodes,
            budget: Budget {
                incidents: count,
                interruptions,
            },
            incidents,
            has_planted_bug: false,
        }
    }

    /// Returns the number of states, or a broken promise with the events that lead to it.
    fn run(self) -> Result<usize, String> {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let checker = self.checker().threads(threads).spawn_dfs().join();
        let Some(path) = checker.discoveries().into_values().next() else {
            return Ok(checker.unique_state_count());
        };
        let mut text = promises::broken_by(path.last_state())
            .unwrap_or_default()
            .to_owned();
        for (cluster, action) in path.into_vec() {
            let jobs: Vec<_> = cluster.nodes.iter().map(|node| &node.disk.job).collect();
            text += &format!("\n{jobs:?}\n  {action:?}");
        }
        Err(text)
    }
}

impl Model for Search {
    type State = Cluster;
    type Action = Action;

    /// The order of names decides who takes over, so each node is the first owner once.
    fn init_states(&self) -> Vec<Cluster> {
        let start = |owner| {
            let mut cluster = Cluster::new(self.nodes, owner, self.budget);
            for node in &mut cluster.nodes {
                node.is_reticent = self.has_planted_bug;
            }
            cluster
        };
        (0..self.nodes).map(start).collect()
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        cluster.actions(self.incidents, actions);
    }

    fn next_state(&self, cluster: &Cluster, action: Action) -> Option<Cluster> {
        let mut next = cluster.clone();
        next.apply(action);
        next.is_restless =
            matches!(action, Action::Incident(..)) && !promises::comes_to_rest(&next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("promises", |_, cluster| {
            promises::broken_by(cluster).is_none()
        })]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(search: Search) {
        let states = search
            .run()
            .unwrap_or_else(|violation| panic!("{violation}"));
        assert!(states > 10_000, "only {states} states");
    }

    #[test]
    fn placement_survives_any_incident_at_any_moment() {
        check(Search::new(4, 1, None, EVERYTHING));
    }

    #[test]
    fn placement_survives_two_incidents() {
        check(Search::new(3, 2, Some(1), PARTITIONS));
        check(Search::new(4, 2, Some(0), DEPARTURES));
    }

    #[test]
    fn model_checker_finds_a_planted_bug() {
        let search = Search {
            has_planted_bug: true,
            ..Search::new(3, 2, Some(0), DEPARTURES)
        };
        assert!(search.run().is_err());
    }
}
