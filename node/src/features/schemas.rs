//! Schemas of topics: payloads are checked against them where they are published.
//!
//! A topic has a schema if its description carries one, or names the digest of one that any
//! topic's description carries. The policy may add more. While no topic has a schema, a message
//! only reads two flags. A schema is compiled for the first message that needs it, and then cached.
//!
//! Schemas come from other clients, and messages are checked on their publishers'
//! threads. So the node refuses schemas that could take long: those that refer to other
//! documents, are very deep, or branch very often. It also refuses messages that are too
//! large for their schema, or too deep for a recursive one.

mod recursion;
mod schema_cost;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, Validator};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings_membership::{Pattern, Schema, SchemaDigest, Scope, Topic, View};

use self::schema_cost::SchemaCost;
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

#[derive(Debug)]
pub(crate) struct Checker {
    validator: Validator,
    cost: SchemaCost,
    /// The schema, if it is recursive. Its cost then depends on the shape of each payload.
    recursive: Option<Value>,
}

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

/// Compiles a schema. The error says why the schema cannot be used.
pub(crate) fn compile(schema: &Schema) -> CompiledSchema {
    let value: Value = serde_json::from_str(schema.as_str()).map_err(|error| error.to_string())?;
    let cost = SchemaCost::of(&value)?;
    let patterns = PatternOptions::regex()
        .size_limit(PATTERN_BYTES_MAX)
        .dfa_size_limit(PATTERN_BYTES_MAX);
    let options = jsonschema::options()
        .offline()
        .should_validate_formats(false);
    let validator = options.with_pattern_options(patterns).build(&value);
    let validator = validator.map_err(|error| {
        let problem = shorten(error.masked().to_string());
        format!("at {:?}, {problem}", error.instance_path().as_str())
    })?;
    Ok(Checker {
        validator,
        cost,
        recursive: cost.is_recursive().then_some(value),
    })
}

fn check(checker: &Checker, payload: &[u8]) -> Result<(), BroadcastError> {
    let refuse = |pointer: &str, problem| BroadcastError::Payload {
        pointer: pointer.to_owned(),
        problem,
    };
    let (bytes, bytes_max) = (payload.len(), checker.cost.payload_bytes_max());
    if bytes > bytes_max {
        let problem = format!("it has {bytes} bytes, the limit for this schema is {bytes_max}");
        return Err(refuse("", problem));
    }
    let value: Value = serde_json::from_slice(payload)
        .map_err(|error| refuse("", format!("it is not JSON: {}", cause(payload, &error))))?;
    if let Some(schema) = &checker.recursive
        && !recursion::is_affordable(schema, &value)
    {
        let problem = "it is nested too deeply to be checked against this recursive schema";
        return Err(refuse("", problem.to_owned()));
    }
    checker.validator.validate(&value).map_err(|error| {
        let pointer = error.instance_path();
        let problem = match error.kind() {
            ValidationErrorKind::Required {
                property: Value::String(name),
            } => {
                format!("{} is missing", pointer.join(name.as_str()))
            }
            _ if pointer.as_str().is_empty() => error.masked().to_string(),
            _ => error.masked_with(pointer.as_str()).to_string(),
        };
        refuse(pointer.as_str(), shorten(problem))
    })
}

/// Returns why a text is not JSON. Editors save some texts in encodings that JSON does not allow, and
/// the parser only says that it expected something else.
fn cause(text: &[u8], error: &serde_json::Error) -> String {
    let encoding = match text {
        [0xef, 0xbb, 0xbf, ..] => "it begins with a byte-order mark",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is UTF-16",
        // The first character of JSON is ASCII.
        [0, ascii, ..] | [ascii, 0, ..] if (1..0x80).contains(ascii) => "it looks like UTF-16",
        _ if str::from_utf8(text).is_err() => "it is not UTF-8",
        _ => return error.to_string(),
    };
    format!("{encoding}; JSON is UTF-8 without a byte-order mark")
}

/// Shortens an error message, which may quote the schema.
fn shorten(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(PROBLEM_BYTES_MAX));
    text
}

/// The number of compiled schemas in the cache. When it is full, the cache is cleared.
const READY_MAX: usize = 256;
/// The memory limit of one regular expression.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The longest error message about a payload or schema.
const PROBLEM_BYTES_MAX: usize = 300;
