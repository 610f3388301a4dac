//! Chooses the topics for which a report or an overview has room.

use std::collections::{BTreeMap, HashMap};

use crate::api::TopicRate;

/// Adds up the rates that several nodes report for the same topic.
pub(super) fn sum(rates: Vec<TopicRate>) -> Vec<TopicRate> {
    // An infinite sum has no form in JSON.
    let add = |a: f64, b: f64| rounded(a + b).clamp(0.0, f64::MAX);
    let mut sums = BTreeMap::new();
    for rate in rates {
        sums.entry((rate.scope.clone(), rate.topic.clone()))
            .and_modify(|sum: &mut TopicRate| {
                sum.messages_per_s = add(sum.messages_per_s, rate.messages_per_s);
                sum.bytes_per_s = add(sum.bytes_per_s, rate.bytes_per_s);
            })
            .or_insert(rate);
    }
    sums.into_values().collect()
}

/// Returns the busiest topics whose JSON fits into `bytes_max`, the busiest first. Scopes take
/// turns, so that a busy scope does not hide the topics of a quiet one from its viewers.
pub(super) fn select(mut rates: Vec<TopicRate>, bytes_max: usize) -> Vec<TopicRate> {
    let busiest_first = |a: &TopicRate, b: &TopicRate| {
        let by_rate = b.messages_per_s.total_cmp(&a.messages_per_s);
        by_rate.then_with(|| a.topic.cmp(&b.topic))
    };
    rates.sort_by(busiest_first);
    let mut turns = HashMap::new();
    rates.sort_by_cached_key(|rate| {
        let turn = turns.entry(rate.scope.clone()).or_insert(0_usize);
        *turn += 1;
        *turn
    });
    let mut bytes = 0;
    let fitting = rates.iter().take_while(|rate| {
        bytes += serde_json::to_vec(rate).map_or(0, |json| json.len() + 1);
        bytes <= bytes_max
    });
    rates.truncate(fitting.count());
    rates.sort_by(busiest_first);
    rates
}

/// Rounds a rate to one decimal place, which keeps its JSON short.
pub(super) fn rounded(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(scope: &str, topic: &str, messages_per_s: f64) -> TopicRate {
        TopicRate {
            scope: scope.parse().unwrap(),
            topic: topic.parse().unwrap(),
            messages_per_s,
            bytes_per_s: 0.0,
        }
    }

    #[test]
    fn busy_scope_with_long_names_leaves_room_for_a_quiet_one() {
        let busy = (1..1_000).map(|n| rate("busy", &format!("{}{n}", "\"".repeat(99)), n.into()));
        let quiet = rate("quiet", "a", 0.2);
        let chosen = select(busy.chain([quiet.clone()]).collect(), 2_000);
        assert!(serde_json::to_vec(&chosen).unwrap().len() <= 2_001);
        assert_eq!(chosen[0].messages_per_s, 999.0);
        assert_eq!(chosen.last(), Some(&quiet));
    }

    #[test]
    fn rates_of_a_topic_add_up_within_its_scope_and_stay_finite() {
        let (huge, other) = (rate("s", "b", f64::MAX), rate("t", "a", 1.0));
        let small = [rate("s", "a", 0.1), rate("s", "a", 0.2)];
        let all = [
            small.to_vec(),
            vec![huge.clone(), huge.clone(), other.clone()],
        ]
        .concat();
        assert_eq!(sum(all), [rate("s", "a", 0.3), huge, other]);
    }
}
