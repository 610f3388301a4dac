//! Describes one job.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use tidings::gateway::format_timestamp;
use tidings::jobs::{JobId, JobState};
use tidings_servers::api::{JobAnswer, JobBytes, JobRunsAnswer};

use super::requests::{connect, request};
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::output;

#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// The id of the job, which may be on any node
    id: JobId,
    /// Print the job as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl JobArgs {
    /// Sends a request about the job, and prints the answer.
    pub(super) async fn print(
        self,
        verb: &str,
        as_text: fn(&JobAnswer) -> String,
    ) -> anyhow::Result<()> {
        let mut requests = connect(self.client, RetryArgs::default()).await?;
        let job: JobAnswer = requests
            .ask(request(&format!("{verb}.{}", self.id), "")?)
            .await?;
        output::write_stdout(match self.json {
            true => serde_json::to_string(&job)? + "\n",
            false => as_text(&job),
        })
    }
}

pub(super) async fn show(args: JobArgs) -> anyhow::Result<()> {
    args.print("get", describe).await
}

fn describe(job: &JobAnswer) -> String {
    let holders: Vec<_> = job.holders.iter().map(ToString::to_string).collect();
    let sender = match &job.sender.node {
        Some(node) => format!("{} on {node}", job.sender.identity),
        None => job.sender.identity.clone(),
    };
    let mut fields = vec![
        ("id", Some(job.id.to_string())),
        ("topic", Some(job.topic.to_string())),
        ("state", Some(job.state.to_string())),
        ("waits for", waits_for(job)),
        ("serial key", job.serial.clone()),
        ("attempt", Some(job.attempt.to_string())),
        ("sender", Some(sender)),
        ("owner", Some(job.owner.to_string())),
        ("stored on", Some(holders.join(", "))),
        ("worker", worker(job)),
        ("submitted", Some(time(job.submitted_ms))),
        ("changed", Some(time(job.changed_ms))),
        ("schedule", job.schedule.as_ref().map(ToString::to_string)),
        ("runs", job.runs.as_ref().and_then(JobRunsAnswer::history)),
        (
            "warning",
            job.runs.as_ref().map(|runs| runs.warnings.join("\n")),
        ),
        ("run of", job.run_of.map(|id| id.to_string())),
        ("parent", job.parent.map(|id| id.to_string())),
        ("due", job.due_ms.map(time)),
        ("expires", job.expires_ms.map(time)),
        ("progress", job.progress.clone()),
        ("last error", job.last_error.clone()),
        ("traceback", job.traceback.clone()),
    ];
    for (name, value) in &job.headers {
        fields.push(("header", Some(format!("{name}: {value}"))));
    }
    fields.push(("payload", job.payload.as_ref().map(as_text)));
    fields.push(("payload", payload_start(job)));
    fields.push(("result", job.result.as_ref().map(as_text)));
    let mut text = String::new();
    for (name, value) in fields {
        // Further lines are indented, so that no text can pass for another field.
        let value = output::printable(value.as_deref().unwrap_or_default());
        let names = std::iter::once(name).chain(std::iter::repeat(""));
        text.extend(
            names
                .zip(value.lines())
                .map(|(name, line)| format!("{name:12}{line}\n")),
        );
    }
    text
}

fn waits_for(job: &JobAnswer) -> Option<String> {
    (job.state == JobState::Waiting).then(|| match (job.waits_for, job.due_ms) {
        (Some(other), Some(_)) => format!("job {other}, and its own due time"),
        (Some(other), None) => format!("job {other}"),
        (None, Some(_)) => "its due time".into(),
        (None, None) if job.serial.is_some() => {
            "a worker, or a node that has just gone down".into()
        }
        (None, None) => "a worker".into(),
    })
}

/// Names the worker that has the job, or had it last.
pub(super) fn worker(job: &JobAnswer) -> Option<String> {
    let node = job.worker_node.as_ref()?;
    Some(match &job.worker {
        Some(agent) => format!("{agent} on {node}"),
        None => format!("on {node}"),
    })
}

/// Formats milliseconds since the Unix epoch as a time in UTC.
pub(super) fn time(unix_ms: u64) -> String {
    format_timestamp(UNIX_EPOCH + Duration::from_millis(unix_ms), 0)
}

fn payload_start(job: &JobAnswer) -> Option<String> {
    let text = as_text(job.payload_start.as_ref()?);
    Some(match (&job.payload_start, job.payload_bytes) {
        (Some(JobBytes::Text(_)), Some(bytes)) if bytes > text.len() as u64 => {
            format!("{text}… ({bytes} bytes in all)")
        }
        _ => text,
    })
}

pub(super) fn as_text(bytes: &JobBytes) -> String {
    match bytes {
        JobBytes::Text(text) => text.clone(),
        JobBytes::Binary { .. } => "(not text; --json prints it in base64)".into(),
    }
}
