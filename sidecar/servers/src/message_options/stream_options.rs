//! The option with which the writer of a stream waits for its reader.

use std::time::Duration;

use anyhow::anyhow;
use tidings::Session;
use tidings::config::Time;
use tidings::streams::{StreamError, StreamOptions, StreamWriter};

pub(crate) const WAIT_FOR_READER: &str = "wait_for_reader";

/// Parses the value of the option. Returns none if the writer does not wait.
pub(crate) fn reader_timeout(text: &str) -> anyhow::Result<Option<Duration>> {
    match (text, text.parse::<Time<1, 86_400_000>>()) {
        ("false", _) => Ok(None),
        ("true", _) => Ok(Some(READER_TIMEOUT)),
        (_, Ok(time)) => Ok(Some(time.get())),
        (_, Err(error)) => Err(anyhow!(
            "{WAIT_FOR_READER} must be true or a time such as 30s: {error}"
        )),
    }
}

pub(crate) fn open(
    session: &Session,
    reader_timeout: Option<Duration>,
) -> Result<StreamWriter, StreamError> {
    match reader_timeout {
        Some(timeout) => session.stream_for_reader(StreamOptions::default(), timeout),
        None => session.stream(StreamOptions::default()),
    }
}

/// Long enough for a person to pass the stream's id on.
const READER_TIMEOUT: Duration = Duration::from_secs(300);
