//! Takes jobs, and prints each one or runs a program for it.

mod attempts;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use clap::{Args, value_parser};
use tidings::jobs::{RetryDelay, StopTimeout};
use tidings::{Message, Pattern, Topic};
use tokio_util::sync::CancellationToken;

use self::attempts::{Attempts, Report};
use crate::cli::client::connection::{Client, is_denial};
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::messages::subscribe::format_line;
use crate::cli::{output, signals};

/// Take jobs and run a program for each, or print each on a line
///
/// Without --run, a job is finished with an empty result once it is printed. An agent can read its
/// mail this way.
///
/// The command waits for a node that does not answer. If it loses its connection, it kills its
/// programs, because their jobs go to other workers, and connects again, there or at another node
/// of the cluster. It also kills a program whose job is cancelled or has missed its deadline. The program
/// of a serial job first gets SIGTERM, also when its node stops, and keeps its key until it has ended.
///
/// After SIGTERM or Ctrl-C the command takes no new jobs, finishes those that it has begun, and
/// exits. A second signal kills the programs, and their attempts fail. If the command itself is
/// killed, its programs and their children die with it.
#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    /// The topic, or a pattern: `*` matches one token of a topic, `>` all that follow
    #[arg(value_parser = Pattern::parse)]
    pattern: Pattern,
    /// A shell command to run for each job. It reads the payload from standard input, and its output
    /// is the result. Each line on its standard error reports progress. If it fails, the end of
    /// its standard error is the attempt's error. It finds TIDINGS_TOPIC, TIDINGS_JOB_ID,
    /// TIDINGS_JOB_ATTEMPT and TIDINGS_SENDER_IDENTITY, _ROLE, _AGENT and _NODE in its environment
    #[arg(long, value_name = "COMMAND", conflicts_with = "json")]
    run: Option<String>,
    /// Also write the program's output to the job's stream as it comes, for `tidings job submit --follow`
    #[arg(long, requires = "run")]
    stream: bool,
    /// If the program exits with 75, for example at a rate limit, retry its job after this time and
    /// count no failure. The last line of its output may name another time, such as `90` or `5m`
    #[arg(long, value_name = "TIME", requires = "run")]
    retry_after: Option<RetryDelay>,
    /// How long a serial job that is stopped keeps its key. Its program is killed after nine tenths of
    /// this time [default: 20s]
    #[arg(long, value_name = "TIME", requires = "run")]
    stop_timeout: Option<StopTimeout>,
    /// How many programs may run at a time, up to 256
    #[arg(long, value_name = "N", default_value_t = 1, requires = "run", value_parser = value_parser!(u16).range(1..=256))]
    parallel: u16,
    /// Exit after this many attempts
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=999_999_999))]
    count: Option<u32>,
    /// Print a JSON object for each job, as `tidings sub` does; its headers name the job and the sender
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

struct Worker {
    /// The subject of its subscription.
    subject: Pattern,
    command: Option<Arc<str>>,
    streams_output: bool,
    retry_after: Option<RetryDelay>,
    stop_timeout: Option<StopTimeout>,
    as_json: bool,
    /// How many more attempts it makes, if that is limited.
    attempts_left: Option<u32>,
}

pub(super) async fn work(args: WorkArgs) -> anyhow::Result<ExitCode> {
    let subject = format!("$TIDINGS.job.work.{}.{}", args.parallel, args.pattern);
    let mut worker = Worker {
        subject: Pattern::parse(&subject)?,
        command: args.run.map(Into::into),
        streams_output: args.stream,
        retry_after: args.retry_after,
        stop_timeout: args.stop_timeout,
        as_json: args.json,
        attempts_left: args.count,
    };
    let mut failover = Failover::new(args.client, args.retry);
    signals::stop_gracefully(async |stop| {
        while worker.attempts_left != Some(0) {
            let connecting = failover.connect(async |client| worker.subscribe(client).await);
            let Some(connected) = stop.run_until_cancelled(connecting).await else {
                break;
            };
            let (server, mut client, ()) = connected?;
            output::write_stderr(format_args!("waiting for jobs at {server}"));
            match worker.serve(&mut client, &stop).await {
                Ok(()) => break,
                Err(error) => failover.lose(&server, &client, error)?,
            }
        }
        Ok(())
    })
    .await
}

impl Worker {
    async fn subscribe(&self, client: &mut Client) -> anyhow::Result<()> {
        client.require("jobs")?;
        if self.command.is_some() {
            let stops = Pattern::parse("$TIDINGS.job.stops")?;
            client.subscribe(&stops, None).await?;
        }
        if let Some(time) = self.stop_timeout {
            let subject = format!("$TIDINGS.job.stop_timeout.{}ms", time.get().as_millis());
            client.subscribe(&subject.parse()?, None).await?;
        }
        client.subscribe(&self.subject, None).await?;
        if self.attempts_left.is_some() {
            client.unsubscribe_last(self.attempts_left).await?;
        }
        client.flush().await
    }

    /// Works until it has made all its attempts or is stopped. An error kills the programs.
    async fn serve(&mut self, client: &mut Client, stop: &CancellationToken) -> anyhow::Result<()> {
        let mut attempts = Attempts::new(
            client.payload_bytes_max(),
            self.streams_output,
            self.retry_after,
        );
        let mut takes_jobs = true;
        while self.attempts_left != Some(0) && (takes_jobs || !attempts.is_empty()) {
            tokio::select! {
                biased;
                () = stop.cancelled(), if takes_jobs => {
                    takes_jobs = false;
                    unsubscribe(client, &mut attempts).await?;
                }
                message = client.next() => {
                    let mut message = match message {
                        // The job can still have its result, and readers learn that output is missing.
                        Err(error) if self.streams_output && is_denial(&error) => {
                            output::write_stderr(error);
                            continue;
                        }
                        message => message?,
                    };
                    match (message.reply_to.clone(), &self.command) {
                        (None, _) => attempts.stop(&message.payload),
                        (Some(reply_to), Some(command)) => {
                            attempts.start(Arc::clone(command), message, reply_to);
                        }
                        (Some(reply_to), None) => {
                            message.reply_to = None;
                            self.print(client, &message, reply_to).await?;
                        }
                    }
                }
                report = attempts.next() => self.send(client, report?).await?,
            }
        }
        client.flush().await
    }

    async fn print(
        &mut self,
        client: &mut Client,
        job: &Message,
        reply_to: Topic,
    ) -> anyhow::Result<()> {
        if let Err(error) = output::write_stdout(format_line(job, self.as_json)) {
            // Without its subscription, this worker cannot get the job again.
            client.unsubscribe_last(None).await?;
            client.publish(&Report::release(&reply_to)?.message).await?;
            client.flush().await?;
            return Err(error);
        }
        self.send(client, Report::done(reply_to, Bytes::new()))
            .await
    }

    async fn send(&mut self, client: &mut Client, report: Report) -> anyhow::Result<()> {
        client.publish(&report.message).await?;
        client
            .send()
            .await
            .context("the outcome of a job is lost")?;
        if let Some(left) = self.attempts_left.as_mut().filter(|_| report.ends_attempt) {
            *left -= 1;
        }
        Ok(())
    }
}

/// Stops new jobs, and gives back those that were under way.
async fn unsubscribe(client: &mut Client, attempts: &mut Attempts) -> anyhow::Result<()> {
    client.unsubscribe_last(None).await?;
    client.flush().await?;
    while let Some(message) = client.early.pop_front() {
        match &message.reply_to {
            Some(reply_to) => client.publish(&Report::release(reply_to)?.message).await?,
            None => attempts.stop(&message.payload),
        }
    }
    client.send().await
}
