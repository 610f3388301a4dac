//! The options of a job, and the headers that add to its error.
//!
//! Headers, query parameters, the OpenAPI document, the arguments of the MCP tool and the flags of `tidings job submit`
//! all come from [`JOB_OPTIONS`]. The options for [times](super::job_times) depend on each other, and are read together.

use std::fmt::Display;
use std::str::FromStr;

use schemars::{JsonSchema, SchemaGenerator};
use tidings::Headers;
use tidings::config::{Count, Time};
use tidings::jobs::{Job, JobOptions};

use crate::interface::route::MakeSchema;

/// An option that a submitter gives as text.
#[derive(Debug)]
pub struct JobOption {
    /// The name of the query parameter and of the flag.
    pub name: &'static str,
    /// The name of the header.
    pub header: &'static str,
    /// The placeholder for its value in a help text.
    pub placeholder: &'static str,
    /// A description without the last full stop.
    pub description: &'static str,
    /// Its default, if that needs mentioning.
    pub default: Option<&'static str>,
    /// Parses a value, and stores it in the library's options.
    pub set: fn(&mut JobOptions, &str) -> anyhow::Result<()>,
    pub(crate) schema: MakeSchema,
    /// The name of the MCP argument, if models need the option. Times are numbers there, and end in `_seconds`.
    pub(crate) argument: Option<&'static str>,
    /// Whether the worker gets the header too. An application may use such a header for something else, so an
    /// invalid value is ignored.
    is_passed_on: bool,
}

/// The options of a job, apart from its times.
pub const JOB_OPTIONS: &[JobOption] = &[
    JobOption {
        argument: Some("key"),
        ..JobOption::of::<String>(
            ["key", "Tidings-Key", "TEXT"],
            "A unique text that makes a repeated submission harmless: while your job with this key is listed on \
             the topic, you get that job, and nothing new is stored",
            |options, text| put(&mut options.key, Some(text.into())),
        )
    },
    JobOption {
        argument: Some("serial"),
        ..JobOption::of::<String>(
            ["serial", "Tidings-Serial", "KEY"],
            "Jobs with the same topic and serial key, such as the id of a conversation, run one at a time and in \
             the order of submission",
            |options, text| put(&mut options.serial, Some(text.into())),
        )
    },
    JobOption {
        is_passed_on: true,
        ..JobOption::of::<String>(
            ["parent", "Tidings-Parent", "ID"],
            "The id of the job whose worker submits this one",
            |options, text| put(&mut options.parent, Some(text.parse()?)),
        )
    },
    JobOption {
        default: Some("2"),
        ..JobOption::of::<Count<1, 2>>(
            ["copies", "Tidings-Copies", "N"],
            "How many nodes store the job, 1 or 2",
            |options, text| put(&mut options.copies, text.parse::<u64>()?.try_into()?),
        )
    },
    JobOption {
        default: Some("5"),
        argument: Some("attempts"),
        ..JobOption::of::<Count<1, 1_000>>(
            ["attempts", "Tidings-Attempts", "N"],
            "After how many failed attempts the job stays failed, up to 1,000",
            |options, text| put(&mut options.attempts, text.parse::<u64>()?.try_into()?),
        )
    },
    JobOption {
        default: Some("1s"),
        ..JobOption::of::<Lifetime>(
            ["backoff", "Tidings-Backoff", "TIME"],
            "The wait after the first failure, up to a day; it doubles with each further one, up to 64 times this value",
            |options, text| put(&mut options.backoff, text.parse()?),
        )
    },
    JobOption {
        default: Some("no limit"),
        argument: Some("ttl_seconds"),
        ..JobOption::of::<Lifetime>(
            ["ttl", "Tidings-TTL", "TIME"],
            "How long the job waits for a worker before it expires, up to 30 days",
            |options, text| {
                put(
                    &mut options.ttl,
                    text.parse::<Lifetime>()?.get().try_into()?,
                )
            },
        )
    },
    JobOption {
        default: Some("no limit"),
        argument: Some("deadline_seconds"),
        ..JobOption::of::<Lifetime>(
            ["deadline", "Tidings-Deadline", "TIME"],
            "How long a worker may have the job without reporting progress, up to 30 days",
            |options, text| put(&mut options.deadline, Some(text.parse()?)),
        )
    },
];

impl JobOption {
    const fn of<T: JsonSchema>(
        [name, header, placeholder]: [&'static str; 3],
        description: &'static str,
        set: fn(&mut JobOptions, &str) -> anyhow::Result<()>,
    ) -> Self {
        Self {
            name,
            header,
            placeholder,
            description,
            default: None,
            set,
            schema: SchemaGenerator::subschema_for::<T>,
            argument: None,
            is_passed_on: false,
        }
    }

    /// Returns the description and the default as sentences.
    pub(crate) fn sentences(&self) -> String {
        match self.default {
            Some(default) => format!("{}. Default: {default}.", self.description),
            None => format!("{}.", self.description),
        }
    }

    /// Applies a header or a query parameter. The error begins with the name under which the value was `given`.
    pub(crate) fn apply(
        &self,
        options: &mut JobOptions,
        given: &str,
        text: &str,
    ) -> Result<(), String> {
        match (self.set)(options, text) {
            Err(error) if !self.is_passed_on => Err(format!("{given}: {error}")),
            _ => Ok(()),
        }
    }
}

fn put<T>(field: &mut T, value: T) -> anyhow::Result<()> {
    *field = value;
    Ok(())
}

/// A TTL or a deadline that a client names. The library's TTL can also be endless.
type Lifetime = Time<1, { 30 * 86_400_000 }>;

/// Only client libraries send this header, so it is not among the options.
const KEY_IS_NEW: &str = "Tidings-Key-Is-New";
pub(crate) const TRACEBACK: &str = "Tidings-Traceback";

/// Returns the headers that a job's worker gets: those of the submitter, without the options. A status
/// is left out too, because NATS libraries would take the job for a notice, and never answer it.
pub(crate) fn for_worker(headers: &Headers) -> Headers {
    let options = JOB_OPTIONS.iter().filter(|option| !option.is_passed_on);
    without(
        headers,
        options.map(|option| option.header).chain([KEY_IS_NEW]),
    )
}

/// Returns the headers without those of these names, and without a status.
pub(crate) fn without(
    headers: &Headers,
    names: impl IntoIterator<Item = &'static str> + Clone,
) -> Headers {
    let is_named = |name: &[u8]| {
        names
            .clone()
            .into_iter()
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
    let mut options = JobOptions {
        is_key_new: parse(headers, KEY_IS_NEW)?.unwrap_or_default(),
        ..JobOptions::default()
    };
    for option in JOB_OPTIONS {
        if let Some(text) = headers.get(option.header) {
            option.apply(&mut options, option.header, text)?;
        }
    }
    Ok(options)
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
