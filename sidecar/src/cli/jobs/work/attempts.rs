//! The attempts of a worker, from the start of their programs until a node has their answers. They outlast connections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use tidings::jobs::{StopReason, StopTimeout};
use tidings::{Headers, Message, Pattern, ResumeKey, Topic};
use tidings_servers::api::ErrorAnswer;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::program::{Outcome, RunOptions, run, take_chunk, traceback_header};
use crate::cli::output;

/// The attempts, as many as the worker has slots. Dropping this kills their programs.
pub(super) struct Attempts {
    by_key: BTreeMap<Key, Attempt>,
    last_key: Key,
    programs: JoinSet<()>,
    /// Up to [`PROGRESS_MAX`] reports of progress. One more is dropped.
    progress: mpsc::Receiver<(Key, Bytes)>,
    progress_sender: mpsc::Sender<(Key, Bytes)>,
    events: mpsc::UnboundedReceiver<(Key, Event)>,
    event_sender: mpsc::UnboundedSender<(Key, Event)>,
    /// The reports for the present connection.
    unsent: VecDeque<Report>,
    pub(super) payload_bytes_max: usize,
    options: RunOptions,
}

/// This command's number for an attempt.
pub(super) type Key = u64;

/// These share a queue, so that the end of a program cannot overtake its output.
enum Event {
    Chunk(Bytes),
    /// A program that was stopped has no outcome.
    Ended(Option<Outcome>),
}

struct Attempt {
    id: String,
    number: String,
    /// None until the attempt is resumed on the present connection.
    reply_to: Option<Topic>,
    /// The subject that resumes the attempt, if it can be resumed.
    resumption: Option<Topic>,
    /// The output and the answer, which a resumed attempt sends again.
    parts: Vec<Part>,
    has_ended: bool,
    is_serial: bool,
    /// When to stop the program, unless the attempt has been resumed by then.
    give_up_at: Option<Instant>,
    stop: CancellationToken,
    program: AbortHandle,
}

/// A message about an attempt, without the attempt's reply subject.
struct Part {
    suffix: &'static str,
    headers: Headers,
    payload: Bytes,
}

/// A message for the node about an attempt.
pub(super) struct Report {
    pub(super) message: Message,
    /// Set if this is the attempt's answer.
    pub(super) ends: Option<Key>,
}

/// The node's notice that a job was taken from this worker.
#[derive(Deserialize)]
struct StopNotice {
    id: String,
    attempt: u32,
    reason: StopReason,
}

impl Attempts {
    pub(super) fn new(options: RunOptions) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "the slots bound the programs, and the limit on a program's output bounds its chunks"
        )]
        let (event_sender, events) = mpsc::unbounded_channel();
        let (progress_sender, progress) = mpsc::channel(PROGRESS_MAX);
        Self {
            by_key: BTreeMap::new(),
            last_key: 0,
            programs: JoinSet::new(),
            progress,
            progress_sender,
            events,
            event_sender,
            unsent: VecDeque::new(),
            payload_bytes_max: 0,
            options,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Whether a program is running, or an answer may still reach a node in time.
    pub(super) fn are_busy(&self) -> bool {
        let is_busy = |attempt: &Attempt| {
            !attempt.has_ended || attempt.reply_to.is_some() || attempt.give_up_at.is_some()
        };
        self.by_key.values().any(is_busy)
    }

    pub(super) fn has_serial(&self) -> bool {
        self.by_key.values().any(|attempt| attempt.is_serial)
    }

    /// Whether the worker can move to another node without disturbing any attempt. An attempt that
    /// has written output prevents a move, because its readers would see the output start over.
    pub(super) fn can_move(&self) -> bool {
        self.by_key.values().all(|attempt| {
            attempt.resumption.is_some() && attempt.parts.is_empty() && !attempt.stop.is_cancelled()
        })
    }

    pub(super) fn start(&mut self, command: Arc<str>, job: Message, reply_to: Topic) {
        let header = |name| job.headers.get(name).unwrap_or_default().to_owned();
        let (id, number) = (header("Tidings-Job"), header("Tidings-Attempt"));
        let resumption = job.headers.get("Tidings-Resumable");
        let resumption = resumption.and_then(|_| {
            format!("{RESUME_PREFIX}{id}.{number}.{}", job.topic)
                .parse()
                .ok()
        });
        // The program gets 90 % of the stop timeout. The rest covers the delivery of the stop
        // notice, so that the program has ended when the node frees the serial key.
        let stop_time = header("Tidings-Stop-Timeout").parse::<StopTimeout>();
        let is_serial = stop_time.is_ok();
        let stop_time = stop_time.map_or(Duration::ZERO, |time| time.get() * 9 / 10);
        self.last_key += 1;
        let stop = CancellationToken::new();
        let program = self.program(command, job, stop.clone(), stop_time);
        let attempt = Attempt {
            id,
            number,
            reply_to: Some(reply_to),
            resumption,
            parts: Vec::new(),
            has_ended: false,
            is_serial,
            give_up_at: None,
            stop,
            program: self.programs.spawn(program),
        };
        self.by_key.insert(self.last_key, attempt);
    }

    /// Returns the task that runs the program of the newest attempt.
    fn program(
        &self,
        command: Arc<str>,
        job: Message,
        stop: CancellationToken,
        stop_time: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let Self {
            last_key: key,
            payload_bytes_max,
            options,
            ..
        } = *self;
        let progress = self.progress_sender.clone();
        let events = self.event_sender.clone();
        async move {
            let report = |line| drop(progress.try_send((key, line)));
            let mut unsent = BytesMut::new();
            let mut write = |bytes: &[u8], is_last| {
                unsent.extend_from_slice(if options.stream { bytes } else { &[] });
                while let Some(chunk) = take_chunk(&mut unsent, payload_bytes_max, is_last) {
                    let _ = events.send((key, Event::Chunk(chunk)));
                }
            };
            let on_stdout = |bytes: &[u8]| write(bytes, false);
            let stopped = async {
                stop.cancelled().await;
                stop_time
            };
            let outcome = run(&command, &job, options, on_stdout, report, stopped).await;
            write(&[], true);
            let _ = events.send((key, Event::Ended((!stop.is_cancelled()).then_some(outcome))));
        }
    }

    /// Records the end of the connection. A serial job's time counts from when the node was last heard, because
    /// the cluster frees its key a fixed time after that node has gone silent.
    pub(super) fn detach(&mut self, heard_at: Instant) {
        self.unsent.clear();
        self.kill(|attempt| attempt.resumption.is_none());
        let now = Instant::now();
        for attempt in self.by_key.values_mut() {
            if attempt.reply_to.take().is_some() {
                let since = if attempt.is_serial { heard_at } else { now };
                attempt.give_up_at = Some(since + ResumeKey::OUTAGE_MAX);
            }
        }
    }

    /// Returns the subjects that resume the attempts on a new connection. If the node cannot resume
    /// attempts, this kills them all.
    pub(super) fn resumptions(&mut self, can_resume: bool) -> Vec<Pattern> {
        self.kill(|_| !can_resume);
        let subjects = self
            .by_key
            .values()
            .filter_map(|attempt| attempt.resumption.as_ref());
        subjects.map(Pattern::from).collect()
    }

    /// Kills and forgets the attempts that match `is_lost`, because other workers may already have
    /// their jobs.
    fn kill(&mut self, is_lost: impl Fn(&Attempt) -> bool) {
        for (_, attempt) in self.by_key.extract_if(.., |_, attempt| is_lost(attempt)) {
            attempt.program.abort();
        }
    }

    /// Handles a notice of a stop or the answer to a resumption. Returns any other message, which is a job.
    pub(super) fn receive(&mut self, message: Message) -> anyhow::Result<Option<Message>> {
        if message.topic.as_str().starts_with(RESUME_PREFIX) {
            self.resume(message)?;
        } else if message.reply_to.is_none() {
            self.stop(&message.payload);
        } else {
            return Ok(Some(message));
        }
        Ok(None)
    }

    fn resume(&mut self, answer: Message) -> anyhow::Result<()> {
        let is_meant = |attempt: &Attempt| attempt.resumption.as_ref() == Some(&answer.topic);
        let Some((&key, attempt)) = self
            .by_key
            .iter_mut()
            .find(|(_, attempt)| is_meant(attempt))
        else {
            return Ok(());
        };
        attempt.reply_to = answer.reply_to.clone();
        attempt.give_up_at = None;
        if attempt.reply_to.is_some() {
            return self.queue(key, 0);
        }
        let ErrorAnswer { error } = serde_json::from_slice(&answer.payload)?;
        output::write_stderr(format_args!("cannot resume job {}: {error}", attempt.id));
        attempt.stop.cancel();
        attempt.resumption = None;
        self.by_key.retain(|_, attempt| !attempt.is_over());
        Ok(())
    }

    fn stop(&mut self, notice: &[u8]) {
        let Ok(StopNotice {
            id,
            attempt,
            reason,
        }) = serde_json::from_slice(notice)
        else {
            return;
        };
        let number = attempt.to_string();
        let mut running = self.by_key.values().filter(|one| !one.has_ended);
        if let Some(attempt) = running.find(|one| one.id == id && one.number == number) {
            output::write_stderr(format_args!("ending the program of job {id}: {reason}"));
            attempt.stop.cancel();
        }
    }

    /// Records that the node has read an attempt's answer.
    pub(super) fn confirm(&mut self, key: Key) {
        self.by_key.remove(&key);
    }

    /// Waits until something happens to an attempt, and returns the report if one is due. Cancelling the call loses nothing.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Report>> {
        if let Some(report) = self.unsent.pop_front() {
            return Ok(Some(report));
        }
        let deadlines = self.by_key.values().filter_map(|one| one.give_up_at);
        let give_up_at = deadlines.min();
        tokio::select! {
            Some(ended) = self.programs.join_next() => match ended {
                Err(panic) if panic.is_panic() => return Err(panic.into()),
                _ => {}
            },
            Some((key, event)) = self.events.recv() => self.record(key, event)?,
            Some((key, line)) = self.progress.recv() => {
                let running = self.by_key.get(&key).filter(|attempt| !attempt.has_ended);
                if let Some(reply_to) = running.and_then(|attempt| attempt.reply_to.as_ref()) {
                    let message = Part::text(".progress", line, self.payload_bytes_max).message(reply_to)?;
                    return Ok(Some(Report { message, ends: None }));
                }
            }
            () = sleep_until(give_up_at.unwrap_or_else(Instant::now)), if give_up_at.is_some() => self.give_up(),
        }
        Ok(None)
    }

    fn give_up(&mut self) {
        let now = Instant::now();
        for attempt in self.by_key.values_mut() {
            if attempt.give_up_at.take_if(|at| *at <= now).is_none() || attempt.has_ended {
                continue;
            }
            output::write_stderr(format_args!(
                "ending the program of job {}: no node has resumed it in time",
                attempt.id
            ));
            attempt.stop.cancel();
        }
    }

    fn record(&mut self, key: Key, event: Event) -> anyhow::Result<()> {
        let Some(attempt) = self.by_key.get_mut(&key) else {
            return Ok(());
        };
        let first_new = attempt.parts.len();
        match event {
            Event::Chunk(chunk) => attempt.parts.push(Part::text(".write", chunk, usize::MAX)),
            Event::Ended(outcome) => {
                attempt.has_ended = true;
                // The program's end can overtake its reports, and the last one says what the job waits for.
                if let Some(Outcome::RetryAfter(_, progress)) = &outcome {
                    attempt.parts.push(Part::text(
                        ".progress",
                        progress.clone(),
                        self.payload_bytes_max,
                    ));
                }
                attempt
                    .parts
                    .push(attempt.answer(outcome, self.payload_bytes_max)?);
            }
        }
        self.by_key.retain(|_, attempt| !attempt.is_over());
        self.queue(key, first_new)
    }

    /// Queues the parts of an attempt from this index on, if it has a reply subject.
    fn queue(&mut self, key: Key, first: usize) -> anyhow::Result<()> {
        let Some(Attempt {
            reply_to: Some(reply_to),
            parts,
            ..
        }) = self.by_key.get(&key)
        else {
            return Ok(());
        };
        for part in &parts[first..] {
            let ends = (!matches!(part.suffix, ".write" | ".progress")).then_some(key);
            self.unsent.push_back(Report {
                message: part.message(reply_to)?,
                ends,
            });
        }
        Ok(())
    }
}

impl Attempt {
    /// Whether its program has ended, and no node wants its answer.
    fn is_over(&self) -> bool {
        self.has_ended && self.reply_to.is_none() && self.resumption.is_none()
    }

    fn answer(&self, outcome: Option<Outcome>, max: usize) -> anyhow::Result<Part> {
        let Self { id, number, .. } = self;
        let mut release = Part::text(".release", Bytes::new(), max);
        let (suffix, error, traceback) = match outcome {
            // The node keeps the slot of a stopped job until it gets an answer.
            None => return Ok(release),
            Some(Outcome::Done(output)) if output.len() <= max => {
                output::write_stderr(format_args!("job {id} is done"));
                return Ok(Part::text("", output, max));
            }
            Some(Outcome::Done(output)) => {
                let bytes = output.len();
                (
                    ".reject",
                    format!(
                        "the output has {bytes} bytes, the limit (payload_bytes_max) is {max}; \
                         raise that setting, or send the data with `tidings stream write`"
                    ),
                    String::new(),
                )
            }
            Some(Outcome::Failed { error, traceback }) => (".fail", error, traceback),
            Some(Outcome::RetryAfter(delay, _)) => {
                let delay = tidings::config::format_duration(delay.get());
                output::write_stderr(format_args!("job {id} is retried after {delay}"));
                release.headers = Headers::default().with("Tidings-After", &delay)?;
                return Ok(release);
            }
        };
        let summary = error.lines().next().unwrap_or_default();
        output::write_stderr(format_args!(
            "attempt {number} of job {id} has failed ({summary})"
        ));
        let mut failure = Part::text(suffix, error.into(), max);
        failure.headers = traceback_header(&traceback, max - failure.payload.len())?;
        Ok(failure)
    }
}

impl Part {
    fn text(suffix: &'static str, mut payload: Bytes, bytes_max: usize) -> Self {
        payload.truncate(bytes_max);
        Self {
            suffix,
            headers: Headers::default(),
            payload,
        }
    }

    fn message(&self, reply_to: &Topic) -> anyhow::Result<Message> {
        let topic = format!("{reply_to}{}", self.suffix).parse()?;
        Ok(Message::new(topic, self.payload.clone()).with_headers(self.headers.clone()))
    }
}

/// Returns the message that gives a job back.
pub(super) fn release(reply_to: &Topic) -> anyhow::Result<Message> {
    Part::text(".release", Bytes::new(), 0).message(reply_to)
}

const RESUME_PREFIX: &str = "$TIDINGS.job.resume.";
const PROGRESS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn serial_job_counts_its_time_from_the_silence_of_its_node() {
        let mut attempts = Attempts::new(RunOptions::default());
        let plain = Headers::default()
            .with("Tidings-Resumable", "true")
            .unwrap();
        let plain = plain.with("Tidings-Job", "1").unwrap();
        let plain = plain.with("Tidings-Attempt", "1").unwrap();
        let serial = plain.clone().with("Tidings-Stop-Timeout", "20s").unwrap();
        let topic: Topic = "work".parse().unwrap();
        for headers in [serial, plain] {
            let job = Message::new(topic.clone(), "").with_headers(headers);
            attempts.start("true".into(), job, topic.clone());
        }
        // The programs are dropped before they have started.
        attempts.programs = JoinSet::new();

        let heard_at = Instant::now();
        tokio::time::advance(ResumeKey::OUTAGE_MAX / 2).await;
        attempts.detach(heard_at);
        attempts.next().await.unwrap();
        let stopped = attempts.by_key.values().map(|one| one.stop.is_cancelled());
        assert_eq!(stopped.collect::<Vec<_>>(), [true, false]);
        assert_eq!(heard_at.elapsed(), ResumeKey::OUTAGE_MAX);
    }
}
