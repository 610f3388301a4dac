//! Prepared messages of one size. Only their stamps change between writes.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::sockets::stamp::Stamp;

/// The usual size of one write, which has at least one message.
const WRITE_BYTES: usize = 256 << 10;
/// The number of topics over which scattered messages are spread.
pub(crate) const TOPICS: usize = 1_000;
const HEADERS: &str =
    "NATS/1.0\r\nContent-Type: application/json\r\nEvent-Type: tool.result\r\n\r\n";

/// The messages that a publisher writes at once.
#[derive(Debug)]
pub(crate) struct Series {
    bytes: Vec<u8>,
    /// For each message, how many earlier ones go to the same subscriber.
    ranks: Vec<u64>,
    /// The number of subscribers that each get an equal part.
    parts: u64,
    /// The sizes of one message and of everything before its payload.
    message_bytes: usize,
    head_bytes: usize,
}

impl Series {
    /// Creates messages that use the `subjects` in turn: each is a topic and any reply subject, and
    /// all have one length.
    pub(crate) fn cycling(subjects: &[&str], payload_bytes: usize) -> Self {
        let head = |subject: &&str| head(subject, "", payload_bytes);
        let count = WRITE_BYTES / (head(&subjects[0]).len() + payload_bytes + 2);
        let heads = subjects.iter().map(head).cycle().take(count.max(1));
        Self::new(heads.map(|head| (head, 0)), 1, payload_bytes)
    }

    /// Creates equally many messages for each [`topic`], in a random order. Each of the
    /// `subscribers` has an equal part of the topics.
    pub(crate) fn scattered(
        subscribers: usize,
        has_headers: bool,
        payload_bytes: usize,
        seed: u64,
    ) -> Self {
        let headers = if has_headers { HEADERS } else { "" };
        let head = |number| head(&topic(number), headers, payload_bytes);
        let times = WRITE_BYTES / TOPICS / (head(0).len() + payload_bytes + 2);
        let mut topics: Vec<_> = (0..TOPICS).cycle().take(TOPICS * times.max(1)).collect();
        topics.shuffle(&mut StdRng::seed_from_u64(seed));
        let heads = topics
            .into_iter()
            .map(|number| (head(number), number % subscribers));
        Self::new(heads, subscribers, payload_bytes)
    }

    /// Creates a probe of this publisher for each topic.
    pub(crate) fn probes(publisher: u32, topics: &[String], payload_bytes: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (topic, sent_nanos) in topics.iter().zip(0..) {
            let mut payload = vec![0; payload_bytes];
            let sequence = Stamp::PROBE;
            Stamp {
                publisher,
                sequence,
                sent_nanos,
            }
            .write(&mut payload);
            bytes.extend([head(topic, "", payload_bytes).as_bytes(), &payload, b"\r\n"].concat());
        }
        bytes
    }

    /// Takes the head and the subscriber of each message.
    fn new(
        heads: impl Iterator<Item = (String, usize)>,
        parts: usize,
        payload_bytes: usize,
    ) -> Self {
        let payload = "x".repeat(payload_bytes) + "\r\n";
        let (mut text, mut ranks, mut counts) = (String::new(), Vec::new(), vec![0; parts]);
        for (head, subscriber) in heads {
            text.extend([&*head, &payload]);
            ranks.push(counts[subscriber]);
            counts[subscriber] += 1;
        }
        let message_bytes = text.len() / ranks.len();
        Self {
            bytes: text.into(),
            ranks,
            parts: parts as u64,
            message_bytes,
            head_bytes: message_bytes - payload.len(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ranks.len()
    }

    /// Returns the first messages, stamped so that each subscriber sees consecutive numbers. The
    /// sequence of `first` is the number of messages that were sent before.
    pub(crate) fn stamped(&mut self, messages: usize, first: Stamp) -> &[u8] {
        let bytes = &mut self.bytes[..messages * self.message_bytes];
        let before = first.sequence / self.parts;
        for (message, rank) in bytes.chunks_exact_mut(self.message_bytes).zip(&self.ranks) {
            let sequence = before + rank;
            Stamp { sequence, ..first }.write(&mut message[self.head_bytes..]);
        }
        bytes
    }
}

/// Returns the name of one of the [`TOPICS`].
pub(crate) fn topic(number: usize) -> String {
    format!("agent.{number:03}.out")
}

fn head(subject: &str, headers: &str, payload_bytes: usize) -> String {
    match headers.len() {
        0 => format!("PUB {subject} {payload_bytes}\r\n"),
        bytes => format!(
            "HPUB {subject} {bytes} {}\r\n{headers}",
            bytes + payload_bytes
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Stamp = Stamp {
        publisher: 2,
        sequence: 40,
        sent_nanos: 9,
    };

    #[test]
    fn series_holds_whole_messages_with_consecutive_numbers() {
        let mut series = Series::cycling(&["a.b"], 64);
        assert!(series.len() > 1000 && series.bytes.len() <= WRITE_BYTES);
        let mut rest = series.stamped(3, FIRST);
        for sequence in 40..43 {
            rest = rest.strip_prefix(b"PUB a.b 64\r\n").unwrap();
            let stamp = Stamp::read(rest.first_chunk().unwrap());
            assert_eq!(stamp, Stamp { sequence, ..FIRST });
            rest = rest[64..].strip_prefix(b"\r\n").unwrap();
        }
        assert!(rest.is_empty());
        assert_eq!(Series::cycling(&["a"], 1 << 20).len(), 1);
    }

    #[test]
    fn each_subscriber_of_scattered_messages_sees_consecutive_numbers() {
        let mut series = Series::scattered(10, true, 300, 1);
        let (head_bytes, message_bytes) = (series.head_bytes, series.message_bytes);
        let mut next = [4; 10];
        for message in series.stamped(TOPICS, FIRST).chunks(message_bytes) {
            let subscriber = usize::from(message["HPUB agent.00".len()] - b'0');
            let stamp = Stamp::read(message[head_bytes..].first_chunk().unwrap());
            assert_eq!(stamp.sequence, next[subscriber]);
            next[subscriber] += 1;
        }
        assert_eq!(next, [104; 10]);
    }
}
