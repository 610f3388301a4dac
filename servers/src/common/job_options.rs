//! The headers with which NATS clients and HTTP callers set the options of a job.

use std::fmt::Display;
use std::str::FromStr;

use tidings::Headers;
use tidings::config::Count;
use tidings::jobs::JobOptions;

const KEY: &str = "Tidings-Key";
const COPIES: &str = "Tidings-Copies";
const ATTEMPTS: &str = "Tidings-Attempts";
const BACKOFF: &str = "Tidings-Backoff";
const TTL: &str = "Tidings-TTL";
const DEADLINE: &str = "Tidings-Deadline";

/// Reads the options of a job. Returns a readable error if they are invalid.
pub(crate) fn read(headers: &Headers) -> Result<JobOptions, String> {
    let default = JobOptions::default();
    Ok(JobOptions {
        key: parse(headers, KEY)?,
        copies: count(headers, COPIES)?.unwrap_or(default.copies),
        attempts: count(headers, ATTEMPTS)?.unwrap_or(default.attempts),
        backoff: parse(headers, BACKOFF)?.unwrap_or(default.backoff),
        ttl: parse(headers, TTL)?.unwrap_or(default.ttl),
        deadline: parse(headers, DEADLINE)?,
    })
}

fn parse<T: FromStr<Err: Display>>(headers: &Headers, name: &str) -> Result<Option<T>, String> {
    let value = headers.get(name).map(str::parse).transpose();
    value.map_err(|error| format!("{name}: {error}"))
}

fn count<const MAX: usize>(headers: &Headers, name: &str) -> Result<Option<Count<1, MAX>>, String> {
    let count = parse::<u64>(headers, name)?
        .map(Count::try_from)
        .transpose();
    count.map_err(|error| format!("{name}: {error}"))
}
