//! Publish rates: a brake for agents that answer each other without end.
//!
//! A node counts the messages that are published on it, with a token bucket for each rule and
//! publisher. It never delays a message, and never asks another node.

pub(crate) mod rate;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_bounds::TokenBucket;
use tidings_membership::{AgentName, Pattern, Scope, Topic};
use tokio::time::Instant;

use self::rate::Rate;
use crate::core::access::handle::Access;
use crate::core::routing::inbox_locations::is_inbox;

/// A rate, and the messages that it applies to: those that match all parts that are set.
///
/// Each publisher has the rate for itself. A publisher is an identity with an agent's name. A rule
/// for a role counts all agents of an identity together, so that another name is no way out.
/// Agents without a name cannot be told apart, so other rules count each of their topics by itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RateRule {
    /// The topics. Default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<Pattern>,
    /// The scope. Default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The name of the agent. Default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentName>,
    /// The [role](Access::set_role) of the publisher. Default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The rate.
    pub publish_rate: Rate,
}

/// A message, as rules see it.
#[derive(Clone, Copy)]
pub(crate) struct Publication<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) topic: &'a Topic,
    pub(crate) agent: Option<&'a AgentName>,
    pub(crate) access: &'a Access,
    /// The number of the publisher's session.
    pub(crate) session: u64,
}

/// The rate that a message exceeds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exceeded {
    pub(crate) rate: Rate,
    pub(crate) retry_after: Duration,
    /// Whether this is the publisher's first refusal since its bucket was full.
    pub(crate) is_first: bool,
}

/// The origin of a set of rules. The rules of both apply.
#[derive(Clone, Copy)]
pub(crate) enum RuleSource {
    Node,
    Policy,
}

/// The rules of a node, and their buckets.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    any: AtomicBool,
    rules: [ArcSwap<Vec<Arc<RateRule>>>; 2],
    buckets: Mutex<Buckets>,
    hasher: RandomState,
}

/// At most [`BUCKETS_MAX`] buckets. Further publishers share one for each rule.
#[derive(Debug, Default)]
struct Buckets {
    by_key: HashMap<BucketKey, Bucket>,
    pruned: Option<Instant>,
}

/// A rule, an identity, and the part of its messages that is counted together.
type BucketKey = (Arc<RateRule>, String, Counted);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Counted {
    All,
    Agent(AgentName),
    /// Messages without an agent's name, by the hash of their scope and topic.
    Topic(u64),
    /// The answers of a session without an agent's name. Each answer has a different topic.
    Answers(u64),
}

#[derive(Debug)]
struct Bucket {
    tokens: TokenBucket,
    has_refused: bool,
}

impl RateRule {
    /// Creates a rule for all messages.
    pub fn new(publish_rate: Rate) -> Self {
        Self {
            topic: None,
            scope: None,
            agent: None,
            role: None,
            publish_rate,
        }
    }

    fn matches(&self, message: Publication<'_>) -> bool {
        let Self {
            topic,
            scope,
            agent,
            role,
            ..
        } = self;
        (agent.is_none() || agent.as_ref() == message.agent)
            && scope.as_ref().is_none_or(|scope| scope == message.scope)
            && topic
                .as_ref()
                .is_none_or(|topic| topic.matches(message.topic))
            && role
                .as_ref()
                .is_none_or(|role| message.access.has_role(role))
    }
}

impl Rates {
    /// Replaces the rules of one source. A rule that stays keeps its counts.
    pub(crate) fn replace(&self, source: RuleSource, rules: Vec<RateRule>) {
        let _replacing = self.buckets.lock();
        let rules = rules.into_iter().map(Arc::new).collect();
        self.rules[source as usize].store(Arc::new(rules));
        let any = self.rules.iter().any(|rules| !rules.load().is_empty());
        self.any.store(any, Relaxed);
    }

    pub(crate) fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Counts a message for all its rules, or for none if it exceeds one. Returns whether any rule
    /// applies.
    pub(crate) fn take(
        &self,
        message: Publication<'_>,
        now: impl FnOnce() -> Instant,
    ) -> Result<bool, Exceeded> {
        let keys = self.keys(message);
        match keys.is_empty() {
            true => Ok(false),
            false => self.buckets.lock().take(&keys, now()).map(|()| true),
        }
    }

    fn keys(&self, message: Publication<'_>) -> Vec<BucketKey> {
        let mut keys = Vec::new();
        for rules in &self.rules {
            for rule in rules.load().iter().filter(|rule| rule.matches(message)) {
                let counted = match message.agent {
                    _ if rule.role.is_some() => Counted::All,
                    Some(agent) => Counted::Agent(agent.clone()),
                    None if is_inbox(message.topic) => Counted::Answers(message.session),
                    None => Counted::Topic(self.hasher.hash_one((message.scope, message.topic))),
                };
                let key = (Arc::clone(rule), message.access.name().to_owned(), counted);
                // A rule that is in both the settings and the policy counts once.
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
        }
        keys
    }
}

impl Buckets {
    fn take(&mut self, keys: &[BucketKey], now: Instant) -> Result<(), Exceeded> {
        if self.pruned.is_none_or(|pruned| now >= pruned + PRUNE_PAUSE) {
            self.by_key.retain(|_, bucket| !bucket.tokens.is_full(now));
            self.pruned = Some(now);
        }
        let waits = keys
            .iter()
            .map(|key| (self.get(key, now).tokens.wait(now), key));
        if let Some((retry_after, key)) = waits.max_by_key(|(wait, _)| *wait)
            && !retry_after.is_zero()
        {
            return Err(Exceeded {
                rate: key.0.publish_rate,
                retry_after,
                is_first: !std::mem::replace(&mut self.get(key, now).has_refused, true),
            });
        }
        for key in keys {
            self.get(key, now).tokens.take(1, now);
        }
        Ok(())
    }

    fn get(&mut self, key: &BucketKey, now: Instant) -> &mut Bucket {
        let key = match self.by_key.len() < BUCKETS_MAX || self.by_key.contains_key(key) {
            true => key.clone(),
            false => (Arc::clone(&key.0), String::new(), Counted::All),
        };
        self.by_key
            .entry(key)
            .or_insert_with_key(|(rule, ..)| Bucket {
                tokens: rule.publish_rate.bucket(now),
                has_refused: false,
            })
    }
}

const BUCKETS_MAX: usize = 65_536;
/// The time between two searches for full buckets, which need not be stored.
const PRUNE_PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(rules: serde_json::Value) -> Rates {
        let rates = Rates::default();
        rates.replace(RuleSource::Node, serde_json::from_value(rules).unwrap());
        rates
    }

    fn take(rates: &Rates, agent: &str, topic: &str, now: Instant) -> Result<(), Exceeded> {
        let access = Access::everything("bots");
        access.set_role("agents");
        let agent = (!agent.is_empty()).then(|| agent.parse().unwrap());
        let message = Publication {
            scope: &Scope::default(),
            topic: &topic.parse().unwrap(),
            agent: agent.as_ref(),
            access: &access,
            session: 1,
        };
        rates.take(message, || now).map(drop)
    }

    #[test]
    fn loop_without_a_name_uses_up_only_the_rate_of_its_own_topic() {
        let rates = rates(serde_json::json!([{ "publish_rate": "1/h" }]));
        let topics = ["loop", "loop", "other", "_INBOX.a.1", "_INBOX.a.2"];
        let taken = topics.map(|topic| take(&rates, "", topic, Instant::now()).is_ok());
        assert_eq!(taken, [true, false, true, true, false]);
    }

    #[test]
    fn refusal_names_the_first_moment_at_which_a_message_may_go() {
        let rule = serde_json::json!([{ "topic": "a.*", "publish_rate": "30/min, burst 2" }]);
        let (rates, now) = (rates(rule), Instant::now());
        take(&rates, "x", "a.1", now).unwrap();
        take(&rates, "x", "a.2", now).unwrap();
        let first = take(&rates, "x", "a.3", now).unwrap_err();
        assert_eq!((first.retry_after.as_secs(), first.is_first), (2, true));
        let then = now + first.retry_after;
        let early = take(&rates, "x", "a.3", then - Duration::from_millis(1));
        assert!(!early.unwrap_err().is_first);
        take(&rates, "x", "a.3", then).unwrap();
        take(&rates, "other", "a.3", then).unwrap();
        take(&rates, "x", "b", then).unwrap();
    }

    #[test]
    fn another_name_does_not_escape_the_rate_of_a_role() {
        let rates = rates(serde_json::json!([
            { "role": "agents", "publish_rate": "1/h" },
            { "role": "others", "publish_rate": "1/day" },
        ]));
        take(&rates, "x", "a", Instant::now()).unwrap();
        let refused = take(&rates, "y", "b", Instant::now()).unwrap_err();
        assert_eq!(refused.rate.to_string(), "1/h");
    }

    #[test]
    fn refused_message_costs_nothing_of_other_rates() {
        let rates = rates(serde_json::json!([
            { "agent": "x", "publish_rate": "2/h" },
            { "topic": "a", "publish_rate": "1/h" },
        ]));
        let taken =
            ["a", "a", "a", "b", "b"].map(|topic| take(&rates, "x", topic, Instant::now()).is_ok());
        assert_eq!(taken, [true, false, false, true, false]);
    }

    #[test]
    fn publishers_beyond_the_bound_share_a_bucket_until_others_are_full_again() {
        let (rates, now) = (
            rates(serde_json::json!([{ "publish_rate": "1/s" }])),
            Instant::now(),
        );
        for agent in 0..=BUCKETS_MAX {
            take(&rates, &agent.to_string(), "a", now).unwrap();
        }
        assert!(take(&rates, "late", "a", now).is_err());
        take(&rates, "late", "a", now + PRUNE_PAUSE).unwrap();
        assert_eq!(rates.buckets.lock().by_key.len(), 1);
    }
}
