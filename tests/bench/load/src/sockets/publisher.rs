use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::sockets::client::Client;
use crate::sockets::progress::RunProgress;
use crate::sockets::series::Series;
use crate::sockets::stamp::Stamp;
use crate::sockets::workload::Backlog;

/// The time between probes that check whether subscribers receive.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// How long it may take until subscribers receive.
const OPEN_MAX: Duration = Duration::from_secs(15);
/// The time between messages of the bystander.
const BYSTANDER_INTERVAL: Duration = Duration::from_millis(2);
/// How long a publisher pauses while too many deliveries are in flight.
const BACKLOG_PAUSE: Duration = Duration::from_millis(1);

/// Publishes a series of messages again and again.
#[derive(Debug)]
pub(crate) struct Publisher {
    client: Client,
    number: u32,
    series: Series,
    probes: Vec<u8>,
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
    /// Creates the publisher with this number. `probes` has one for each topic of the series.
    pub(crate) fn new(client: Client, number: u32, series: Series, probes: Vec<u8>) -> Self {
        Self {
            client,
            number,
            series,
            probes,
        }
    }

    /// Creates a publisher on one topic.
    pub(crate) fn on_topic(client: Client, number: u32, topic: &str, payload_bytes: usize) -> Self {
        let series = Series::cycling(&[topic], payload_bytes);
        // The relay expects all messages of a publisher to have one size.
        let probes = Series::probes(number, &[topic.to_owned()], payload_bytes);
        Self::new(client, number, series, probes)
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
                let messages = publisher.series.len();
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
            self.client.send(&self.probes)?;
            // Probes that piled up in the socket would delay the messages that are measured.
            self.client.flush()?;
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
        self.client.send(self.series.stamped(messages, stamp))
    }
}
