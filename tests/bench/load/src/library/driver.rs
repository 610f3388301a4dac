//! Publishes and receives through any library, in the same way.
//!
//! Each subscriber is a task with its own queue. The publisher marks some messages, and the last
//! subscriber to get a mark answers it. A round trip marks every message. A flood marks a few, to
//! bound its backlog and to learn when everything has arrived.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::job::{self, DELIVERIES_IN_FLIGHT_MAX, Job, Report, Role, now};

const LOAD_TOPIC: &str = "load";
const ANSWER_TOPIC: &str = "answers";
/// The number of unanswered marks at which a flood waits.
const MARKS_MAX: usize = 4;
/// A flood reads the clock once for this many messages.
const MESSAGES_PER_CLOCK_READ: u64 = 64;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// How long the peers may take to find each other, and the last answer to arrive.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The beginning of every payload: a sequence number, and the flags below.
pub(crate) type Header = [u8; 8];
/// Asks for an answer once all subscribers have the message.
const MARK: u64 = 1 << 63;
/// Only checks whether the path is open in both directions.
const PROBE: u64 = 1 << 62;

/// A started instance of a library.
pub(crate) trait Library {
    type Publisher: Publisher;
    type Subscriber: Subscriber;

    async fn publisher(&self, topic: &'static str) -> Result<Self::Publisher>;
    async fn subscriber(&self, topic: &'static str) -> Result<Self::Subscriber>;
}

pub(crate) trait Publisher: Send + Sync + 'static {
    /// Publishes a message, and obeys the library's backpressure.
    fn publish(&self, payload: Vec<u8>) -> impl Future<Output = Result<()>> + Send;
}

pub(crate) trait Subscriber: Send + 'static {
    /// Waits for the next message.
    fn receive(&mut self) -> impl Future<Output = Result<Header>> + Send;
}

/// Does a peer's part of a job.
pub(crate) async fn drive<L: Library>(library: L, job: &Job) -> Result<()> {
    job::listening();
    let (mut tasks, mut report) = (JoinSet::new(), Report::default());
    let receiver = match job.role {
        Role::Sender => None,
        _ => Some(Receiver::start(&library, job, &mut tasks).await?),
    };
    let mut sender = match job.role {
        Role::Receiver => None,
        _ => Some(Sender::open(&library, job).await?),
    };
    job::ready().await?;
    if let Some(sender) = &mut sender {
        sender.run(job, &mut report).await?;
    }
    if let Some(ended) = tasks.try_join_next() {
        ended?.context("a subscriber failed")?;
    }
    for counts in receiver.iter().flat_map(|receiver| &receiver.counts) {
        report.delivered += counts.delivered.load(Relaxed);
        report.disordered += counts.disordered.load(Relaxed);
    }
    job::finish(&report).await
}

/// Creates a new payload for each message, as an application does.
fn payload(header: u64, bytes: usize) -> Vec<u8> {
    let mut payload = vec![b'x'; bytes];
    payload[..size_of::<Header>()].copy_from_slice(&header.to_le_bytes());
    payload
}

struct Sender<L: Library> {
    publisher: L::Publisher,
    answers: L::Subscriber,
    payload_bytes: usize,
}

impl<L: Library> Sender<L> {
    /// Sends probes until one is answered. From then on a missing message is a loss.
    async fn open(library: &L, job: &Job) -> Result<Self> {
        let mut answers = library.subscriber(ANSWER_TOPIC).await?;
        let publisher = library.publisher(LOAD_TOPIC).await?;
        let payload_bytes = job.load.payload_bytes;
        let probing = async {
            let mut answer = std::pin::pin!(answers.receive());
            loop {
                publisher.publish(payload(PROBE, payload_bytes)).await?;
                if let Ok(answer) = timeout(PROBE_INTERVAL, &mut answer).await {
                    return answer;
                }
            }
        };
        timeout(WAIT_MAX, probing)
            .await
            .context("no subscriber answers")??;
        Ok(Self {
            publisher,
            answers,
            payload_bytes,
        })
    }

    async fn run(&mut self, job: &Job, report: &mut Report) -> Result<()> {
        let end = Instant::now() + job.duration;
        let work = async {
            match job.load.mode.is_flood() {
                true => self.flood(end, job.load.subscribers, report).await,
                false => self.round_trips(end, report).await,
            }
        };
        timeout(job.duration + WAIT_MAX, work)
            .await
            .context("a marked message or its answer is lost")?
    }

    async fn flood(&mut self, end: Instant, subscribers: usize, report: &mut Report) -> Result<()> {
        let stride = DELIVERIES_IN_FLIGHT_MAX / (subscribers * MARKS_MAX) as u64;
        let (mut unanswered, mut is_over) = (0, false);
        report.started.push(now());
        while !is_over {
            for _ in 1..stride {
                self.publish(0, report).await?;
                if report.published.is_multiple_of(MESSAGES_PER_CLOCK_READ) && Instant::now() >= end
                {
                    is_over = true;
                    break;
                }
            }
            self.publish(MARK, report).await?;
            unanswered += 1;
            while unanswered == MARKS_MAX || (is_over && unanswered > 0) {
                self.answer().await?;
                unanswered -= 1;
            }
        }
        report.ended.push(now());
        Ok(())
    }

    async fn round_trips(&mut self, end: Instant, report: &mut Report) -> Result<()> {
        while report.published == 0 || Instant::now() < end {
            report.started.push(now());
            self.publish(MARK, report).await?;
            self.answer().await?;
            report.ended.push(now());
        }
        Ok(())
    }

    fn publish(&self, flags: u64, report: &mut Report) -> impl Future<Output = Result<()>> {
        report.published += 1;
        self.publisher
            .publish(payload(report.published | flags, self.payload_bytes))
    }

    async fn answer(&mut self) -> Result<()> {
        while u64::from_le_bytes(self.answers.receive().await?) == PROBE {}
        Ok(())
    }
}

/// The state that the subscribers share.
struct Receiver<P> {
    answers: P,
    payload_bytes: usize,
    /// Counts the arrivals of marks. Consecutive marks use the slots in turn.
    arrivals: [AtomicU64; MARKS_MAX],
    counts: Vec<Counts>,
}

/// The counts of one subscriber, on cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
struct Counts {
    delivered: AtomicU64,
    disordered: AtomicU64,
}

impl<P: Publisher> Receiver<P> {
    async fn start(
        library: &impl Library<Publisher = P>,
        job: &Job,
        tasks: &mut JoinSet<Result<()>>,
    ) -> Result<Arc<Self>> {
        let subscribers = 0..job.load.subscribers;
        let receiver = Arc::new(Self {
            answers: library.publisher(ANSWER_TOPIC).await?,
            payload_bytes: job.load.payload_bytes,
            arrivals: Default::default(),
            counts: subscribers.clone().map(|_| Counts::default()).collect(),
        });
        for number in subscribers {
            let subscriber = library.subscriber(LOAD_TOPIC).await?;
            tasks.spawn(Arc::clone(&receiver).read(subscriber, number));
        }
        Ok(receiver)
    }

    async fn read(self: Arc<Self>, mut subscriber: impl Subscriber, number: usize) -> Result<()> {
        let (counts, subscribers) = (&self.counts[number], self.counts.len());
        let (mut highest, mut delivered, mut marks) = (0, 0, 0);
        loop {
            let header = u64::from_le_bytes(subscriber.receive().await?);
            let must_answer = if header == PROBE {
                // The others have subscribed before the last one.
                number + 1 == subscribers
            } else {
                let sequence = header & !MARK;
                if sequence <= highest {
                    counts.disordered.fetch_add(1, Relaxed);
                }
                highest = sequence.max(highest);
                delivered += 1;
                if header & MARK == 0 {
                    continue;
                }
                // Every run ends with a mark, so this count is complete in the end.
                counts.delivered.store(delivered, Relaxed);
                marks += 1;
                let arrivals = self.arrivals[marks % MARKS_MAX].fetch_add(1, AcqRel) + 1;
                arrivals.is_multiple_of(subscribers as u64)
            };
            if must_answer {
                self.answers
                    .publish(payload(header, self.payload_bytes))
                    .await?;
            }
        }
    }
}
