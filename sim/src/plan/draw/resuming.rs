use rand::seq::IteratorRandom;
use rand::{Rng, RngExt};

use super::claims::pick;
use crate::plan::Plan;
use crate::plan::claimant::ClaimantPlan;
use crate::plan::event::PlanEvent;
use crate::plan::job_event::{Act, Submission, WorkerPlan};
use crate::plan::resuming::Move;
use crate::seed;

/// Lets some workers and claimants resume their work, and adds work that lasts for long enough to need that. It leaves
/// four plans in ten as they are, because jobs may wait for such agents after any fault.
pub fn with_resuming_agents(mut plan: Plan) -> Plan {
    let random = &mut seed::stream(plan.seed, "resuming", &[]);
    if random.random_bool(0.4) {
        return plan;
    }
    for timed in &mut plan.event {
        if let PlanEvent::Work(WorkerPlan { moves, .. })
        | PlanEvent::Claim(ClaimantPlan {
            moves,
            is_remote: true,
            ..
        }) = &mut timed.event
            && random.random_bool(0.4)
        {
            *moves = draw_moves(random);
        }
    }
    if plan.has_jobs() {
        add_long_jobs(&mut plan, random);
    }
    if plan.has_claims() {
        add_long_claims(&mut plan, random);
    }
    plan.event.sort_by(|a, b| a.at.total_cmp(&b.at));
    plan
}

fn draw_moves(random: &mut impl Rng) -> Vec<Move> {
    let moves = (0..random.random_range(1..=4)).map(|_| Move {
        after_ms: random
            .random_bool(0.7)
            .then(|| pick(random, &[30, 300, 1_000, 3_000]) + random.random_range(0..300)),
        away_ms: pick(random, &[0, 0, 0, 5, 100, 100, 700, 3_000, 12_000, 22_000]),
        half_open_ms: pick(random, &[0, 0, 0, 50, 4_000]),
        returns: random.random_bool(0.3),
        changes_key: random.random_bool(0.05),
    });
    moves.collect()
}

/// Adds a topic whose workers all resume. Its jobs are submitted shortly before faults.
fn add_long_jobs(plan: &mut Plan, random: &mut impl Rng) {
    for worker in 200..202 {
        let worker = WorkerPlan {
            host: random.random_range(0..plan.nodes),
            worker,
            pattern: "long".into(),
            slots: 3,
            moves: draw_moves(random),
        };
        plan.add(0.0, PlanEvent::Work(worker));
    }
    let faults = plan.event.iter().filter(|timed| timed.event.is_fault());
    let mut times = faults.map(|timed| timed.at).sample(random, 4);
    times.extend([(); 3].map(|()| random.random_range(0.0..plan.chaos_s)));
    let is_serial = plan.has_claims();
    for (job, at) in (20_000..).zip(times) {
        let at = (at - random.random_range(0.0..4.0)).max(0.0);
        let submission = Submission {
            host: random.random_range(0..plan.nodes),
            job,
            topic: "long".into(),
            serial: (is_serial && random.random()).then(|| "a".into()),
            work_ms: pick(random, &[500, 3_000, 8_000]),
            acts: vec![pick(random, &[Act::Finish, Act::Fail, Act::Reject])],
            ..Submission::default()
        };
        plan.add(at, PlanEvent::Submit(submission));
        if random.random_bool(0.25) {
            let host = random.random_range(0..plan.nodes);
            let at = (at + random.random_range(0.0..4.0)).min(plan.chaos_s);
            plan.add(at, PlanEvent::Cancel { host, job });
        }
    }
}

/// Adds a topic whose TTL outlasts the detection of a crash.
fn add_long_claims(plan: &mut Plan, random: &mut impl Rng) {
    let min_nodes = pick(random, &[0, 0, 1, plan.nodes / 2 + 1]);
    let ttl_ms = pick(random, &[4_000, 8_000]);
    for number in 0..3 {
        let claimant = ClaimantPlan {
            host: random.random_range(0..plan.nodes),
            topic: "leader.long".into(),
            ttl_ms,
            min_nodes,
            is_remote: true,
            times: 10,
            hold_ms: pick(random, &[None, Some(1_500), Some(6_000)]),
            stop_ms: pick(random, &[0, 1_000]),
            moves: match number {
                2 => Vec::new(),
                _ => draw_moves(random),
            },
            ..ClaimantPlan::default()
        };
        plan.add(0.0, PlanEvent::Claim(claimant));
    }
}
