//! The topics that one node describes.
//!
//! Each record has a number, and gossip carries its text under that number. A newer
//! record of the same topic keeps the number. Records are never deleted, only
//! emptied, so no old one can come back.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::names::topic_info::{TopicInfoError, TopicRecord};
use crate::{Scope, Topic};

/// The most records of a node.
pub(crate) const RECORDS_MAX: usize = 256;
/// The longest text of a record. It has room for texts in which JSON escapes every character.
pub(crate) const RECORD_BYTES_MAX: usize = 42_000;
/// The longest texts of all records of a node together, within what peers accept.
pub(crate) const RECORDS_BYTES_MAX: usize = 512 << 10;

/// The records of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TopicRecords {
    numbered: BTreeMap<usize, Arc<TopicRecord>>,
    /// The newest record of each topic, with its number.
    by_topic: BTreeMap<(Scope, Topic), (usize, Arc<TopicRecord>)>,
}

/// A text is not a valid record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("the record is too long: {0} bytes")]
    TooLong(usize),
    #[error("cannot parse the record")]
    Json(#[from] serde_json::Error),
    #[error("the record has the impossible time {0}")]
    Time(u64),
    #[error(transparent)]
    Info(#[from] TopicInfoError),
}

impl TopicRecords {
    /// Collects any number of records, which are not for gossip.
    pub(crate) fn of(records: Vec<Arc<TopicRecord>>) -> Self {
        let mut all = Self {
            numbered: records.into_iter().enumerate().collect(),
            by_topic: BTreeMap::new(),
        };
        all.index();
        all
    }

    /// Returns the newest record of this topic.
    pub(crate) fn get(&self, scope: &Scope, topic: &Topic) -> Option<&Arc<TopicRecord>> {
        // The map needs an owned key; its parts are cheap to clone.
        let key = (scope.clone(), topic.clone());
        self.by_topic.get(&key).map(|(_, record)| record)
    }

    /// Returns the newest record of each topic, sorted.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<TopicRecord>> {
        self.by_topic.values().map(|(_, record)| record)
    }

    /// Stores a record under the number of its topic, or a free one. Returns false if there is
    /// none, or if all texts would be too long.
    pub(crate) fn set(&mut self, record: Arc<TopicRecord>) -> bool {
        let key = (record.scope.clone(), record.topic.clone());
        let known = self.by_topic.get(&key).map(|(number, _)| *number);
        let free = || (0..RECORDS_MAX).find(|number| !self.numbered.contains_key(number));
        let Some(number) = known.or_else(free) else {
            return false;
        };
        let others = self.numbered.iter().filter(|(other, _)| **other != number);
        let bytes: usize = others.map(|(_, record)| record.to_json().len()).sum();
        if bytes + record.to_json().len() > RECORDS_BYTES_MAX {
            return false;
        }
        self.replace(number, record);
        true
    }

    pub(crate) fn replace(&mut self, number: usize, record: Arc<TopicRecord>) {
        self.numbered.insert(number, record);
        self.index();
    }

    fn index(&mut self) {
        self.by_topic.clear();
        for (number, record) in &self.numbered {
            let key = (record.scope.clone(), record.topic.clone());
            let known = self.by_topic.get(&key);
            // An honest node has only one record for each topic.
            if known.is_none_or(|(_, known)| known.stamp < record.stamp) {
                self.by_topic.insert(key, (*number, Arc::clone(record)));
            }
        }
    }

    pub(crate) fn numbered(&self) -> &BTreeMap<usize, Arc<TopicRecord>> {
        &self.numbered
    }
}

impl TopicRecord {
    /// Returns the record as one line of JSON, which [`from_json`](Self::from_json) reads.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("names and texts are plain data")
    }

    /// Parses a record. Returns `None` if the text is malformed or exceeds the limits of a record.
    pub fn from_json(text: &str) -> Option<Self> {
        read(text).ok()
    }
}

/// Parses the gossip text of a record.
pub(crate) fn read(text: &str) -> Result<TopicRecord, RecordError> {
    if text.len() > RECORD_BYTES_MAX {
        return Err(RecordError::TooLong(text.len()));
    }
    let record: TopicRecord = serde_json::from_str(text)?;
    if record.stamp.unix_ms > UNIX_MS_MAX {
        return Err(RecordError::Time(record.stamp.unix_ms));
    }
    record.info.check()?;
    Ok(record)
}

/// The latest time of a record, in milliseconds since the Unix epoch. No clock ever reaches it.
pub(crate) const UNIX_MS_MAX: u64 = 1 << 52;
/// The latest time of a record that other nodes adopt. A record with a later one ends with its
/// node. Otherwise a member could describe a topic for good, because nobody can set a later time
/// than the latest.
pub(crate) const ADOPTED_UNIX_MS_MAX: u64 = UNIX_MS_MAX / 2;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::names::topic_info::{Stamp, TopicInfo};
    use crate::{SCHEMA_BYTES_MAX, Schema};

    fn record(topic: &str, unix_ms: u64, node: &str, description: &str) -> TopicRecord {
        TopicRecord {
            scope: Scope::default(),
            topic: topic.parse().unwrap(),
            stamp: Stamp {
                unix_ms,
                node: node.parse().unwrap(),
                incarnation: 1.into(),
            },
            info: TopicInfo {
                description: Some(description.into()),
                ..TopicInfo::default()
            },
        }
    }

    proptest! {
        #[test]
        fn every_valid_topic_description_survives_encoding(
            description in "\\PC{1,300}", label in "\\PC{1,60}", at in 0..=UNIX_MS_MAX,
        ) {
            let mut record = record("a.b", at, "n1", &description);
            record.info.owner = Some(label.clone());
            record.info.content_type = Some(label);
            prop_assume!(record.info.check().is_ok());
            prop_assert_eq!(read(&record.to_json()).unwrap(), record);
        }

        #[test]
        fn newest_topic_record_wins_in_any_order(
            updates in proptest::collection::vec((0..8_usize, 0..3_u8, 0..4_u64), 0..30),
        ) {
            let mut records = TopicRecords::default();
            let mut last = BTreeMap::new();
            for (number, topic, at) in updates {
                let one = record(&format!("t{topic}"), at, "n1", "x");
                last.insert(number, one.clone());
                records.replace(number, Arc::new(one));
            }
            for topic in 0..3 {
                let topic: Topic = format!("t{topic}").parse().unwrap();
                let all = last.values().filter(|record| record.topic == topic);
                let newest = all.map(|record| &record.stamp).max();
                let shown = records.get(&Scope::default(), &topic);
                prop_assert_eq!(shown.map(|record| &record.stamp), newest);
            }
        }

        #[test]
        fn no_text_does_harm(text in "\\PC{0,80}") {
            prop_assert!(read(&text).is_err());
        }
    }

    #[test]
    fn the_longest_record_is_short_enough() {
        let mut longest = record(
            &"\"".repeat(255),
            UNIX_MS_MAX,
            &"n".repeat(63),
            &"\"".repeat(1_024),
        );
        let label = || Some("\\".repeat(256));
        let info = &mut longest.info;
        (info.content_type, info.owner, info.schema) = (label(), label(), label());
        let title = "\\\"".repeat(SCHEMA_BYTES_MAX / 2 - 7);
        info.json_schema = Some(Schema::parse(&format!(r#"{{"title":"{title}"}}"#)).unwrap());
        longest.scope = "s".repeat(63).parse().unwrap();
        let text = longest.to_json();
        assert!(text.len() <= RECORD_BYTES_MAX, "{}", text.len());
        assert_eq!(read(&text).unwrap(), longest);
    }

    #[test]
    fn invalid_topic_records_are_refused() {
        let good = r#"{"scope":"s","topic":"a","unix_ms":1,"node":"n1","incarnation":1"#;
        assert!(read(&format!("{good}}}")).unwrap().info.is_empty());
        // A newer version may add fields.
        assert!(read(&format!(r#"{good},"more":[1]}}"#)).is_ok());
        let long = "x".repeat(RECORD_BYTES_MAX);
        for bad in [
            String::new(),
            good.into(),
            format!(r#"{good},"description":""}}"#),
            format!(r#"{good},"owner":"a\nb"}}"#),
            format!(r#"{good},"owner":"{}"}}"#, "x".repeat(257)),
            format!(r#"{good},"more":"{long}"}}"#),
            format!(r#"{good},"json_schema":"1"}}"#),
            format!(r#"{good},"json_schema":{{}}}}"#),
            format!("{}}}", good.replace("_ms\":1", "_ms\":9007199254740992")),
            format!("{}}}", good.replace("\"a\"", "\"a.*\"")),
        ] {
            assert!(read(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn topic_records_have_a_limit_on_their_total_text() {
        let mut records = TopicRecords::default();
        let large = Schema::parse(&format!(r#"{{"title":"{}"}}"#, "x".repeat(16_000))).unwrap();
        let set = |records: &mut TopicRecords, topic: &str, schema: Option<Schema>| {
            let mut one = record(topic, 1, "n1", "x");
            one.info.json_schema = schema;
            records.set(Arc::new(one))
        };
        let count = (0..RECORDS_MAX)
            .take_while(|n| set(&mut records, &format!("t{n}"), Some(large.clone())))
            .count();
        assert_eq!(count, RECORDS_BYTES_MAX / 16_200);
        assert!(set(&mut records, "t0", None), "what is less fits");
        assert!(set(&mut records, "another", Some(large)));
    }

    #[test]
    fn topic_keeps_its_record_number_and_numbers_are_limited() {
        let mut records = TopicRecords::default();
        for n in 0..RECORDS_MAX {
            let topic = format!("t{n}");
            assert!(records.set(Arc::new(record(&topic, 1, "n1", "first"))));
        }
        let before = records.clone();
        assert!(!records.set(Arc::new(record("another", 1, "n1", "x"))));
        assert_eq!(records, before);
        assert!(records.set(Arc::new(record("t7", 2, "n1", "second"))));
        let changed: Vec<_> = records
            .numbered()
            .iter()
            .filter(|(number, record)| before.numbered().get(number) != Some(record))
            .map(|(number, record)| (*number, record.stamp.unix_ms))
            .collect();
        assert_eq!(changed, [(7, 2)]);
    }
}
