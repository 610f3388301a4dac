use anyhow::anyhow;

use crate::batch::runner::Runner;
use crate::plan::Plan;
use crate::plan::byzantine_config::ByzantineConfig;
use crate::plan::event::PlanEvent;

/// A failing run, on its way to the smallest one that fails in the same way.
#[derive(Debug)]
pub struct Shrinking {
    runner: Runner,
    /// The smallest plan so far.
    best: Shrunk,
    runs: usize,
}

/// A failing plan.
#[derive(Debug, Clone)]
pub struct Shrunk {
    /// The plan.
    pub plan: Plan,
    /// The violation.
    pub violation: String,
    /// The hash of its trace.
    pub hash: u64,
}

impl Shrinking {
    /// Begins with this plan.
    ///
    /// # Errors
    /// When it does not fail.
    pub fn begin(runner: Runner, plan: Plan) -> anyhow::Result<Self> {
        let best = fails(&runner, plan).ok_or(anyhow!("the run does not fail"))?;
        Ok(Self {
            runner,
            best,
            runs: 1,
        })
    }

    /// Returns the violation.
    pub fn violation(&self) -> &str {
        &self.best.violation
    }

    /// Removes everything that it can, until nothing more can go or `runs_max`
    /// runs were made. Calls `smaller` after each step that succeeds.
    ///
    /// It removes halves of the events first, then quarters, and so on down to single
    /// ones. Then it removes lies, and nodes from the last one on. If the plan has
    /// expectations, all nodes stay, because expectations name certain nodes.
    pub fn run(mut self, runs_max: usize, mut smaller: impl FnMut(&Plan, usize)) -> Shrunk {
        loop {
            let before = self.best.plan.clone();
            let mut size = self.best.plan.event.len().div_ceil(2);
            while size > 0 && self.runs < runs_max {
                let mut at = 0;
                while at < self.best.plan.event.len() && self.runs < runs_max {
                    let mut plan = self.best.plan.clone();
                    let end = (at + size).min(plan.event.len());
                    plan.event.drain(at..end);
                    if self.accept(plan) {
                        smaller(&self.best.plan, self.runs);
                    } else {
                        at += size;
                    }
                }
                size /= 2;
            }
            for liar in without_a_lie(&self.best.plan.liar) {
                let plan = with_liars(&self.best.plan, liar);
                if self.runs < runs_max && self.accept(plan) {
                    smaller(&self.best.plan, self.runs);
                    break;
                }
            }
            let has_expectations = before
                .event
                .iter()
                .any(|timed| timed.event.is_expectation());
            while !has_expectations && self.best.plan.nodes > 1 && self.runs < runs_max {
                if !self.accept(without_last_node(&self.best.plan)) {
                    break;
                }
                smaller(&self.best.plan, self.runs);
            }
            if self.best.plan == before || self.runs >= runs_max {
                return self.best;
            }
        }
    }

    /// Accepts a plan if it fails by the same invariant.
    fn accept(&mut self, plan: Plan) -> bool {
        self.runs += 1;
        let found = fails(&self.runner, plan)
            .filter(|found| invariant(&found.violation) == invariant(&self.best.violation));
        let is_accepted = found.is_some();
        self.best = found.unwrap_or_else(|| self.best.clone());
        is_accepted
    }
}

/// Returns all ways to have one lie or one Byzantine member less.
/// Byzantine members are numbered, so only the last one can go.
fn without_a_lie(liars: &[ByzantineConfig]) -> Vec<Vec<ByzantineConfig>> {
    let mut fewer = Vec::new();
    if let Some((_, others)) = liars.split_last() {
        fewer.push(others.to_vec());
    }
    for (number, liar) in liars.iter().enumerate() {
        for lie in 0..liar.lies.len() {
            let mut liars = liars.to_vec();
            liars[number].lies.remove(lie);
            if !liars[number].lies.is_empty() {
                fewer.push(liars);
            }
        }
    }
    fewer
}

/// Replaces the Byzantine members, and removes those that have gone from the faults of the network.
fn with_liars(plan: &Plan, liar: Vec<ByzantineConfig>) -> Plan {
    let hosts = plan.nodes + liar.len();
    let mut plan = Plan {
        liar,
        ..plan.clone()
    };
    plan.event.retain_mut(|timed| {
        if let PlanEvent::Split { groups } = &mut timed.event {
            for group in groups {
                group.retain(|host| *host < hosts);
            }
        }
        timed.event.hosts().iter().all(|host| *host < hosts)
    });
    plan
}

fn without_last_node(plan: &Plan) -> Plan {
    let mut plan = plan.clone();
    plan.nodes -= 1;
    let nodes = plan.nodes;
    plan.event.retain_mut(|timed| match &mut timed.event {
        PlanEvent::Split { groups } => {
            // The hosts of Byzantine members come after the last node, so their numbers decrease.
            for group in groups {
                group.retain(|host| *host != nodes);
                let later = group.iter_mut().filter(|host| **host > nodes);
                later.for_each(|host| *host -= 1);
            }
            true
        }
        event => event.hosts().iter().all(|host| *host < nodes),
    });
    plan.topology.remove(nodes);
    plan.down.retain(|host| *host < nodes);
    plan.diskless.retain(|host| *host < nodes);
    plan.slow_disks.retain(|host| *host < nodes);
    plan.expiring.retain(|host| *host < nodes);
    plan.clocks_off_s.truncate(nodes);
    plan
}

fn fails(runner: &Runner, plan: Plan) -> Option<Shrunk> {
    let (violation, hash) = match runner.run(plan.seed, &plan, false) {
        Ok(ran) => (ran.outcome.violation?, ran.outcome.hash),
        Err(error) => (format!("{error:#}"), 0),
    };
    Some(Shrunk {
        plan,
        violation,
        hash,
    })
}

/// Returns the name of the invariant, which begins each violation.
fn invariant(violation: &str) -> &str {
    violation.split(':').next().unwrap_or_default()
}
