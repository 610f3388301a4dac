//! The commands for jobs. All except `repair` are NATS clients of a running node.

mod change;
mod follow;
mod list;
mod repair;
mod requests;
mod show;
mod submit;
mod times;
mod work;

use std::process::ExitCode;

use clap::Subcommand;
use tidings::jobs::JobAction;

/// A command for jobs.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    Submit(Box<submit::SubmitArgs>),
    Work(work::WorkArgs),
    List(list::ListArgs),
    /// Describe a job, with its payload or its result
    Show(show::JobArgs),
    Wait(submit::WaitArgs),
    /// Cancel a job, and tell its worker to stop
    ///
    /// This pauses a schedule. With --all and without --state, it cancels waiting and running jobs.
    Cancel(change::ChangeArgs),
    /// Let a job that has failed, has expired or was cancelled wait for a worker again
    ///
    /// This resumes a schedule. With --all and without --state, it retries failed and expired jobs.
    Retry(change::ChangeArgs),
    /// Let a delayed job run now, or start an extra run of a schedule, and print the id of that job or run
    ///
    /// A schedule keeps its times, and stays paused if it is. It starts no run while its last run has not ended.
    Run(show::JobArgs),
    /// Delete a job or a schedule in any state, and tell its worker to stop
    ///
    /// With --all and without --state, it deletes the jobs that have ended.
    Delete(change::ChangeArgs),
    Repair(repair::RepairArgs),
}

impl JobCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Work(args) => return work::work(args).await,
            Self::Repair(args) => repair::repair(&args)?,
            Self::Submit(args) => submit::submit(*args).await?,
            Self::List(args) => list::list(args).await?,
            Self::Show(args) => show::show(args).await?,
            Self::Wait(args) => submit::wait(args).await?,
            Self::Cancel(args) => change::change(JobAction::Cancel, args).await?,
            Self::Retry(args) => change::change(JobAction::Retry, args).await?,
            Self::Run(args) => change::run_now(args).await?,
            Self::Delete(args) => change::change(JobAction::Delete, args).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
