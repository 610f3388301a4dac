//! Schemas of topics: payloads are checked against them where they are published.
//!
//! A topic has a schema if its description carries one, or names the digest of one that any
//! topic's description carries. The policy may add more. While no topic has a schema, a message
//! only reads two flags. A schema is compiled for the first message that needs it, and then cached.

#[cfg_attr(not(feature = "schemas"), path = "schemas/no_checker.rs")]
mod checker;
#[cfg(feature = "schemas")]
mod payload_cost;
#[cfg(feature = "schemas")]
mod schema_cost;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_membership::{Pattern, Schema, SchemaDigest, Scope, Topic, View};

pub(crate) use self::checker::compile;
use self::checker::{Checker, check};
use crate::core::pattern_tree::PatternTree;
use crate::features::broadcast_error::BroadcastError;

/// A schema that all payloads on some topics must fit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SchemaRule {
    /// The topics.
    pub topic: Pattern,
    /// Their scope. Default all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// The JSON Schema, as text.
    pub schema: Schema,
}

impl SchemaRule {
    /// Checks that nodes can use the schema.
    ///
    /// # Errors
    /// Why they cannot. They would refuse every message on its topics.
    pub fn check(&self) -> Result<(), String> {
        compile(&self.schema).map(drop)
    }
}

/// The schemas of all topics that have one.
#[derive(Debug, Default)]
pub(crate) struct Schemas {
    /// Whether any description has one.
    any: AtomicBool,
    /// Whether the policy has any, or some rules are missing.
    any_rule: AtomicBool,
    /// Whether a damaged file had rules that no peer has replaced yet. Nothing is published then.
    is_incomplete: AtomicBool,
    rules: ArcSwap<PatternTree<Vec<(SchemaRule, SchemaDigest)>>>,
    of_topics: ArcSwap<HashMap<(Scope, Topic), RequiredSchema>>,
    /// The schemas that were used, compiled.
    ready: Mutex<HashMap<SchemaDigest, Arc<CompiledSchema>>>,
}

/// The digest of a topic's schema, and the schema itself if any node has published it.
type RequiredSchema = (SchemaDigest, Option<Schema>);

/// A compiled schema with the cost of checking it, or why it cannot be used.
type CompiledSchema = Result<Checker, String>;

impl Schemas {
    /// Takes over the schemas from the topic descriptions in this view.
    pub(crate) fn follow(&self, view: &View) {
        let records = view.topic_records();
        let carried = records
            .iter()
            .filter_map(|record| record.info.json_schema.as_ref());
        let known: HashMap<_, _> = carried.map(|schema| (schema.digest(), schema)).collect();
        let mut of_topics = HashMap::new();
        for record in &records {
            let carried = record.info.json_schema.as_ref();
            let named = || record.info.schema.as_ref()?.parse().ok();
            if let Some(digest) = carried.map(Schema::digest).or_else(named) {
                let topic = (record.scope.clone(), record.topic.clone());
                let schema = known.get(&digest).copied().cloned();
                of_topics.insert(topic, (digest, schema));
            }
        }
        let any = !of_topics.is_empty();
        self.of_topics.store(Arc::new(of_topics));
        self.any.store(any, Relaxed);
    }

    pub(crate) fn set_rules(&self, rules: Vec<SchemaRule>) {
        let mut tree = PatternTree::<Vec<_>>::default();
        for rule in &rules {
            let entry = (rule.clone(), rule.schema.digest());
            tree.change(&rule.topic, |all| {
                all.get_or_insert_default().push(entry.clone())
            });
        }
        self.rules.store(Arc::new(tree));
        self.update_any_rule();
    }

    /// Records whether rules are missing because of a damaged file.
    pub(crate) fn set_incomplete(&self, is_incomplete: bool) {
        self.is_incomplete.store(is_incomplete, Relaxed);
        self.update_any_rule();
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Relaxed)
    }

    fn update_any_rule(&self) {
        // Two updates must not overtake each other.
        let _updating = self.ready.lock();
        let any_rule = self.is_incomplete() || !self.rules.load().is_empty();
        self.any_rule.store(any_rule, Relaxed);
    }

    /// Checks a message before it is published.
    #[inline]
    pub(crate) fn check(
        &self,
        scope: &Scope,
        topic: &Topic,
        payload: &[u8],
    ) -> Result<(), BroadcastError> {
        if self.any_rule.load(Relaxed) {
            self.check_rules(scope, topic, payload)?;
        }
        match self.any.load(Relaxed) {
            true => self.check_description(scope, topic, payload),
            false => Ok(()),
        }
    }

    #[cold]
    fn check_rules(
        &self,
        scope: &Scope,
        topic: &Topic,
        payload: &[u8],
    ) -> Result<(), BroadcastError> {
        if self.is_incomplete() {
            return Err(BroadcastError::RulesMissing);
        }
        let mut result = Ok(());
        self.rules.load().for_each_match(topic, &mut |rules| {
            for (rule, digest) in rules {
                if result.is_ok() && rule.scope.as_ref().is_none_or(|wanted| wanted == scope) {
                    result = self.check_schema(*digest, &rule.schema, payload);
                }
            }
        });
        result
    }

    fn check_description(
        &self,
        scope: &Scope,
        topic: &Topic,
        payload: &[u8],
    ) -> Result<(), BroadcastError> {
        let of_topics = self.of_topics.load();
        // The key owns its parts, which are cheap to clone.
        let Some((digest, schema)) = of_topics.get(&(scope.clone(), topic.clone())) else {
            return Ok(());
        };
        let Some(schema) = schema else {
            let problem = format!("no node has announced the schema with the digest {digest}");
            return Err(BroadcastError::Schema { problem });
        };
        self.check_schema(*digest, schema, payload)
    }

    fn check_schema(
        &self,
        digest: SchemaDigest,
        schema: &Schema,
        payload: &[u8],
    ) -> Result<(), BroadcastError> {
        match &*self.ready(digest, schema) {
            Ok(checker) => check(checker, payload),
            Err(problem) => Err(BroadcastError::Schema {
                problem: problem.clone(),
            }),
        }
    }

    fn ready(&self, digest: SchemaDigest, schema: &Schema) -> Arc<CompiledSchema> {
        if let Some(ready) = self.ready.lock().get(&digest) {
            return Arc::clone(ready);
        }
        // Compiled without the lock, which others need meanwhile.
        let ready = Arc::new(compile(schema));
        let mut all = self.ready.lock();
        if all.len() >= READY_MAX {
            all.clear();
        }
        all.insert(digest, Arc::clone(&ready));
        ready
    }
}

/// The number of compiled schemas in the cache. When it is full, the cache is cleared.
const READY_MAX: usize = 256;
