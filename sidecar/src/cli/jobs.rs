//! The commands for jobs. All except `repair` are NATS clients of a running node.

mod follow;
mod list;
mod repair;
mod requests;
mod show;
mod submit;
mod work;

use std::process::ExitCode;

use clap::Subcommand;

/// A command for jobs.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    Submit(submit::SubmitArgs),
    Work(work::WorkArgs),
    List(list::ListArgs),
    /// Describe a job, with its payload or its result
    Show(show::JobArgs),
    Wait(submit::WaitArgs),
    /// Cancel a job, and tell its worker to stop
    Cancel(show::JobArgs),
    /// Let a job that has failed, has expired or was cancelled wait for a worker again
    Retry(show::JobArgs),
    Repair(repair::RepairArgs),
}

impl JobCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Work(args) => return work::work(args).await,
            Self::Repair(args) => repair::repair(&args)?,
            Self::Submit(args) => submit::submit(args).await?,
            Self::List(args) => list::list(args).await?,
            Self::Show(args) => show::show(args).await?,
            Self::Wait(args) => submit::wait(args).await?,
            Self::Cancel(args) => show::change("cancel", args).await?,
            Self::Retry(args) => show::change("retry", args).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
