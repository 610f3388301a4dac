//! Checks the changes of the voters in every order of events, with the model checker stateright.
//!
//! The votes, proposals and leases are the node's own, whose files this program compiles. The tests make the smallest
//! search, and the program all of them.

#[expect(dead_code, reason = "the participant needs more of these files")]
#[path = "../../../node/src/features/quorum"]
mod quorum {
    pub(crate) mod lease;
    pub(crate) mod lessees;
    mod proposal;
    mod roll;
    mod vote;

    #[path = "../../../../sim/voters/src/cluster.rs"]
    pub(crate) mod cluster;
}

use std::process::ExitCode;

use stateright::{Checker, Model, Property};

use self::quorum::cluster::{Action, Bug, Cluster};

fn main() -> ExitCode {
    for search in [
        Search::new(3, 2, 1, 1),
        Search::new(3, 2, 2, 0),
        Search::new(3, 3, 1, 1),
    ] {
        println!("{search:?}");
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

#[derive(Debug)]
struct Search {
    nodes: usize,
    /// The number of nodes that vote at first. The others may join.
    voters: usize,
    proposals: u8,
    /// The number of restarts and lost disks.
    incidents: u8,
    bug: Option<Bug>,
}

impl Search {
    fn new(nodes: usize, voters: usize, proposals: u8, incidents: u8) -> Self {
        Self {
            nodes,
            voters,
            proposals,
            incidents,
            bug: None,
        }
    }

    /// Returns the number of states, or a broken promise with the events that lead to it.
    fn run(self) -> Result<usize, String> {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let checker = self.checker().threads(threads).spawn_dfs().join();
        match checker.discoveries().into_iter().next() {
            Some((promise, path)) => Err(format!("{promise}: {:#?}", path.into_actions())),
            None => Ok(checker.unique_state_count()),
        }
    }
}

impl Model for Search {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(
            self.nodes,
            self.voters,
            self.proposals,
            self.incidents,
        )]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        cluster.actions(actions);
    }

    fn next_state(&self, cluster: &Cluster, action: Action) -> Option<Cluster> {
        let mut next = cluster.clone();
        next.apply(action, self.bug);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("each roll has one successor", |_, cluster: &Cluster| {
                cluster.has_one_line_of_rolls()
            }),
            Property::always(
                "only one of two rivals begins work",
                |_, cluster: &Cluster| cluster.count_working() <= 1,
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_rival_works_whatever_happens_during_a_change_of_the_voters() {
        let result = Search::new(3, 2, 1, 1).run();
        let states = result.unwrap_or_else(|violation| panic!("{violation}"));
        assert!(states > 1_000, "only {states} states");
    }

    #[test]
    fn model_checker_finds_planted_bugs() {
        for bug in [Bug::RollWithoutLessees, Bug::VoteWithoutDisk] {
            let search = Search {
                bug: Some(bug),
                ..Search::new(3, 2, 1, 1)
            };
            assert!(search.run().is_err(), "{bug:?}");
        }
    }
}
