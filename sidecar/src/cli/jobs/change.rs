//! Runs, cancels, retries or deletes one job, or all jobs of a pattern.

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use tidings::Pattern;
use tidings::jobs::{JobAction, JobId, JobState};
use tidings_servers::api::{ChangedSchedule, JobAnswer, JobChangesAnswer};
use tidings_servers::operations::jobs::ChangeJobs;

use super::list::state_parser;
use super::requests::{connect, request};
use super::show::JobArgs;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::output;

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// The id of the job, which may be on any node
    #[arg(required_unless_present = "all", conflicts_with_all = ["all", "state", "dry_run", "include_schedules", "keep_schedules"])]
    id: Option<JobId>,
    /// Change the jobs of all topics that match this pattern, and print their number. The command
    /// takes as long as it needs, and fails if a node has not answered
    #[arg(long, value_name = "PATTERN", value_parser = Pattern::parse)]
    all: Option<Pattern>,
    /// With --all: only jobs in this state
    #[arg(long, value_name = "STATE", requires = "all", value_parser = state_parser())]
    state: Option<JobState>,
    /// With --all: only count the jobs
    #[arg(long, requires = "all")]
    dry_run: bool,
    /// With --all: also change schedules. A schedule counts as waiting, or as cancelled while it is paused
    #[arg(long, requires = "all", conflicts_with = "keep_schedules")]
    include_schedules: bool,
    /// With --all: leave schedules as they are, which is the default
    #[arg(long, requires = "all")]
    keep_schedules: bool,
    /// Print the job or the counts as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn change(action: JobAction, args: ChangeArgs) -> anyhow::Result<()> {
    let (verb, participle, states) = match action {
        JobAction::Cancel => ("cancel", "cancelled", "waiting and running jobs"),
        JobAction::Retry => ("retry", "retried", "failed and expired jobs"),
        JobAction::Delete => ("delete", "deleted", "jobs that have ended"),
    };
    let mut requests = connect(args.client, RetryArgs::default()).await?;
    if let Some(id) = args.id {
        let job: JobAnswer = requests.ask(request(&format!("{verb}.{id}"), "")?).await?;
        return output::write_stdout(match action {
            _ if args.json => serde_json::to_string(&job)? + "\n",
            JobAction::Delete => format!("job {id} is deleted\n"),
            _ => format!("job {id} is {}\n", job.state),
        });
    }
    let asked = json!(ChangeJobs {
        scope: None,
        action,
        topic: args.all.context("name a job, or a pattern with --all")?,
        state: args.state,
        dry_run: args.dry_run,
        keep_schedules: args.keep_schedules || !args.include_schedules,
    });
    let changes: JobChangesAnswer = requests.ask(request("change", asked.to_string())?).await?;
    output::write_stdout(match (args.json, args.dry_run) {
        (true, _) => serde_json::to_string(&changes)? + "\n",
        (false, true) => format!("would {verb} {}\n", summary(&changes)),
        (false, false) => format!("{participle} {}\n", summary(&changes)),
    })?;
    if changes.count + changes.skipped == 0 && args.state.is_none() {
        output::write_stderr(format_args!("without --state, this takes only {states}"));
    }
    if changes.count + changes.skipped == 0 && !args.include_schedules {
        output::write_stderr("without --include-schedules, this leaves schedules as they are");
    }
    if changes.skipped > 0 {
        output::write_stderr(format_args!(
            "warning: skipped {}: not permitted, changed meanwhile or unreachable",
            jobs(changes.skipped)
        ));
    }
    let silent: Vec<_> = changes.unanswered.iter().map(ToString::to_string).collect();
    ensure!(
        silent.is_empty(),
        "no answer from {}, so jobs may have been left out; run the command again",
        silent.join(", ")
    );
    Ok(())
}

pub(super) async fn run_now(args: JobArgs) -> anyhow::Result<()> {
    args.print("run", |job| {
        if job.state == JobState::Running {
            output::write_stderr("nothing new has started, because this job is still running");
        }
        format!("{}\n", job.id)
    })
    .await
}

/// Counts the jobs, and names the schedules among them.
fn summary(changes: &JobChangesAnswer) -> String {
    let mut lines = vec![jobs(changes.count)];
    for ChangedSchedule {
        id, topic, name, ..
    } in &changes.schedules
    {
        lines.push(output::printable(&format!(
            "including the schedule {name} on {topic} ({id})"
        )));
    }
    let unnamed = changes
        .schedule_count
        .unwrap_or(0)
        .saturating_sub(changes.schedules.len() as u64);
    lines.extend((unnamed > 0).then(|| format!("and further schedules: {unnamed}")));
    lines.join("\n")
}

fn jobs(count: u64) -> String {
    format!("{count} job{}", if count == 1 { "" } else { "s" })
}
