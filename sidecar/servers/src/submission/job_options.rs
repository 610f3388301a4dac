//! The headers with which NATS clients and HTTP callers set the options of a job, or add to its error.

use std::fmt::Display;
use std::str::FromStr;

use tidings::Headers;
use tidings::config::{Count, Time};
use tidings::jobs::{Job, JobOptions};

/// A TTL or a deadline that a client names.
pub(crate) type Lifetime = Time<1, { 30 * 86_400_000 }>;

const KEY: &str = "Tidings-Key";
const KEY_IS_NEW: &str = "Tidings-Key-Is-New";
const SERIAL: &str = "Tidings-Serial";
const COPIES: &str = "Tidings-Copies";
const ATTEMPTS: &str = "Tidings-Attempts";
const BACKOFF: &str = "Tidings-Backoff";
const TTL: &str = "Tidings-TTL";
const DEADLINE: &str = "Tidings-Deadline";
/// The worker gets this header too.
const PARENT: &str = "Tidings-Parent";
pub(crate) const TRACEBACK: &str = "Tidings-Traceback";

/// Returns the headers that a job's worker gets: those of the submitter, without the options. A status
/// is left out too, because NATS libraries would take the job for a notice, and never answer it.
pub(crate) fn for_worker(headers: &Headers) -> Headers {
    without(
        headers,
        &[
            KEY, KEY_IS_NEW, SERIAL, COPIES, ATTEMPTS, BACKOFF, TTL, DEADLINE,
        ],
    )
}

/// Returns the headers without those of these names, and without a status.
pub(crate) fn without(headers: &Headers, names: &[&str]) -> Headers {
    let is_named = |name: &[u8]| {
        names
            .iter()
            .any(|one| name.eq_ignore_ascii_case(one.as_bytes()))
    };
    let mut lines = Vec::new();
    for (name, value) in headers.pairs().filter(|(name, _)| !is_named(name)) {
        lines.extend([name, b": ", value, b"\r\n"]);
    }
    if lines.is_empty() {
        return Headers::default();
    }
    let block = [b"NATS/1.0\r\n", &lines.concat()[..], b"\r\n"].concat();
    Headers::from_block(block.into())
}

/// Reads the options of a job. Returns a readable error if they are invalid.
pub(crate) fn read(headers: &Headers) -> Result<JobOptions, String> {
    let default = JobOptions::default();
    Ok(JobOptions {
        key: parse(headers, KEY)?,
        copies: count(headers, COPIES)?.unwrap_or(default.copies),
        attempts: count(headers, ATTEMPTS)?.unwrap_or(default.attempts),
        backoff: parse(headers, BACKOFF)?.unwrap_or(default.backoff),
        ttl: parse(headers, TTL)?.map_or(default.ttl, widen),
        deadline: parse(headers, DEADLINE)?,
        is_key_new: parse(headers, KEY_IS_NEW)?.unwrap_or_default(),
        serial: parse(headers, SERIAL)?,
        // Ignore an invalid value, because an application may already use a header of this name for
        // something else.
        parent: parse(headers, PARENT).unwrap_or_default(),
        ..default
    })
}

/// Converts a client's TTL to the library's, which can also be endless.
pub(crate) fn widen<const MAX: u64>(ttl: Lifetime) -> Time<1, MAX> {
    ttl.get()
        .try_into()
        .expect("the library allows longer TTLs")
}

/// Adds the value of the header [`TRACEBACK`] to a job. A header has one line, so the text may be a JSON string.
pub(crate) fn with_traceback(job: Job, header: Option<&str>) -> Job {
    match header {
        Some(text) => {
            job.with_traceback(&serde_json::from_str(text).unwrap_or_else(|_| text.to_owned()))
        }
        None => job,
    }
}

pub(super) fn parse<T: FromStr<Err: Display>>(
    headers: &Headers,
    name: &str,
) -> Result<Option<T>, String> {
    let value = headers.get(name).map(str::parse).transpose();
    value.map_err(|error| format!("{name}: {error}"))
}

fn count<const MAX: usize>(headers: &Headers, name: &str) -> Result<Option<Count<1, MAX>>, String> {
    let count = parse::<u64>(headers, name)?
        .map(Count::try_from)
        .transpose();
    count.map_err(|error| format!("{name}: {error}"))
}
