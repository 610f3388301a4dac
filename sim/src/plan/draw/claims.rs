use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use crate::plan::Plan;
use crate::plan::claimant::{AfterHold, ClaimantPlan};
use crate::plan::event::PlanEvent;
use crate::seed;

/// Adds claimants of four topics, and requests to their holders. Two topics have lasting holders, and the
/// others change hands all the time. In half of the plans, one topic of each kind needs no majority.
/// In a third, each topic is a file, and its claimants also name the two folders above it.
pub fn with_claims(mut plan: Plan) -> Plan {
    let random = &mut seed::stream(plan.seed, "claims", &[]);
    let has_sides = random.random();
    let folders = &mut seed::stream(plan.seed, "folders", &[]);
    let has_folders = folders.random_ratio(1, 3);
    for number in 0..4 {
        let mut topic = || match has_folders {
            true => format!("file.{number}{}", pick(folders, &["", "/a", "/a/b"])),
            false => format!("leader.{number}"),
        };
        let is_lasting = number % 2 == 0;
        let min_nodes = usize::from(has_sides && number >= 2);
        let ttl_ms = pick(random, &[1_000, 1_000, 2_000, 5_000]);
        let race = random.random_range(0.0..plan.chaos_s / 3.0);
        for _ in 0..random.random_range(2..=5) {
            let is_remote = random.random_bool(0.7);
            let claimant = ClaimantPlan {
                host: random.random_range(0..plan.nodes),
                topic: topic(),
                ttl_ms,
                min_nodes,
                waits: random.random_bool(0.75),
                is_remote,
                times: pick(random, &[1, 5, 30]),
                pause_ms: pick(random, &[0, 100, 1_500]),
                hold_ms: (!is_lasting).then(|| pick(random, &[0, 30, 400, 2_000])),
                then: match random.random_range(0..8) {
                    0 if is_remote => AfterHold::Freeze,
                    1 if is_remote => AfterHold::Disconnect,
                    _ => AfterHold::Release,
                },
                stop_ms: pick(random, &[0, 200, 3_000]),
                moves: Vec::new(),
            };
            let any_time = random.random_range(0.0..plan.chaos_s);
            plan.add(
                pick(random, &[race, race, any_time]),
                PlanEvent::Claim(claimant),
            );
        }
        for _ in 0..5 {
            let ask = PlanEvent::AskHolder {
                host: random.random_range(0..plan.nodes),
                topic: topic(),
            };
            plan.add(random.random_range(race..plan.chaos_s), ask);
        }
    }
    plan.event.sort_by(|a, b| a.at.total_cmp(&b.at));
    plan
}

pub(super) fn pick<T: Copy>(random: &mut impl Rng, choices: &[T]) -> T {
    *choices.choose(random).expect("there is a choice")
}
