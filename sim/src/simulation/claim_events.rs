//! Applies the events of a plan that concern claims.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::clients::claims::{self, Claimant, REPLY_WAIT};
use crate::plan::claimant::ClaimantPlan;
use crate::simulation::Simulation;
use crate::task_group::TaskGroup;

/// The time in which all nodes of a healed cluster hear of new voters.
const MAJORITY_WAIT: Duration = Duration::from_secs(3);

impl Simulation {
    pub(super) fn add_claimant(&mut self, plan: &ClaimantPlan) {
        self.claimants.planned.push(plan.clone());
        if plan.moves.is_empty() {
            return self.start_claimant(plan);
        }
        let dialer = self.dialer(plan.host, &plan.moves, &self.claimants.closing.clone());
        TaskGroup::new(plan.host).spawn(self.claimant(plan).run_resuming(dialer));
    }

    /// Starts the claimants of a node that has just started.
    pub(super) fn restore_claimants(&self, host: usize) {
        let planned = self.claimants.planned.iter();
        planned
            .filter(|plan| plan.host == host && plan.moves.is_empty())
            .for_each(|plan| self.start_claimant(plan));
    }

    fn start_claimant(&self, plan: &ClaimantPlan) {
        if let Some(instance) = self.hosts[plan.host].instance() {
            let claimant = self.claimant(plan);
            instance.tasks.spawn(claimant.run(instance.node.clone()));
        }
    }

    fn claimant(&self, plan: &ClaimantPlan) -> Claimant {
        Claimant {
            plan: plan.clone(),
            journal: self.env.journal.clone(),
            closing: self.claimants.closing.clone(),
        }
    }

    /// Checks that all nodes have a majority. If hosts are down for good, an operator may first give them up.
    pub(super) async fn restore_majority(&mut self) {
        let instances = self.hosts.iter().filter_map(|host| host.instance());
        let nodes: Vec<_> = instances.map(|instance| instance.node.clone()).collect();
        if let Some(first) = nodes.first().filter(|_| nodes.len() < self.hosts.len())
            && !first.voters().has_majority
        {
            first.give_up_missing_voters().await;
        }
        self.wait_until_right(MAJORITY_WAIT, "majority", |simulation| {
            simulation.hosts.iter().find_map(|host| {
                let problem = host.instance()?.node.voters().problem()?;
                Some(format!("on host {}, {problem}", host.number))
            })
        })
        .await;
    }

    pub(super) fn ask_holder(&self, host: usize, topic: &str) {
        if let Some(instance) = self.hosts[host].active() {
            let journal = self.env.journal.clone();
            instance.tasks.spawn(claims::ask_holder(
                instance.node.clone(),
                host,
                topic.into(),
                journal,
            ));
        }
    }

    /// Sends a request from each host to each claimed topic, and waits for the replies.
    pub(super) async fn ask_holders_everywhere(&mut self) {
        let topics: BTreeSet<_> = self
            .claimants
            .planned
            .iter()
            .map(|plan| &plan.topic)
            .collect();
        for topic in &topics {
            (0..self.hosts.len()).for_each(|host| self.ask_holder(host, topic));
        }
        if !topics.is_empty() {
            self.advance_until(Instant::now() + 2 * REPLY_WAIT).await;
        }
    }
}
