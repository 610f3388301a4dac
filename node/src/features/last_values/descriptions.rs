//! Makes descriptions with a schema outlive the node on which they were set.
//!
//! Every node copies them from its view into the map, and shows the map in its view again. It also
//! copies a description that removes such a schema, so that the schema does not return.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use tidings_membership::{Membership, SchemaDigest, TopicRecord};
use tracing::warn;

use super::LastValues;
use super::life::Life;
use super::map::Merged;
use super::value::Value;

impl LastValues {
    /// Stores the descriptions that set or remove a schema.
    pub(crate) fn note_schemas(&self, records: &[Arc<TopicRecord>]) {
        let (mut map, now) = (self.schemas.write(), self.now_us());
        for record in records {
            let is_news = match map.get(&record.scope, &record.topic) {
                Some(old) => old.rank() < (set_us(record), &record.stamp.node),
                None => has_schema(record),
            };
            if is_news && map.merge(to_value(record), now) == Merged::Full {
                warn!(
                    topic = %record.topic,
                    "too many topics have schemas, so this one ends with its node; put it into the policy"
                );
            }
        }
    }

    /// Shows the descriptions of the map in the view, and returns them.
    pub(crate) fn show_schemas(&self, membership: &Membership) -> Vec<Arc<TopicRecord>> {
        let shown = membership.view().topic_records();
        let shown: HashMap<_, _> = shown
            .iter()
            .map(|record| ((&record.scope, &record.topic), record))
            .collect();
        let record = |value: &Value| {
            // Parsing takes long, and most descriptions are in the view already.
            let known = shown.get(&(&value.scope, &value.topic));
            if let Some(known) = known.filter(|known| is_of(known, value)) {
                return Some(Arc::clone(known));
            }
            let record = TopicRecord::from_json(str::from_utf8(&value.payload).ok()?)?;
            is_of(&record, value).then(|| Arc::new(record))
        };
        let records: Vec<_> = self.schemas.read().values().filter_map(record).collect();
        membership.remember(records.clone());
        records
    }

    pub(crate) fn restore_schemas(&self, records: &[TopicRecord]) {
        let (mut map, now) = (self.schemas.write(), self.now_us());
        for record in records {
            map.merge(to_value(record), now);
        }
    }
}

fn has_schema(record: &TopicRecord) -> bool {
    let is_digest = |name: &String| name.parse::<SchemaDigest>().is_ok();
    record.info.json_schema.is_some() || record.info.schema.as_ref().is_some_and(is_digest)
}

fn is_of(record: &TopicRecord, value: &Value) -> bool {
    (&record.scope, &record.topic) == (&value.scope, &value.topic)
        && (set_us(record), &record.stamp.node) == value.rank()
}

fn set_us(record: &TopicRecord) -> u64 {
    record.stamp.unix_ms.saturating_mul(1000)
}

/// A description without a schema is a tombstone, which stays until others need its room.
fn to_value(record: &TopicRecord) -> Value {
    let set = set_us(record);
    Value {
        scope: record.scope.clone(),
        topic: record.topic.clone(),
        node: record.stamp.node.clone(),
        life: Life {
            set,
            expires: if has_schema(record) { u64::MAX } else { set },
            forgotten: u64::MAX,
        },
        sender: None,
        headers: Bytes::new(),
        payload: record.to_json().into(),
    }
}
