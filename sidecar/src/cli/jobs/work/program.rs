//! Runs the program for one job, and turns its end into an outcome.

use std::io::{self, Write};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use tidings::jobs::RetryDelay;
use tidings::{Headers, Message};

use crate::cli::messages::program::{self, Exit};

pub(super) enum Outcome {
    Done(Bytes),
    Failed {
        error: String,
        /// The end of the program's standard error, unless the error has it.
        traceback: String,
    },
    /// The delay before the retry, and the last report of progress.
    RetryAfter(RetryDelay, Bytes),
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct RunOptions {
    /// Also write the program's output to the job's stream as it comes, for `tidings job submit --follow`
    #[arg(long, requires = "run")]
    pub(super) stream: bool,
    /// Show the program's standard error to everybody who sees the job, including users with signed
    /// tokens: each line is a report of progress, and the last lines are part of the error
    #[arg(long, requires = "run")]
    share_stderr: bool,
    /// If the program exits with 75, for example at a rate limit, retry its job after this time and
    /// count no failure. The last line of its output may name another time, such as `90` or `5m`
    #[arg(long, value_name = "TIME", requires = "run")]
    retry_after: Option<RetryDelay>,
}

/// Takes up to `bytes_max` of a program's output. Readers decode each chunk separately, so an
/// incomplete UTF-8 character stays in the buffer, unless the program `has_ended`.
pub(super) fn take_chunk(
    output: &mut BytesMut,
    bytes_max: usize,
    has_ended: bool,
) -> Option<Bytes> {
    let length = output.len().min(bytes_max);
    let length = match str::from_utf8(&output[..length]) {
        Err(error) if error.error_len().is_none() && !has_ended => error.valid_up_to(),
        _ => length,
    };
    (length > 0).then(|| output.split_to(length).freeze())
}

/// Runs the program for a job. Its standard error goes on to that of this process, and each
/// line causes a `report`, which is empty unless standard error is shared.
pub(super) async fn run(
    command: &str,
    job: &Message,
    options: RunOptions,
    on_stdout: impl FnMut(&[u8]),
    report: impl Fn(Bytes),
    stop: impl Future<Output = Duration>,
) -> Outcome {
    let header = |name| job.headers.get(name).unwrap_or_default();
    let mut variables = program::sender_variables(job);
    variables.extend([
        ("TIDINGS_JOB_ID", header("Tidings-Job")),
        ("TIDINGS_JOB_ATTEMPT", header("Tidings-Attempt")),
        ("TIDINGS_JOB_REDELIVERED", header("Tidings-Redelivered")),
    ]);
    // Progress bars end their lines with a carriage return.
    let is_line_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    let progress = |line: Option<&[u8]>| {
        Bytes::copy_from_slice(line.filter(|_| options.share_stderr).unwrap_or_default())
    };
    let mut tail = Vec::new();
    let on_stderr = |bytes: &[u8]| {
        // A closed standard error does not stop the work.
        let _ = io::stderr().write_all(bytes);
        tail.extend(bytes);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        if bytes.iter().any(is_line_end) {
            let mut whole_lines = tail.rsplit(is_line_end).skip(1);
            let line = whole_lines.find(|line| !line.is_empty());
            report(progress(line));
        }
    };
    let result = program::run_observed(command, job, &variables, on_stdout, on_stderr, stop).await;
    if let (Ok(exit), Some(default)) = (&result, options.retry_after)
        && exit.status.code() == Some(TEMPORARY_FAILURE)
    {
        let last_line = tail.rsplit(is_line_end).find(|line| !line.is_empty());
        let delay = requested_delay(&exit.output).unwrap_or(default);
        return Outcome::RetryAfter(delay, progress(last_line));
    }
    let last_lines = String::from_utf8_lossy(&tail).trim().to_owned();
    match result.and_then(Exit::into_result) {
        Ok(output) => Outcome::Done(output),
        Err(problem) if options.share_stderr && !last_lines.is_empty() => Outcome::Failed {
            error: format!("{problem}: {last_lines}"),
            traceback: String::new(),
        },
        Err(error) => Outcome::Failed {
            error,
            traceback: last_lines,
        },
    }
}

/// Returns the header with a traceback, or no header if it is empty or takes more than `bytes_max`.
pub(super) fn traceback_header(traceback: &str, bytes_max: usize) -> anyhow::Result<Headers> {
    // JSON escapes only some of the control characters that a header must not have.
    let json = serde_json::to_string(traceback)?.replace(char::is_control, "\u{fffd}");
    let headers = Headers::default().with("Tidings-Traceback", &json)?;
    match traceback.is_empty() || headers.as_block().len() > bytes_max {
        true => Ok(Headers::default()),
        false => Ok(headers),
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
