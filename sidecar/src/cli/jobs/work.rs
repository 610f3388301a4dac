//! Takes jobs, and prints each one or runs a program for it.

mod attempts;
mod program;

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::{Args, value_parser};
use tidings::jobs::StopTimeout;
use tidings::{Message, Pattern, Topic};
use tidings_servers::address::Address;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::attempts::{Attempts, Report, release};
use self::program::RunOptions;
use crate::cli::client::connection::{Client, is_denial};
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, temporary};
use crate::cli::messages::subscribe::format_line;
use crate::cli::{output, signals};

/// Take jobs and run a program for each, or print each on a line
///
/// Without --run, a job is finished with an empty result once it is printed. An agent can read its
/// mail this way.
///
/// The command waits for a node that does not answer. If it loses its connection, its programs go on,
/// and it resumes their jobs there or at another node of the cluster. It kills a program if that fails within
/// 20 s, or if the job is cancelled or has missed its deadline. The program of a serial job first gets
/// SIGTERM, and keeps its key until it has ended.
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
    /// is the result. Each line on its standard error renews the job's deadline. If it fails, its exit
    /// status is the attempt's error, and the end of its standard error is the traceback, which users
    /// with signed tokens do not see. It finds TIDINGS_TOPIC, TIDINGS_JOB_ID,
    /// TIDINGS_JOB_ATTEMPT and TIDINGS_SENDER_IDENTITY, _ROLE, _AGENT and _NODE in its environment.
    /// TIDINGS_JOB_REDELIVERED is `true` if a worker may have begun the job before, and otherwise `false`
    #[arg(long, value_name = "COMMAND", conflicts_with = "json")]
    run: Option<String>,
    #[command(flatten)]
    options: RunOptions,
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
    /// The id of that subscription on the present connection, while the worker takes jobs.
    sid: Option<u64>,
    command: Option<Arc<str>>,
    streams_output: bool,
    stop_timeout: Option<StopTimeout>,
    as_json: bool,
    /// How many more attempts it begins, if that is limited.
    attempts_left: Option<u32>,
    attempts: Attempts,
}

pub(super) async fn work(args: WorkArgs) -> anyhow::Result<ExitCode> {
    let subject = format!("$TIDINGS.job.work.{}.{}", args.parallel, args.pattern);
    let mut failover = match args.run {
        Some(_) => Failover::resuming(args.client, args.retry),
        None => Failover::new(args.client, args.retry),
    };
    let mut worker = Worker {
        subject: Pattern::parse(&subject)?,
        sid: None,
        command: args.run.map(Into::into),
        streams_output: args.options.stream,
        stop_timeout: args.stop_timeout,
        as_json: args.json,
        attempts_left: args.count,
        attempts: Attempts::new(args.options),
    };
    signals::stop_gracefully(async |stop| {
        while let Some((server, mut client)) = worker.connect(&mut failover, &stop).await? {
            let served = async {
                worker.subscribe(&mut client, &stop).await?;
                output::write_stderr(format_args!("waiting for jobs at {server}"));
                worker.serve(&mut client, &stop).await
            };
            match served.await {
                Ok(()) => break,
                Err(error) => failover.lose(&server, &client, error)?,
            }
            worker.attempts.detach(client.heard_at);
            // Announce the move, in case the node was only slow. Otherwise it would conclude from
            // the closed connection that the worker has ended.
            if client.can_resume {
                let _ = timeout(LAST_WORD_MAX, client.announce_move()).await;
            }
        }
        Ok(())
    })
    .await
}

impl Worker {
    /// Waits for a node. Returns none once the worker has nothing left to do there.
    async fn connect(
        &mut self,
        failover: &mut Failover,
        stop: &CancellationToken,
    ) -> anyhow::Result<Option<(Address, Client)>> {
        let mut connecting = pin!(failover.connect(async |client| {
            client.require("jobs")?;
            client.flush().await
        }));
        while self.takes_jobs(stop) || self.attempts.are_busy() {
            let is_running = !stop.is_cancelled();
            tokio::select! {
                connected = &mut connecting => return connected.map(|(server, client, ())| Some((server, client))),
                () = stop.cancelled(), if is_running => {}
                report = self.attempts.next() => drop(report?),
            }
        }
        Ok(None)
    }

    async fn subscribe(
        &mut self,
        client: &mut Client,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        self.attempts.payload_bytes_max = client.payload_bytes_max();
        let resumptions = self.attempts.resumptions(client.can_resume);
        if self.command.is_some() {
            let stops = Pattern::parse("$TIDINGS.job.stops")?;
            client.subscribe(&stops, None).await?;
        }
        if let Some(time) = self.stop_timeout {
            let subject = format!("$TIDINGS.job.stop_timeout.{}ms", time.get().as_millis());
            client.subscribe(&subject.parse()?, None).await?;
        }
        self.sid = None;
        if self.takes_jobs(stop) {
            client.subscribe(&self.subject, None).await?;
            self.sid = Some(client.last_sid());
            if self.attempts_left.is_some() {
                client.unsubscribe_last(self.attempts_left).await?;
            }
        }
        for subject in resumptions {
            client.subscribe(&subject, None).await?;
        }
        client.flush().await
    }

    fn takes_jobs(&self, stop: &CancellationToken) -> bool {
        self.attempts_left != Some(0) && !stop.is_cancelled()
    }

    /// Works until it has made all its attempts or is stopped.
    async fn serve(&mut self, client: &mut Client, stop: &CancellationToken) -> anyhow::Result<()> {
        while self.sid.is_some() && self.attempts_left != Some(0) || !self.attempts.is_empty() {
            // Move while the programs still run. A draining node accepts no connections, so a
            // program that needs to connect would otherwise hold up the drain.
            if client.should_move() && client.early.is_empty() && self.attempts.can_move() {
                return Err(temporary(anyhow!("the node is draining")));
            }
            client.runs_serial_jobs = self.attempts.has_serial();
            tokio::select! {
                biased;
                () = stop.cancelled(), if self.sid.is_some() => self.unsubscribe(client).await?,
                message = client.next_operation() => if let Some(message) = self.unless_denied(message)?.flatten() {
                    self.receive(client, message).await?;
                },
                report = self.attempts.next() => if let Some(report) = report? {
                    self.send(client, report).await?;
                },
            }
        }
        client.flush().await
    }

    /// Returns none if the node has denied a chunk. The job can still have its result, and readers learn that output is missing.
    fn unless_denied<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        match result {
            Err(error) if self.streams_output && is_denial(&error) => {
                output::write_stderr(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    async fn receive(&mut self, client: &mut Client, message: Message) -> anyhow::Result<()> {
        let job = self.attempts.receive(message)?;
        let Some((reply_to, mut job)) = job.and_then(|job| Some((job.reply_to.clone()?, job)))
        else {
            return Ok(());
        };
        self.attempts_left = self.attempts_left.map(|left| left.saturating_sub(1));
        match (&self.command, self.sid) {
            // The job was in flight when the worker unsubscribed, so give it back.
            (_, None) => client.publish(&release(&reply_to)?).await?,
            (Some(command), _) => self.attempts.start(Arc::clone(command), job, reply_to),
            (None, _) => {
                job.reply_to = None;
                self.print(client, &job, reply_to).await?;
            }
        }
        client.send().await.context("the outcome of a job is lost")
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
            client.publish(&release(&reply_to)?).await?;
            client.flush().await?;
            return Err(error);
        }
        client.publish(&Message::new(reply_to, Bytes::new())).await
    }

    async fn send(&mut self, client: &mut Client, report: Report) -> anyhow::Result<()> {
        client.publish(&report.message).await?;
        let Some(key) = report.ends else {
            return client.send().await;
        };
        while self.unless_denied(client.flush().await)?.is_none() {}
        self.attempts.confirm(key);
        Ok(())
    }

    /// Stops new jobs, and gives back those that were under way.
    async fn unsubscribe(&mut self, client: &mut Client) -> anyhow::Result<()> {
        if let Some(sid) = self.sid.take() {
            client.unsubscribe(sid, None).await?;
        }
        while self.unless_denied(client.flush().await)?.is_none() {}
        while let Some(message) = client.early.pop_front() {
            self.receive(client, message).await?;
        }
        Ok(())
    }
}

/// How long a worker waits for the node that it leaves.
const LAST_WORD_MAX: Duration = Duration::from_secs(1);
