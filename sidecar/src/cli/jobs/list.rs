//! Lists jobs, or counts them by topic.

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::json;
use tidings::jobs::{JobId, JobState};
use tidings::{NodeId, Pattern};
use tidings_servers::api::{
    JobAnswer, JobPageAnswer, JobRunsAnswer, JobTopicAnswer, JobTopicsAnswer,
};
use tidings_servers::operations::jobs::{CountJobs, ListJobs, PageJobs};

use super::requests::{connect, request};
use super::show;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::requests::Requests;
use crate::cli::client::retry::RetryArgs;
use crate::cli::output::{self, or_dash, table};

/// List the jobs of the cluster by state, then by topic, and then in the order of submission
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only jobs on the topics that match this pattern
    #[arg(value_parser = Pattern::parse)]
    pattern: Option<Pattern>,
    /// Only jobs in this state
    #[arg(long, value_name = "STATE", value_parser = state_parser())]
    state: Option<JobState>,
    /// Only jobs with this serial key
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    serial: Option<String>,
    /// Only the jobs that this job has submitted
    #[arg(long, value_name = "ID")]
    parent: Option<JobId>,
    /// Add the beginning of each payload
    #[arg(long)]
    payloads: bool,
    /// The most jobs to print
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Continue an earlier list; its note on standard error, or its `next` in JSON, has the value
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Print a line for each topic instead, with its workers and the number of jobs in each state
    #[arg(long, conflicts_with_all = ["state", "serial", "parent", "payloads", "limit", "after"])]
    summary: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn state_parser() -> impl TypedValueParser<Value = JobState> {
    PossibleValuesParser::new(JobState::ALL.map(JobState::name))
        .try_map(|name| serde_json::from_value::<JobState>(name.into()))
}

pub(super) async fn list(args: ListArgs) -> anyhow::Result<()> {
    let mut requests = connect(args.client, RetryArgs::default()).await?;
    if args.summary {
        return summarise(&mut requests, args.pattern, args.json).await;
    }
    let limit = args.limit as usize;
    let (mut jobs, mut next, mut unanswered) = (Vec::new(), args.after, BTreeSet::new());
    // A page can be short although more follow.
    loop {
        let filter = json!(ListJobs {
            scope: None,
            topic: args.pattern.clone(),
            state: args.state,
            serial: args.serial.clone(),
            parent: args.parent,
            payloads: Some(args.payloads),
            limit: Some((limit - jobs.len()).try_into().unwrap_or(PageJobs::MAX)),
            after: next,
        });
        let page: JobPageAnswer = requests.ask(request("list", filter.to_string())?).await?;
        jobs.extend(page.jobs);
        unanswered.extend(page.unanswered);
        next = page.next;
        if next.is_none() || jobs.len() >= limit {
            break;
        }
    }
    let list = JobPageAnswer {
        jobs,
        next,
        unanswered: unanswered.into_iter().collect(),
    };
    warn_of_unanswered(&list.unanswered);
    if args.json {
        return output::write_stdout(serde_json::to_string(&list)? + "\n");
    }
    let heading = [
        "ID",
        "TOPIC",
        "STATE",
        "ATTEMPT",
        "SUBMITTED",
        "WORKER",
        "NOTE",
    ];
    output::write_stdout(table(&heading, &list.jobs, job_row))?;
    if let Some(next) = list.next {
        output::write_stderr(format_args!(
            "there may be more: raise --limit, or add --after {next}"
        ));
    }
    Ok(())
}

async fn summarise(
    requests: &mut Requests,
    pattern: Option<Pattern>,
    as_json: bool,
) -> anyhow::Result<()> {
    let filter = json!(CountJobs {
        scope: None,
        topic: pattern
    })
    .to_string();
    let summary: JobTopicsAnswer = requests.ask(request("topics", filter)?).await?;
    warn_of_unanswered(&summary.unanswered);
    if as_json {
        return output::write_stdout(serde_json::to_string(&summary)? + "\n");
    }
    let heading = [
        "TOPIC",
        "WORKERS",
        "WAITING",
        "RUNNING",
        "DONE",
        "FAILED",
        "CANCELLED",
        "EXPIRED",
    ];
    output::write_stdout(table(&heading, &summary.topics, topic_row))?;
    if summary.truncated {
        output::write_stderr("there may be more topics: give a narrower pattern");
    }
    Ok(())
}

fn job_row(job: &JobAnswer) -> Vec<String> {
    vec![
        job.id.to_string(),
        job.topic.to_string(),
        job.state.to_string(),
        job.attempt.to_string(),
        show::time(job.submitted_ms),
        or_dash(show::worker(job)),
        or_dash(note(job)),
    ]
}

fn note(job: &JobAnswer) -> Option<String> {
    let report = job.progress.as_deref().or(job.last_error.as_deref());
    let parts = [
        job.schedule
            .as_ref()
            .map(|schedule| in_one_cell(&schedule.to_string())),
        job.due_ms.map(|due| format!("due {}", show::time(due))),
        job.runs.as_ref().and_then(JobRunsAnswer::history),
        job.serial
            .as_deref()
            .map(|key| format!("serial {}", in_one_cell(key))),
        report.map(in_one_cell),
        job.payload_start
            .as_ref()
            .map(|start| format!("payload {}", in_one_cell(&show::as_text(start)))),
    ];
    parts
        .into_iter()
        .flatten()
        .reduce(|all, part| format!("{all}, {part}"))
}

fn topic_row(topic: &JobTopicAnswer) -> Vec<String> {
    let counts = [
        topic.waiting,
        topic.running,
        topic.done,
        topic.failed,
        topic.cancelled,
        topic.expired,
    ];
    let mut row = vec![topic.topic.to_string(), topic.workers.to_string()];
    row.extend(counts.map(|count| count.to_string()));
    row
}

/// Returns the beginning of a worker's text on one line.
fn in_one_cell(text: &str) -> String {
    const CHARACTERS_MAX: usize = 60;
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    output::printable(&match line.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    })
}

fn warn_of_unanswered(nodes: &[NodeId]) {
    for node in nodes {
        output::write_stderr(format_args!(
            "warning: {node} has not answered, so its jobs may be missing"
        ));
    }
}
