//! Says which topics have a history, and which of their messages were cleared.
//!
//! Each such *setting* is a [last value](crate::features::last_values), so it reaches every node as a kept
//! message does, and the later of two changes wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};
use tidings_identity::NodeId;
use tidings_membership::{Pattern, Scope, Topic};
use twox_hash::XxHash3_128;

use super::record::LogId;
use crate::core::pattern_tree::PatternTree;
use crate::core::questions::{decode, encode};
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::last_values::KEEP_MAX;
use crate::features::last_values::life::Life;
use crate::features::last_values::map::LastValueMap;
use crate::features::last_values::value::{Value, micros};
use crate::features::mcp_changes::is_change;

/// How much history a topic has. A message is removed as soon as it exceeds either limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// The number of messages of each topic. Default 1,000. Choose as many as a reader can miss while it is away.
    pub last: Count<1, 100_000_000>,
    /// The age of a message. Default 7 days, from 1 s to 30 days.
    pub time: Time<1_000, 2_592_000_000>,
}

/// A declaration that topics have a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// The topics that the rule covers. If another rule has a narrower pattern within this one, the narrower rule takes
    /// precedence.
    pub pattern: Pattern,
    /// How much history each of these topics has.
    pub retention: Retention,
    /// When the pattern was first declared. A cursor that was issued under another declaration may have missed
    /// messages.
    pub(super) since_us: u64,
    /// The logs of the nodes that were live when the rule was declared. Any other node may have published messages
    /// without recording them.
    pub(super) informed: Vec<LogId>,
}

/// A request to remove all existing messages of some topics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Clearing {
    pub(super) pattern: Pattern,
    /// The last number to remove in each log that was ahead of the clearing node's clock.
    pub(super) heads: BTreeMap<LogId, u64>,
    /// The last number to remove in all other logs. A node numbers its next message above this, whatever its clock says.
    pub(super) time_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Setting {
    Keep(Arc<Rule>),
    /// A tombstone that replaces the rule for this pattern.
    Drop(Pattern),
    Clear(Arc<Clearing>),
}

/// The settings that a node applies.
#[derive(Debug, Clone, Default)]
pub(super) struct Rules {
    scopes: BTreeMap<Scope, ScopeRules>,
}

#[derive(Debug, Clone, Default)]
struct ScopeRules {
    list: BTreeMap<Pattern, Arc<Rule>>,
    rules: PatternTree<Option<Arc<Rule>>>,
    clearings: PatternTree<Option<Arc<Clearing>>>,
}

/// The settings that have been applied to the [`Rules`], by the ids of their last values.
#[derive(Debug, Default)]
pub(super) struct Applied(BTreeMap<u64, (Scope, Setting)>);

impl Default for Retention {
    fn default() -> Self {
        Self {
            last: Count::of::<1_000>(),
            time: Time::of_ms::<604_800_000>(),
        }
    }
}

impl Setting {
    pub(super) fn pattern(&self) -> &Pattern {
        match self {
            Self::Keep(rule) => &rule.pattern,
            Self::Drop(pattern) => pattern,
            Self::Clear(clearing) => &clearing.pattern,
        }
    }

    /// Returns the value that replaces the earlier setting of its kind and pattern in this map.
    pub(super) fn to_value(
        &self,
        scope: &Scope,
        node: &NodeId,
        map: &LastValueMap,
        now: u64,
    ) -> Value {
        let (kind, life_us) = match self {
            Self::Keep(_) => ("rule", u64::MAX),
            Self::Drop(_) => ("rule", 0),
            // A clearing must outlive every message that it removes.
            Self::Clear(_) => ("clearing", micros(KEEP_MAX + Duration::from_secs(86_400))),
        };
        // A pattern is not a topic, and may be too long to be a part of one.
        let hash = XxHash3_128::oneshot(self.pattern().as_str().as_bytes());
        let topic = Topic::parse(&format!("{kind}.{hash:x}")).expect("it is a topic");
        let set = now.max(map.get(scope, &topic).map_or(0, |old| old.life.set + 1));
        let expires = set.saturating_add(life_us);
        Value {
            scope: scope.clone(),
            topic,
            node: node.clone(),
            life: Life {
                set,
                expires,
                forgotten: if life_us == 0 { u64::MAX } else { expires },
            },
            sender: None,
            headers: Bytes::new(),
            payload: encode(self),
        }
    }
}

impl Rules {
    /// Whether any topic has a history.
    pub(super) fn any(&self) -> bool {
        self.scopes.values().any(|scope| !scope.list.is_empty())
    }

    pub(super) fn count(&self) -> usize {
        self.scopes.values().map(|scope| scope.list.len()).sum()
    }

    pub(super) fn of_scope(&self, scope: &Scope) -> impl Iterator<Item = &Arc<Rule>> {
        let rules = self.scopes.get(scope).into_iter();
        rules.flat_map(|rules| rules.list.values())
    }

    pub(super) fn get(&self, scope: &Scope, pattern: &Pattern) -> Option<&Arc<Rule>> {
        self.scopes.get(scope)?.list.get(pattern)
    }

    /// Returns when each rule that overlaps this pattern was first declared.
    pub(super) fn beginnings(&self, scope: &Scope, pattern: &Pattern) -> impl Iterator<Item = u64> {
        let overlapping = self
            .of_scope(scope)
            .filter(|rule| rule.pattern.overlaps(pattern));
        overlapping.map(|rule| rule.since_us)
    }

    /// Whether all topics of this pattern have a history.
    pub(super) fn cover(&self, scope: &Scope, pattern: &Pattern) -> bool {
        self.of_scope(scope)
            .any(|rule| rule.pattern.covers(pattern))
    }

    pub(super) fn retention(&self, scope: &Scope, topic: &Topic) -> Option<Retention> {
        let mut narrowest: Option<&Arc<Rule>> = None;
        self.scopes
            .get(scope)?
            .rules
            .for_each_match(topic, &mut |rule| {
                let is_narrower = |rule: &&Arc<Rule>| {
                    narrowest.is_none_or(|so_far| so_far.pattern.covers(&rule.pattern))
                };
                narrowest = rule.as_ref().filter(is_narrower).or(narrowest);
            });
        // Answers are private, and the changes of MCP servers have a log of their own.
        let rule = narrowest.filter(|_| !is_inbox(topic) && !is_change(topic));
        rule.map(|rule| rule.retention)
    }

    /// Returns the last number that was cleared from a topic in this log.
    pub(super) fn cleared(&self, scope: &Scope, topic: &Topic, log: LogId) -> u64 {
        let mut last = 0;
        if let Some(rules) = self.scopes.get(scope) {
            rules.clearings.for_each_match(topic, &mut |clearing| {
                if let Some(clearing) = clearing {
                    last = last.max(*clearing.heads.get(&log).unwrap_or(&clearing.time_us));
                }
            });
        }
        last
    }

    /// Updates the rules to match the map. Returns the settings that are new.
    pub(super) fn update(
        &mut self,
        applied: &mut Applied,
        map: &LastValueMap,
    ) -> Vec<(Scope, Setting)> {
        let ids: BTreeSet<_> = map.ids_from(0).collect();
        for (_, (scope, setting)) in applied.0.extract_if(.., |id, _| !ids.contains(id)) {
            self.set(&scope, &setting, false);
        }
        let new = map.with_ids().filter(|(id, _)| !applied.0.contains_key(id));
        let read =
            |(id, value): (u64, &Value)| Some((id, (value.scope.clone(), decode(&value.payload)?)));
        let new: Vec<_> = new.filter_map(read).collect();
        for (_, (scope, setting)) in &new {
            self.set(scope, setting, true);
        }
        applied.0.extend(new.iter().cloned());
        new.into_iter().map(|(_, new)| new).collect()
    }

    /// Adds a setting, or removes it.
    pub(super) fn set(&mut self, scope: &Scope, setting: &Setting, is_added: bool) {
        let rules = self.scopes.entry(scope.clone()).or_default();
        let pattern = setting.pattern();
        match setting {
            Setting::Keep(rule) => {
                let rule = is_added.then(|| Arc::clone(rule));
                rules
                    .rules
                    .change(pattern, |old| *old = rule.clone().map(Some));
                match rule {
                    Some(rule) => rules.list.insert(pattern.clone(), rule),
                    None => rules.list.remove(pattern),
                };
            }
            Setting::Clear(clearing) => {
                let clearing = is_added.then(|| Some(Arc::clone(clearing)));
                rules
                    .clearings
                    .change(pattern, |old| old.clone_from(&clearing));
            }
            Setting::Drop(_) => {}
        }
        if rules.list.is_empty() && rules.clearings.is_empty() {
            self.scopes.remove(scope);
        }
    }
}

/// The maximum number of rules in a cluster. Each new subscription is compared with every rule of its scope.
pub(super) const RULES_MAX: usize = 1_024;
