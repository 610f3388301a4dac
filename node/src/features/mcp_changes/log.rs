use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_membership::{Scope, Topic};

/// A compacted log of the changes that were published on this node. It keeps each distinct message
/// once, under the number of its last publication.
///
/// Each publication gets the next number, whatever server it is for. A full log forgets the
/// messages whose last publication is the oldest. [`LogBounds`] says when it is full.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    bounds: LogBounds,
    /// The last number given.
    number: u64,
    /// The highest number of a forgotten message.
    forgotten: u64,
    servers: HashMap<Arc<Server>, Entries>,
    /// The server of each message, by the message's number.
    order: BTreeMap<u64, Arc<Server>>,
    bytes: usize,
}

/// The bounds of a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogBounds {
    pub(crate) messages_max: usize,
    /// The bytes of all topics and payloads.
    pub(crate) bytes_max: usize,
    /// A longer message is kept without its payload.
    pub(crate) message_bytes_max: usize,
}

/// The server that changes belong to: its scope, and the prefix of its topics.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    pub(crate) scope: Scope,
    pub(crate) prefix: String,
}

/// The messages of one server; never empty.
#[derive(Debug, Default)]
struct Entries {
    numbers: HashMap<Arc<Entry>, u64>,
    by_number: BTreeMap<u64, Arc<Entry>>,
    /// The number of the server's last publication.
    last: u64,
    /// Some messages up to this number may be missing.
    incomplete_until: u64,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Entry {
    topic: Topic,
    /// None if the message was too long.
    payload: Option<Bytes>,
}

/// The changes of a server after a number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangesSince {
    /// The number up to which this answer reaches.
    pub(crate) number: u64,
    /// Topics and payloads, in the order of their last publications.
    pub(crate) messages: Vec<(Topic, Bytes)>,
    /// Whether these are all changes. If not, anything may have been published.
    pub(crate) is_complete: bool,
    /// Whether there are more changes after `number`.
    pub(crate) has_more: bool,
}

impl ChangeLog {
    pub(crate) fn new(bounds: LogBounds) -> Self {
        Self {
            bounds,
            number: 0,
            forgotten: 0,
            servers: HashMap::new(),
            order: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Makes a new log count as one that has forgotten a change. So each subscriber that knows
    /// nothing of it is told once that anything may have changed.
    pub(crate) fn after_loss(self) -> Self {
        Self {
            number: 1,
            forgotten: 1,
            ..self
        }
    }

    /// Adds a publication. Returns the number of the server's previous publication, as far as it is
    /// known, and the number of this one.
    pub(crate) fn add(&mut self, server: &Server, topic: &Topic, payload: &Bytes) -> (u64, u64) {
        self.number += 1;
        let number = self.number;
        let bytes = topic.as_str().len() + payload.len();
        let is_kept = bytes <= self.bounds.message_bytes_max;
        let entry = Arc::new(Entry {
            topic: topic.clone(),
            // Copied, because a slice would keep the whole received buffer in memory.
            payload: is_kept.then(|| Bytes::copy_from_slice(payload)),
        });
        let shared_server = match self.servers.get_key_value(server) {
            Some((shared_server, _)) => Arc::clone(shared_server),
            None => Arc::new(server.clone()),
        };
        let fresh = || Entries {
            last: self.forgotten,
            incomplete_until: self.forgotten,
            ..Entries::default()
        };
        let entries = self
            .servers
            .entry(Arc::clone(&shared_server))
            .or_insert_with(fresh);
        let before = std::mem::replace(&mut entries.last, number);
        self.bytes += entry.bytes();
        if let Some(earlier) = entries.numbers.insert(Arc::clone(&entry), number) {
            self.bytes -= entry.bytes();
            entries.by_number.remove(&earlier);
            self.order.remove(&earlier);
        }
        entries.by_number.insert(number, entry);
        self.order.insert(number, shared_server);
        while self.order.len() > self.bounds.messages_max || self.bytes > self.bounds.bytes_max {
            self.forget_one();
        }
        (before, number)
    }

    /// Returns the changes of a server after this number: as many as fit into
    /// `bytes_max`, and at least one.
    pub(crate) fn since(&self, server: &Server, after: u64, bytes_max: usize) -> ChangesSince {
        let mut since = ChangesSince {
            number: self.number,
            is_complete: after >= self.forgotten,
            ..ChangesSince::default()
        };
        let Some(entries) = self.servers.get(server) else {
            return since;
        };
        since.is_complete = after >= entries.incomplete_until;
        let (mut bytes, mut last) = (0, after);
        // Nothing comes after the greatest number. Callers use it to ask only for the last number.
        let later = after
            .checked_add(1)
            .map(|first| entries.by_number.range(first..));
        for (number, entry) in later.into_iter().flatten() {
            bytes += entry.bytes();
            if bytes > bytes_max && !since.messages.is_empty() {
                (since.number, since.has_more) = (last, true);
                break;
            }
            last = *number;
            match &entry.payload {
                Some(payload) => since.messages.push((entry.topic.clone(), payload.clone())),
                None => since.is_complete = false,
            }
        }
        since
    }

    /// Forgets the message whose last publication is the oldest.
    fn forget_one(&mut self) {
        let Some((number, server)) = self.order.pop_first() else {
            return;
        };
        self.forgotten = number;
        let Some(entries) = self.servers.get_mut(&server) else {
            return;
        };
        entries.incomplete_until = number;
        if let Some(entry) = entries.by_number.remove(&number) {
            self.bytes -= entry.bytes();
            entries.numbers.remove(&entry);
        }
        if entries.by_number.is_empty() {
            self.servers.remove(&server);
        }
    }
}

impl Entry {
    /// Returns the bytes that the entry counts for.
    fn bytes(&self) -> usize {
        self.topic.as_str().len() + self.payload.as_ref().map_or(0, Bytes::len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    const BOUNDS: LogBounds = LogBounds {
        messages_max: 4,
        bytes_max: 1_000,
        message_bytes_max: 100,
    };

    fn server(n: usize) -> Server {
        Server {
            scope: Scope::default(),
            prefix: format!("mcp.s{n}."),
        }
    }

    fn topic(n: usize) -> Topic {
        format!("mcp.s{n}.updated").parse().unwrap()
    }

    fn payload(n: usize) -> Bytes {
        format!("{n}").into()
    }

    fn payloads(since: &ChangesSince) -> Vec<&[u8]> {
        since
            .messages
            .iter()
            .map(|(_, payload)| &payload[..])
            .collect()
    }

    #[test]
    fn a_message_is_kept_once_with_the_number_of_its_last_publication() {
        let mut log = ChangeLog::new(BOUNDS);
        let numbers = [0, 1, 0].map(|n| log.add(&server(1), &topic(1), &payload(n)));
        assert_eq!(numbers, [(0, 1), (1, 2), (2, 3)]);
        let all = log.since(&server(1), 0, 100);
        assert_eq!((payloads(&all), all.number), (vec![&b"1"[..], b"0"], 3));
        assert_eq!(payloads(&log.since(&server(1), 2, 100)), [b"0"]);
        assert!(log.since(&server(1), 3, 100).messages.is_empty());
        assert!(log.since(&server(1), u64::MAX, 100).messages.is_empty());
    }

    #[test]
    fn a_change_that_is_too_long_to_keep_is_reported_as_missing() {
        let mut log = ChangeLog::new(BOUNDS);
        log.add(&server(1), &topic(1), &vec![b'x'; 200].into());
        assert!(!log.since(&server(1), 0, 100).is_complete);
        assert!(log.since(&server(1), 1, 100).is_complete);
    }

    #[test]
    fn a_long_answer_comes_in_parts() {
        let mut log = ChangeLog::new(BOUNDS);
        for n in 0..4 {
            log.add(&server(1), &topic(1), &payload(n));
        }
        let (mut after, mut told) = (0, Vec::new());
        loop {
            let part = log.since(&server(1), after, 1);
            told.extend(part.messages);
            after = part.number;
            if !part.has_more {
                break;
            }
        }
        assert_eq!((told.len(), after), (4, 4));
    }

    proptest! {
        /// An answer has all changes after a number, or says that some may be missing. The log
        /// keeps within its bounds.
        #[test]
        fn the_log_reports_when_changes_may_be_missing(
            published in prop::collection::vec((0..3_usize, 0..6_usize), 0..60),
            after in 0..60_u64,
        ) {
            let mut log = ChangeLog::new(BOUNDS);
            let mut all: Vec<(usize, u64, Bytes)> = Vec::new();
            for (n, what) in published {
                let (before, number) = log.add(&server(n), &topic(n), &payload(what));
                let last = all.iter().rev().find(|(of, ..)| *of == n).map(|(_, last, _)| *last);
                // The previous number may be too high, which only makes a subscriber
                // ask. It is never too low.
                prop_assert!(before >= last.unwrap_or(0) && before < number);
                all.push((n, number, payload(what)));
            }
            prop_assert!(log.order.len() <= BOUNDS.messages_max);
            let kept: usize = log.servers.values().map(|entries| entries.by_number.len()).sum();
            prop_assert_eq!(kept, log.order.len());
            for n in 0..3 {
                let since = log.since(&server(n), after, usize::MAX);
                let told: HashSet<_> = since.messages.iter().map(|(_, payload)| payload.clone()).collect();
                let truth = all.iter().filter(|(of, number, _)| *of == n && *number > after);
                let truth: HashSet<_> = truth.map(|(.., payload)| payload.clone()).collect();
                prop_assert!(told.is_subset(&truth), "what was not published is told");
                prop_assert!(!since.is_complete || told == truth, "{:?} of {:?}", told, truth);
            }
        }
    }
}
