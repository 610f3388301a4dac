//! The programs that run for the jobs of one connection.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use tidings::jobs::{RetryDelay, StopReason, StopTimeout};
use tidings::{Headers, Message, Topic};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cli::messages::program::{self, Exit};
use crate::cli::output;

/// The running programs, as many as the worker has slots. Dropping this kills them.
pub(super) struct Attempts {
    /// By reply subject.
    running: HashMap<Topic, Attempt>,
    /// Each gives its reply subject and its result; no result if it was stopped.
    programs: JoinSet<(Topic, Option<Outcome>)>,
    /// Up to [`PROGRESS_MAX`] reports of progress. One more is dropped.
    progress: mpsc::Receiver<(Topic, Bytes)>,
    progress_sender: mpsc::Sender<(Topic, Bytes)>,
    /// By reply subject. The limit on a program's output bounds its chunks.
    events: mpsc::UnboundedReceiver<(Topic, Event)>,
    event_sender: mpsc::UnboundedSender<(Topic, Event)>,
    payload_bytes_max: usize,
    streams_output: bool,
    /// The delay for a program that asks for a retry without naming one. None if programs cannot ask.
    retry_after: Option<RetryDelay>,
}

enum Outcome {
    Done(Bytes),
    Failed(String),
    RetryAfter(RetryDelay),
}

/// These share a queue, so that the end of a program cannot overtake its output.
enum Event {
    Chunk(Bytes),
    Ended(Option<Outcome>),
}

struct Attempt {
    id: String,
    number: String,
    stop: CancellationToken,
}

/// A message for the node about an attempt.
pub(super) struct Report {
    pub(super) message: Message,
    pub(super) ends_attempt: bool,
}

/// The node's notice that a job was taken from this worker.
#[derive(Deserialize)]
struct StopNotice {
    id: String,
    attempt: u32,
    reason: StopReason,
}

impl Attempts {
    pub(super) fn new(
        payload_bytes_max: usize,
        streams_output: bool,
        retry_after: Option<RetryDelay>,
    ) -> Self {
        let (event_sender, events) = mpsc::unbounded_channel();
        let (progress_sender, progress) = mpsc::channel(PROGRESS_MAX);
        Self {
            running: HashMap::new(),
            programs: JoinSet::new(),
            progress,
            progress_sender,
            events,
            event_sender,
            payload_bytes_max,
            streams_output,
            retry_after,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn start(&mut self, command: Arc<str>, job: Message, reply_to: Topic) {
        let header = |name| job.headers.get(name).unwrap_or_default().to_owned();
        let (id, number) = (header("Tidings-Job"), header("Tidings-Attempt"));
        // The rest allows for the way of the notice, so that the program has ended when the node frees its key.
        let stop_time = header("Tidings-Stop-Timeout").parse::<StopTimeout>();
        let stop_time = stop_time.map_or(Duration::ZERO, |time| time.get() * 9 / 10);
        let stop = CancellationToken::new();
        let attempt = Attempt {
            id: id.clone(),
            number: number.clone(),
            stop: stop.clone(),
        };
        self.running.insert(reply_to.clone(), attempt);
        let progress = self.progress_sender.clone();
        let events = self.streams_output.then(|| self.event_sender.clone());
        let bytes_max = self.payload_bytes_max;
        let retry_after = self.retry_after;
        self.programs.spawn(async move {
            let mut variables = program::sender_variables(&job);
            variables.extend([("TIDINGS_JOB_ID", &*id), ("TIDINGS_JOB_ATTEMPT", &*number)]);
            let report = |line| drop(progress.try_send((reply_to.clone(), line)));
            let mut unsent = BytesMut::new();
            let mut write = |bytes: &[u8], is_last| {
                let Some(events) = &events else { return };
                unsent.extend_from_slice(bytes);
                while let Some(chunk) = take_chunk(&mut unsent, bytes_max, is_last) {
                    let _ = events.send((reply_to.clone(), Event::Chunk(chunk)));
                }
            };
            let on_stdout = |bytes: &[u8]| write(bytes, false);
            let stopped = async {
                stop.cancelled().await;
                stop_time
            };
            let outcome = run(
                &command,
                &job,
                &variables,
                retry_after,
                on_stdout,
                report,
                stopped,
            )
            .await;
            write(&[], true);
            (reply_to, (!stop.is_cancelled()).then_some(outcome))
        });
    }

    /// Ends the program that a notice on `$TIDINGS.job.stops` is about.
    pub(super) fn stop(&mut self, notice: &[u8]) {
        let Ok(StopNotice {
            id,
            attempt,
            reason,
        }) = serde_json::from_slice(notice)
        else {
            return;
        };
        let number = attempt.to_string();
        let mut running = self.running.values();
        if let Some(attempt) = running.find(|one| one.id == id && one.number == number) {
            output::write_stderr(format_args!("ending the program of job {id}: {reason}"));
            attempt.stop.cancel();
        }
    }

    /// Waits until a program writes, reports progress or ends. Cancelling the call loses nothing.
    pub(super) async fn next(&mut self) -> anyhow::Result<Report> {
        loop {
            tokio::select! {
                Some(ended) = self.programs.join_next() => {
                    let (reply_to, result) = ended?;
                    let _ = self.event_sender.send((reply_to, Event::Ended(result)));
                }
                Some((reply_to, event)) = self.events.recv() => return match event {
                    Event::Chunk(chunk) => Ok(Report {
                        message: self.text_message(&reply_to, "write", chunk)?,
                        ends_attempt: false,
                    }),
                    Event::Ended(result) => self.finish(reply_to, result),
                },
                Some((reply_to, line)) = self.progress.recv() => {
                    if self.running.contains_key(&reply_to) {
                        let message = self.text_message(&reply_to, "progress", line)?;
                        return Ok(Report { message, ends_attempt: false });
                    }
                }
            }
        }
    }

    fn finish(&mut self, reply_to: Topic, result: Option<Outcome>) -> anyhow::Result<Report> {
        let attempt = self.running.remove(&reply_to);
        let Attempt { id, number, .. } = attempt.expect("each program has its attempt");
        let max = self.payload_bytes_max;
        let (verb, error) = match result {
            // The node keeps the slot of a stopped job until it gets an answer.
            None => return Report::release(&reply_to),
            Some(Outcome::Done(output)) if output.len() <= max => {
                return Ok(Report::done(reply_to, output));
            }
            Some(Outcome::Done(output)) => {
                let bytes = output.len();
                (
                    "reject",
                    format!(
                        "the output has {bytes} bytes, the limit (payload_bytes_max) is {max}; \
                         raise that setting, or send the data with `tidings stream write`"
                    ),
                )
            }
            Some(Outcome::Failed(error)) => ("fail", error),
            Some(Outcome::RetryAfter(delay)) => {
                let delay = humantime::format_duration(delay.get()).to_string();
                output::write_stderr(format_args!("job {id} is retried after {delay}"));
                let mut report = Report::release(&reply_to)?;
                report.message.headers = Headers::default().with("Tidings-After", &delay)?;
                return Ok(report);
            }
        };
        let summary = error.lines().next().unwrap_or_default();
        output::write_stderr(format_args!(
            "attempt {number} of job {id} has failed ({summary})"
        ));
        Ok(Report {
            message: self.text_message(&reply_to, verb, error.into())?,
            ends_attempt: true,
        })
    }

    fn text_message(
        &self,
        reply_to: &Topic,
        verb: &str,
        mut text: Bytes,
    ) -> anyhow::Result<Message> {
        text.truncate(self.payload_bytes_max);
        Ok(Message::new(format!("{reply_to}.{verb}").parse()?, text))
    }
}

impl Report {
    pub(super) fn done(reply_to: Topic, result: Bytes) -> Self {
        Self {
            message: Message::new(reply_to, result),
            ends_attempt: true,
        }
    }

    pub(super) fn release(reply_to: &Topic) -> anyhow::Result<Self> {
        Ok(Self {
            message: Message::new(format!("{reply_to}.release").parse()?, ""),
            ends_attempt: true,
        })
    }
}

/// Takes up to `bytes_max` of a program's output. Half a character waits for its rest, unless the
/// program `has_ended`, because readers decode each chunk by itself.
fn take_chunk(output: &mut BytesMut, bytes_max: usize, has_ended: bool) -> Option<Bytes> {
    let length = output.len().min(bytes_max);
    let length = match str::from_utf8(&output[..length]) {
        Err(error) if error.error_len().is_none() && !has_ended => error.valid_up_to(),
        _ => length,
    };
    (length > 0).then(|| output.split_to(length).freeze())
}

/// Runs the program for a job. Its standard error goes on to that of this process, and its newest
/// line to `report`. An error includes the last lines.
async fn run(
    command: &str,
    job: &Message,
    variables: &[(&str, &str)],
    retry_after: Option<RetryDelay>,
    on_stdout: impl FnMut(&[u8]),
    report: impl Fn(Bytes),
    stop: impl Future<Output = Duration>,
) -> Outcome {
    // Progress bars end their lines with a carriage return.
    let is_line_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    let mut tail = Vec::new();
    let on_stderr = |bytes: &[u8]| {
        // A closed standard error does not stop the work.
        let _ = io::stderr().write_all(bytes);
        tail.extend(bytes);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        if bytes.iter().any(is_line_end) {
            let mut whole_lines = tail.rsplit(is_line_end).skip(1);
            let line = whole_lines.find(|line| !line.is_empty());
            report(Bytes::copy_from_slice(line.unwrap_or_default()));
        }
    };
    let result = program::run_observed(command, job, variables, on_stdout, on_stderr, stop).await;
    if let (Ok(exit), Some(default)) = (&result, retry_after)
        && exit.status.code() == Some(TEMPORARY_FAILURE)
    {
        return Outcome::RetryAfter(requested_delay(&exit.output).unwrap_or(default));
    }
    match (
        result.and_then(Exit::into_result),
        String::from_utf8_lossy(&tail).trim(),
    ) {
        (Ok(output), _) => Outcome::Done(output),
        (Err(problem), "") => Outcome::Failed(problem),
        (Err(problem), last_lines) => Outcome::Failed(format!("{problem}: {last_lines}")),
    }
}

/// Reads the last line of a program's output as a time, or as seconds like HTTP's `Retry-After`.
fn requested_delay(output: &[u8]) -> Option<RetryDelay> {
    let line = output
        .trim_ascii_end()
        .rsplit(|byte| *byte == b'\n')
        .next()?;
    let line = str::from_utf8(line).ok()?.trim();
    line.parse().or_else(|_| format!("{line}s").parse()).ok()
}

/// `EX_TEMPFAIL` of sysexits.h.
const TEMPORARY_FAILURE: i32 = 75;
const PROGRESS_MAX: usize = 1_024;
/// Together with the exit status, it fits into the 2 KiB of an error that a node keeps.
const TAIL_BYTES: usize = 1_900;

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn delay_is_the_last_line_of_any_output(before: Vec<u8>, seconds in 0..5_000_000_u64, unit in "s?\r?\n?") {
            requested_delay(&before);
            let output = [&before, format!("\n{seconds}{unit}").as_bytes()].concat();
            let read = requested_delay(&output).map(|delay| delay.get().as_secs());
            assert_eq!(read, (seconds <= 30 * 86_400).then_some(seconds));
        }
    }

    #[test]
    fn a_chunk_ends_inside_a_character_only_if_the_output_does() {
        let mut output = BytesMut::from(&"ab€€".as_bytes()[..7]);
        assert_eq!(take_chunk(&mut output, 4, false).unwrap(), "ab");
        assert_eq!(take_chunk(&mut output, 4, false).unwrap(), "€");
        assert_eq!(take_chunk(&mut output, 4, false), None);
        assert_eq!(take_chunk(&mut output, 4, true).unwrap().len(), 2);
    }
}
