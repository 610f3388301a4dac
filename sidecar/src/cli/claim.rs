//! `tidings claim`: holds a topic, and meanwhile runs a program or prints the topic's messages.
//!
//! The program never runs without the claim. Closing a connection releases its claim, so a connection
//! stays open until the program has ended, even after an error.

mod lease;
mod printer;
mod program;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, value_parser};
use tidings::Topic;
use tidings::claims::{ClaimReason, ClaimTtl};
use tidings::config::Time;
use tidings::errors::TopicError;
use tidings::jobs::StopTimeout;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use self::lease::{Ended, Event, Lease, Request};
use self::printer::Printer;
use self::program::Program;
use crate::cli::client::connection::Client;
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::messages::subscribe::format_line;
use crate::cli::output;
use crate::cli::signals::StopSignals;

/// Become the only holder of a topic, and run a program or print the topic's messages
///
/// The command waits as a standby while the claim is taken. If the holder's node drains or restarts, it
/// resumes the claim there or at another node of the cluster, and its program goes on. If it loses the
/// claim, it becomes a standby again. Standard error says when it waits, holds and loses.
///
/// With a program, the command releases the claim when the program ends, and exits with the program's
/// code. After a loss, SIGTERM or Ctrl-C, the program and its children get SIGTERM. SIGKILL follows after
/// --stop-timeout, or at a second signal. After a loss it comes before the TTL has passed, and after 0.1 s if
/// a node refuses to resume the claim. The program is also killed if this command is killed. If this command is
/// frozen, the program pauses until the node has confirmed the claim again.
#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    #[command(flatten)]
    claimant: Claimant,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
struct Claimant {
    /// The topic. It may begin with a dot, as the name of a file does. `file.PATH` also covers all files in that folder
    #[arg(value_parser = claimed_topic)]
    topic: Topic,
    /// A shell command to start each time the claim is won. It finds TIDINGS_TOPIC and the fencing
    /// number TIDINGS_FENCE in its environment. Its standard input is empty: to get the topic's
    /// messages, it subscribes as usual
    #[arg(long, value_name = "COMMAND", conflicts_with = "json")]
    run: Option<String>,
    /// A program with its arguments, which is started like --run, but without a shell
    #[arg(last = true, value_name = "PROGRAM", conflicts_with_all = ["run", "json"])]
    program: Vec<OsString>,
    /// How long the program may take to end after SIGTERM. The command keeps the claim meanwhile
    #[arg(long, value_name = "TIME", default_value = "20s")]
    stop_timeout: StopTimeout,
    /// Lose the claim if this command or its node is silent for this long, 1 s to an hour. A program survives a
    /// pause of half of this time. By default, this command may be frozen for any time, and its node for 5 s
    #[arg(long, value_name = "TIME")]
    ttl: Option<ClaimTtl>,
    /// By default, a claim needs a majority of the cluster's voters. With 1, each side of a partition may
    /// have a holder. With more, at least this many nodes must also reach each other
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1_024))]
    min_nodes: Option<u16>,
    /// Why you want the claim, which others see. It is cut to one line of 200 bytes
    #[arg(long, value_name = "TEXT")]
    reason: Option<ClaimReason>,
    /// Fail if the claim is taken or gets lost, instead of waiting as a standby
    #[arg(long)]
    no_wait: bool,
    /// Fail after waiting this long for the claim. 0 is the same as --no-wait
    #[arg(long, value_name = "TIME")]
    timeout: Option<Time<0, { 365 * 86_400_000 }>>,
    /// The exit code if the claim is taken, with --no-wait or --timeout. Choose one that the program never uses
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// Print a JSON object for each message, as `tidings sub` does
    #[arg(long)]
    json: bool,
}

pub(crate) async fn claim(args: ClaimArgs) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::listen()?;
    let stop = CancellationToken::new();
    let mut signal_code = ExitCode::FAILURE;
    let second_signal = async {
        signal_code = signals.next().await.exit_code();
        stop.cancel();
        signals.next().await;
    };
    let failover = Failover::resuming(args.client, args.retry);
    let mut printer = Printer::start();
    let outcome = tokio::select! {
        outcome = args.claimant.compete(failover, &mut printer, &stop) => outcome,
        () = second_signal => Ok(None),
    };
    printer.finish().await;
    match outcome {
        Err(error) if Ended::has_code(&error, "taken") || error.is::<TimedOut>() => {
            output::write_stderr(format_args!("error: {error:#}"));
            Ok(args.claimant.conflict_exit_code.into())
        }
        outcome => Ok(outcome?.unwrap_or(signal_code)),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the claim has not become free within --timeout")]
struct TimedOut;

/// No token of a topic is empty, so the dot of a hidden file is escaped, as the MCP tool `claim` does.
pub(super) fn claimed_topic(name: &str) -> Result<Topic, TopicError> {
    let escaped = ["", "file."].into_iter().find_map(|prefix| {
        let rest = name.strip_prefix(prefix)?.strip_prefix('.')?;
        rest.starts_with(|first| !matches!(first, '.' | '/'))
            .then(|| format!("{prefix}%2E{rest}"))
    });
    Topic::parse(escaped.as_deref().unwrap_or(name))
}

/// Returns none if the deadline passes first.
async fn within<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

/// The program's exit code, or none if a signal has ended the command while no program had the claim.
type Outcome = anyhow::Result<Option<ExitCode>>;

impl Claimant {
    /// Joins the line again after each loss, with a new connection.
    async fn compete(
        &self,
        mut failover: Failover,
        printer: &mut Printer,
        stop: &CancellationToken,
    ) -> Outcome {
        let topic = &self.topic;
        let timeout = self.timeout.map(|time| time.get());
        let waits = !self.no_wait && timeout != Some(Duration::ZERO);
        let new_deadline = || Some(Instant::now() + timeout.filter(|_| waits)?);
        let mut deadline = new_deadline();
        let request = Request {
            topic,
            ttl: self.ttl.map(|ttl| ttl.get()),
            min_nodes: self.min_nodes,
            waits,
            reason: self.reason.as_ref(),
        };
        let mut unreleased = None;
        loop {
            let join = async |client: &mut Client| {
                if let Some(fence) = unreleased {
                    request.give_back(client, fence).await?;
                }
                request.join_line(client).await
            };
            let connecting = async {
                match waits {
                    true => failover.connect(&join).await,
                    false => failover.connect_once(&join).await,
                }
            };
            let Some(connected) = stop.run_until_cancelled(within(deadline, connecting)).await
            else {
                return Ok(None);
            };
            let connected = connected.context("no node has taken the claim within --timeout")??;
            let mut lease = Lease::new(&request, &mut failover, connected);
            if waits {
                output::write_stderr(format_args!("waiting for {topic} at {}", lease.server));
            }
            let on_wait =
                |reason: &str| output::write_stderr(format_args!("waiting for {topic}: {reason}"));
            let outcome = match stop
                .run_until_cancelled(within(deadline, lease.held(on_wait)))
                .await
            {
                None => Ok(None),
                Some(None) => Err(TimedOut.into()),
                Some(Some(Err(error))) => Err(error),
                Some(Some(Ok(fence))) => {
                    let outcome = self.hold(fence, &mut lease, printer, stop).await;
                    deadline = new_deadline();
                    outcome
                }
            };
            unreleased = lease.release().await;
            let Lease { server, client, .. } = lease;
            match outcome {
                Err(error) if waits && Ended::may_pass(&error) => failover.leave(&server, &client),
                Err(error) if waits => failover.lose(&server, &client, error)?,
                outcome => return outcome,
            }
            sleep(REJOIN_PAUSE).await;
        }
    }

    /// Uses the claim. No program runs when this returns.
    async fn hold(
        &self,
        fence: u64,
        lease: &mut Lease<'_>,
        printer: &mut Printer,
        stop: &CancellationToken,
    ) -> Outcome {
        let topic = &self.topic;
        output::write_stderr(format_args!(
            "holding {topic} with the fencing number {fence}"
        ));
        let report_loss = |error: &anyhow::Error| {
            output::write_stderr(format_args!("lost {topic}: {error:#}"));
        };
        let words = match &self.run {
            Some(command) => ["sh", "-c", command].map(OsString::from).into(),
            None => self.program.clone(),
        };
        if !words.is_empty() {
            let program = Program::start(&words, topic, fence, lease)?;
            return program
                .supervise(lease, stop, self.stop_timeout.get(), report_loss)
                .await
                .map(Some);
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(None),
                error = printer.failed() => return Err(error),
                event = lease.next() => {
                    if let Event::Message(message) = event.inspect_err(report_loss)? {
                        printer.print(format_line(&message, self.json));
                    }
                }
            }
        }
    }
}

/// Prevents a busy loop at a node that ends each claim at once.
const REJOIN_PAUSE: Duration = Duration::from_millis(100);
