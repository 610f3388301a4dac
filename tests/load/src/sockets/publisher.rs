use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::sockets::client::Client;
use crate::sockets::progress::RunProgress;
use crate::sockets::stamp::Stamp;
use crate::sockets::workload::Backlog;

/// The size of one write, which has at least one message.
const BATCH_BYTES: usize = 256 << 10;
/// The time between probes that check whether subscribers receive.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// How long it may take until subscribers receive.
const OPEN_MAX: Duration = Duration::from_secs(15);
/// The time between messages of the bystander.
const BYSTANDER_INTERVAL: Duration = Duration::from_millis(2);
/// How long a publisher pauses while too many deliveries are in flight.
const BACKLOG_PAUSE: Duration = Duration::from_millis(1);

/// Publishes on one topic.
#[derive(Debug)]
pub(crate) struct Publisher {
    client: Client,
    number: u32,
    batch: Batch,
}

/// The outcome of a publisher.
#[derive(Debug)]
pub(crate) struct Published {
    /// The number of messages that were written completely.
    pub(crate) messages: u64,
    pub(crate) started: Duration,
    /// When the server had processed the last message.
    pub(crate) ended: Duration,
    /// The error that ended it early, if any.
    pub(crate) trouble: Option<String>,
}

impl Publisher {
    /// Creates the publisher with this number and payload size. Its messages use the `subjects` in
    /// turn: each is a topic and any reply subject, and all have one length.
    pub(crate) fn new(
        client: Client,
        number: u32,
        subjects: &[&str],
        payload_bytes: usize,
    ) -> Self {
        Self {
            client,
            number,
            batch: Batch::new(subjects, payload_bytes),
        }
    }

    /// Waits until all paths are open. Then it publishes as fast as the server
    /// reads, for `duration`. It pauses while the run exceeds its `backlog`.
    pub(crate) fn flood(
        self,
        progress: &RunProgress,
        duration: Duration,
        backlog: Option<Backlog>,
    ) -> Published {
        self.run(progress, |publisher, started, sent| {
            while progress.clock.now() < started + duration {
                if backlog.is_some_and(|backlog| progress.exceeds(backlog)) {
                    sleep(BACKLOG_PAUSE);
                    continue;
                }
                let messages = publisher.batch.messages;
                publisher.send(messages, *sent, 0)?;
                *sent += messages as u64;
                progress.send(messages as u64);
            }
            Ok(())
        })
    }

    /// Publishes a message every few milliseconds until the load is over.
    pub(crate) fn stand_by(self, progress: &RunProgress) -> Published {
        self.run(progress, |publisher, _, sent| {
            while !progress.is_drained() {
                publisher.send(1, *sent, progress.clock.nanos())?;
                *sent += 1;
                sleep(BYSTANDER_INTERVAL);
            }
            Ok(())
        })
    }

    fn run(
        mut self,
        progress: &RunProgress,
        publish: impl FnOnce(&mut Self, Duration, &mut u64) -> Result<()>,
    ) -> Published {
        let mut messages = 0;
        let opened = self.open(progress);
        let started = progress.clock.now();
        let result = opened
            .and_then(|()| publish(&mut self, started, &mut messages))
            .and_then(|()| self.client.flush());
        Published {
            messages,
            started,
            ended: progress.clock.now(),
            trouble: result.err().map(|error| format!("publisher: {error:#}")),
        }
    }

    /// Sends probes until all subscribers have received from all their publishers.
    fn open(&mut self, progress: &RunProgress) -> Result<()> {
        let start = progress.clock.now();
        while !progress.is_open() {
            let waited = progress.clock.now() - start;
            ensure!(
                waited < OPEN_MAX,
                "not all subscribers received a message after {waited:.0?}"
            );
            self.send(1, Stamp::PROBE, 0)?;
            sleep(PROBE_INTERVAL);
        }
        Ok(())
    }

    /// Writes messages with consecutive numbers, starting at `sequence`.
    pub(crate) fn send(&mut self, messages: usize, sequence: u64, sent_nanos: u64) -> Result<()> {
        let stamp = Stamp {
            publisher: self.number,
            sequence,
            sent_nanos,
        };
        self.client.send(self.batch.stamped(messages, stamp))
    }
}

/// A prepared series of messages. Only their stamps change between writes.
#[derive(Debug)]
struct Batch {
    bytes: Vec<u8>,
    messages: usize,
    /// The sizes of one message and of the line before its payload.
    message_bytes: usize,
    line_bytes: usize,
}

impl Batch {
    fn new(subjects: &[&str], payload_bytes: usize) -> Self {
        let line = |subject: &str| format!("PUB {subject} {payload_bytes}\r\n");
        let payload = "x".repeat(payload_bytes) + "\r\n";
        let line_bytes = line(subjects[0]).len();
        let message_bytes = line_bytes + payload.len();
        let messages = (BATCH_BYTES / message_bytes).max(1);
        let subjects = subjects.iter().cycle().take(messages);
        let text: String = subjects.map(|subject| line(subject) + &payload).collect();
        Self {
            bytes: text.into(),
            messages,
            message_bytes,
            line_bytes,
        }
    }

    /// Returns the first messages of the series, stamped with consecutive sequence numbers.
    fn stamped(&mut self, messages: usize, first: Stamp) -> &[u8] {
        let bytes = &mut self.bytes[..messages * self.message_bytes];
        for (message, n) in bytes.chunks_exact_mut(self.message_bytes).zip(0..) {
            let sequence = first.sequence + n;
            Stamp { sequence, ..first }.write(&mut message[self.line_bytes..]);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_holds_whole_messages_with_consecutive_numbers() {
        let mut batch = Batch::new(&["a.b"], 64);
        assert!(batch.messages > 1000 && batch.bytes.len() <= BATCH_BYTES);
        let first = Stamp {
            publisher: 2,
            sequence: 40,
            sent_nanos: 9,
        };
        let mut rest = batch.stamped(3, first);
        for sequence in 40..43 {
            rest = rest.strip_prefix(b"PUB a.b 64\r\n").unwrap();
            let stamp = Stamp::read(rest.first_chunk().unwrap());
            assert_eq!(stamp, Stamp { sequence, ..first });
            rest = rest[64..].strip_prefix(b"\r\n").unwrap();
        }
        assert!(rest.is_empty());
        assert_eq!(Batch::new(&["a"], 1 << 20).messages, 1);
    }
}
