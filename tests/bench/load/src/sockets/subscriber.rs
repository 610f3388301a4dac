use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::sockets::client::Client;
use crate::sockets::parser::Event;
use crate::sockets::progress::RunProgress;
use crate::sockets::sequence::{Sequences, Tally};
use crate::sockets::stamp::Stamp;
use crate::sockets::workload::Pace;

/// After publishers have finished, missing messages are lost once nothing has come for this long.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// After publishers have finished, missing messages are lost after this time in any case.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// The longest single sleep of a subscriber.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// Reads the messages of some publishers and checks that none is missing.
#[derive(Debug)]
pub(crate) struct Subscriber {
    client: Client,
    publishers: Vec<u32>,
    pace: Pace,
    /// The publishers and topics whose probes have arrived.
    opened: BTreeSet<(u32, u64)>,
    sequences: Sequences,
    in_queue_group: bool,
    payload_bytes: u64,
    last: Duration,
    latencies: Option<Vec<Transit>>,
}

/// The outcome of a subscriber.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) pace: Pace,
    /// The number of messages that it should have received.
    pub(crate) expected: u64,
    pub(crate) tally: Tally,
    pub(crate) payload_bytes: u64,
    /// When it received the last message.
    pub(crate) last: Duration,
    /// The latency of each message, if measured.
    pub(crate) latencies: Vec<Transit>,
    /// The reason for the disconnect, if the server closed the connection.
    pub(crate) cut_off: Option<String>,
}

/// The times of one message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transit {
    pub(crate) sent: Duration,
    pub(crate) took: Duration,
}

impl Subscriber {
    /// Creates a subscriber on a connection that has subscribed to a topic of these publishers.
    pub(crate) fn new(client: Client, publishers: Vec<u32>, pace: Pace) -> Self {
        Self {
            client,
            opened: BTreeSet::new(),
            sequences: Sequences::of(&publishers),
            publishers,
            pace,
            in_queue_group: false,
            payload_bytes: 0,
            last: Duration::ZERO,
            latencies: None,
        }
    }

    /// Expects only a share of the messages. The other subscribers get the rest.
    pub(crate) fn expect_share(&mut self) {
        self.in_queue_group = true;
        self.sequences.ignore_gaps();
    }

    /// Enables the measurement of latencies.
    pub(crate) fn with_latencies(self) -> Self {
        Self {
            latencies: Some(Vec::new()),
            ..self
        }
    }

    /// Reads until it has received everything, or nothing comes any more. `sent` returns the number
    /// of messages once it is known.
    pub(crate) fn run(
        mut self,
        progress: &RunProgress,
        sent: impl Fn(&[u32]) -> Option<u64>,
    ) -> Received {
        let result = self.read_all(progress, &sent);
        // A subscriber that was cut off early still needs the number of messages,
        // to count its losses.
        let expected = loop {
            match sent(&self.publishers) {
                Some(expected) => break expected,
                None => sleep(SLEEP_MAX),
            }
        };
        Received {
            pace: self.pace,
            expected,
            tally: self.sequences.tally(),
            payload_bytes: self.payload_bytes,
            last: self.last,
            latencies: self.latencies.unwrap_or_default(),
            cut_off: result.err().map(|error| format!("{error:#}")),
        }
    }

    fn read_all(
        &mut self,
        progress: &RunProgress,
        sent: impl Fn(&[u32]) -> Option<u64>,
    ) -> Result<()> {
        let mut ended = None;
        let mut last_read = progress.clock.now();
        loop {
            let expected = sent(&self.publishers);
            if let Some(expected) = expected {
                let now = progress.clock.now();
                let ended = *ended.get_or_insert(now);
                let missing = match self.in_queue_group {
                    true => progress.delivered() < expected,
                    false => self.sequences.tally().distinct < expected,
                };
                let silence = now.saturating_sub(last_read.max(ended));
                if !missing || silence > SILENCE_MAX || now - ended > DRAIN_MAX {
                    return Ok(());
                }
            }
            let pace = match self.pace {
                // Before the paths are open, even a slow subscriber reads the probes.
                _ if expected.is_some() || !progress.is_open() => Pace::Full,
                pace => pace,
            };
            let bytes_max = match pace {
                Pace::Full => usize::MAX,
                Pace::BytesPerSecond(bytes) => bytes / 20,
                Pace::Stops => {
                    sleep(SLEEP_MAX);
                    continue;
                }
            };
            let bytes = self.read(progress, bytes_max)?;
            if bytes > 0 {
                last_read = progress.clock.now();
            }
            if let Pace::BytesPerSecond(bytes_per_second) = pace {
                sleep(Duration::from_secs_f64(
                    bytes as f64 / bytes_per_second as f64,
                ));
            }
        }
    }

    fn read(&mut self, progress: &RunProgress, bytes_max: usize) -> Result<usize> {
        let (mut last, before) = (None, self.sequences.tally().distinct);
        let on = |event: Event<'_>| {
            let Event::Message {
                stamp,
                payload_bytes,
            } = event
            else {
                return;
            };
            if stamp.sequence == Stamp::PROBE {
                let is_new = self.opened.insert((stamp.publisher, stamp.sent_nanos));
                if is_new && self.publishers.contains(&stamp.publisher) {
                    progress.open_one();
                }
                return;
            }
            self.sequences.note(stamp.publisher, stamp.sequence);
            self.payload_bytes += payload_bytes as u64;
            // Messages of one read arrived at the same time.
            let now = *last.get_or_insert_with(|| progress.clock.now());
            if let Some(latencies) = &mut self.latencies {
                let sent = Duration::from_nanos(stamp.sent_nanos);
                let took = now.saturating_sub(sent);
                latencies.push(Transit { sent, took });
            }
        };
        let result = self.client.read(bytes_max, on);
        // Only the bystander measures latencies.
        if self.latencies.is_none() {
            progress.deliver(self.sequences.tally().distinct - before);
        }
        self.last = last.unwrap_or(self.last);
        result
    }
}
