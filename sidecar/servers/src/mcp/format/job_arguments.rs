//! The arguments of the tools for jobs. Models see the comments on the fields as descriptions in the
//! tools' schemas.

use std::sync::LazyLock;

use itertools::Itertools;
use rmcp::model::JsonObject;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings::jobs::{JobId, JobOptions};

use super::arguments::{any_value, payload, wait_seconds};
use super::parsing::parse_arguments;
use super::tool_error::ToolError;
use crate::api::message::{Encoding, Header};
use crate::operations::definition::parameters;
use crate::submission::job_options::JOB_OPTIONS;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = add_job_options)]
pub(crate) struct SubmitJobArguments {
    /// The job's topic, such as `render.video`, or the recipient's mail topic, such as `mail.planner`.
    pub(crate) topic: String,
    /// A text, or any other JSON value, which is sent as JSON.
    #[serde(deserialize_with = "payload")]
    #[schemars(schema_with = "any_value")]
    pub(crate) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(crate) encoding: Encoding,
    /// Headers to send along.
    #[serde(default)]
    pub(crate) headers: Vec<Header>,
    /// How long to wait for the result. Many hosts give up a call after 60 seconds.
    #[serde(default)]
    #[schemars(range(min = 0, max = 240))]
    pub(crate) wait_seconds: u64,
    /// Delays the job by this many seconds.
    pub(crate) after_seconds: Option<u64>,
    /// Delays the job until this time, such as `2030-01-31T08:00:00Z`, `tomorrow 9:00` or `friday 17:00`.
    pub(crate) at: Option<String>,
    /// Only for a recurring job: its name. Submitting the name again replaces the schedule.
    pub(crate) name: Option<String>,
    /// Repeats the job at this interval. Needs `name`.
    pub(crate) every_seconds: Option<u64>,
    /// Repeats the job by a cron expression, such as `0 9 * * MON-FRI`. Needs `name`.
    pub(crate) cron: Option<String>,
    /// The time zone of `at` and `cron`, such as `Europe/Berlin`. Default UTC.
    pub(crate) zone: Option<String>,
    /// The scope of the topic, if it is not your own.
    pub(crate) scope: Option<String>,
}

fn add_job_options(tool: &mut Schema) {
    let Some(Value::Object(properties)) = tool.get_mut("properties") else {
        return;
    };
    for option in JOB_OPTIONS {
        let Some(name) = option.argument else {
            continue;
        };
        let make = if is_in_seconds(name) {
            u64::json_schema
        } else {
            option.schema
        };
        let mut schema = make(&mut SchemaGenerator::default());
        schema.insert("description".into(), option.sentences().into());
        properties.insert(name.into(), schema.into());
    }
}

impl SubmitJobArguments {
    /// Parses the arguments, and the options of the job among them.
    pub(crate) fn parse(mut given: JsonObject) -> Result<(Self, JobOptions), ToolError> {
        static KNOWN: LazyLock<JsonObject> = LazyLock::new(parameters::<SubmitJobArguments>);
        // Serde's error would not list the options.
        if let Some(name) = given.keys().find(|name| !KNOWN.contains_key(*name)) {
            return Err(ToolError(format!(
                "unknown field `{name}`, expected one of {}",
                KNOWN.keys().join(", ")
            )));
        }
        let mut options = JobOptions::default();
        for option in JOB_OPTIONS {
            let Some(name) = option.argument else {
                continue;
            };
            let text = match given.remove(name) {
                // Some models fill in every argument.
                None | Some(Value::Null) => continue,
                Some(Value::String(text)) if text.is_empty() => continue,
                Some(Value::String(text)) => text,
                Some(Value::Number(number)) if is_in_seconds(name) => format!("{number}s"),
                Some(Value::Number(number)) => number.to_string(),
                Some(_) => return Err(ToolError::argument(name, "give a text or a number")),
            };
            (option.set)(&mut options, &text).map_err(|error| ToolError::argument(name, error))?;
        }
        Ok((parse_arguments(given)?, options))
    }
}

fn is_in_seconds(argument: &str) -> bool {
    argument.ends_with("_seconds")
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TakeJobArguments {
    /// The topic whose jobs you want, such as your mail topic. Or a pattern: `*` matches one token,
    /// and `>` at the end all that follow.
    pub(crate) topic: String,
    /// Your inbox, from an earlier `take_job` or from `subscribe`. Without it, the call only returns
    /// a new inbox.
    pub(crate) inbox: Option<String>,
    /// How long to wait for a job. Some hosts give up a call after 5 seconds, and many after 60.
    #[serde(default = "wait_seconds")]
    #[schemars(range(min = 0, max = 240))]
    pub(crate) wait_seconds: u64,
    /// For a new inbox: your name in lists of jobs.
    pub(crate) agent: Option<String>,
    /// For a new inbox: the scope of the topic, if it is not your own.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReportJobArguments {
    /// The inbox with which you took the job.
    pub(crate) inbox: String,
    /// The id of the job.
    #[schemars(with = "String")]
    pub(crate) id: JobId,
    /// `done`: you have finished the job. `progress`: you are still working on it. `fail`: this
    /// attempt has failed, and the job is tried again later. `reject`: the job cannot succeed, and is
    /// not tried again. `release`: you give the job back, which is not a failure.
    pub(crate) report: Report,
    /// For `release`: nobody gets the job for this many seconds, for example after a rate limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after_seconds: Option<u64>,
    /// The result for `done`, a short note for `progress`, or the reason for `fail` and `reject`: a
    /// text, or any other JSON value, which is sent as JSON.
    #[serde(default, deserialize_with = "payload")]
    #[schemars(schema_with = "any_value")]
    pub(crate) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(crate) encoding: Encoding,
}

/// An agent's report about a job that it has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Report {
    Done,
    Progress,
    Fail,
    Reject,
    Release,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetJobArguments {
    /// The id of the job.
    #[schemars(with = "String")]
    pub(crate) id: JobId,
    /// How long to wait for the job to end.
    #[serde(default)]
    #[schemars(range(min = 0, max = 240))]
    pub(crate) wait_seconds: u64,
    /// The `next_offset` of the previous part, to continue a long payload or result.
    #[serde(default)]
    pub(crate) offset: usize,
    /// The scope of the job, if it is not your own.
    pub(crate) scope: Option<String>,
}
