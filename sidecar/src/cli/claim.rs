//! `tidings claim`: holds a topic, and meanwhile runs a program or prints the topic's messages.
//!
//! The program never runs without the claim. Closing a connection releases its claim, so a connection
//! stays open until the program has ended, even after an error.

mod lease;
mod printer;
mod program;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use tidings::Topic;
use tidings::claims::ClaimTtl;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::lease::{Ended, Event, Lease};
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
/// The command waits as a standby while the claim is taken. If it loses the claim or its node, it
/// becomes a standby again, there or at another node of the cluster. Standard error says when it
/// waits, holds and loses.
///
/// With --run, the command releases the claim when the program ends, and exits with the program's
/// code. After a loss, SIGTERM or Ctrl-C, the program's process group gets SIGTERM. SIGKILL follows
/// before the TTL has passed, and after 10 s at most; after 0.1 s if the connection has ended; and at a
/// second signal. The group is also killed if this command is killed or frozen.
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
    /// The topic
    #[arg(value_parser = Topic::parse)]
    topic: Topic,
    /// A shell command to start each time the claim is won. It finds TIDINGS_TOPIC and the fencing
    /// number TIDINGS_FENCE in its environment. Its standard input is empty: to get the topic's
    /// messages, it subscribes as usual
    #[arg(long, value_name = "COMMAND", conflicts_with = "json")]
    run: Option<String>,
    /// How long the holder may be silent, 1 s to an hour. A program survives a pause of this command
    /// or its node for half of this time
    #[arg(long, value_name = "TIME", default_value = "5s")]
    ttl: ClaimTtl,
    /// Hold the claim only while this many nodes reach each other. With a majority of the cluster,
    /// not even a partition has two holders
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=1_024))]
    min_nodes: u16,
    /// Fail if the claim is taken or gets lost, instead of waiting as a standby
    #[arg(long)]
    no_wait: bool,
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
    let failover = Failover::new(args.client, args.retry);
    let mut printer = Printer::start();
    let outcome = tokio::select! {
        outcome = args.claimant.compete(failover, &mut printer, &stop) => outcome,
        () = second_signal => Ok(None),
    };
    printer.finish().await;
    Ok(outcome?.unwrap_or(signal_code))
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
        let Self {
            topic, min_nodes, ..
        } = self;
        let ttl = self.ttl.get();
        let waits = !self.no_wait;
        let options = format!(
            "ttl={}ms,min_nodes={min_nodes},wait={waits}",
            ttl.as_millis()
        );
        let subject = format!("$TIDINGS.claim.{options}.{topic}").parse()?;
        let join = async |client: &mut Client| lease::join_line(client, &subject).await;
        loop {
            let connecting = async {
                match waits {
                    true => failover.connect(&join).await,
                    false => failover.connect_once(&join).await,
                }
            };
            let Some(connected) = stop.run_until_cancelled(connecting).await else {
                return Ok(None);
            };
            let (server, mut client, joined_at) = connected?;
            if waits {
                output::write_stderr(format_args!("waiting for {topic} at {server}"));
            }
            let mut lease = Lease::new(&mut client, ttl, joined_at);
            let outcome = self.take_turn(&mut lease, printer, stop).await;
            lease.release().await;
            match outcome {
                Err(error) if waits && Ended::may_pass(&error) => failover.leave(&server, &client),
                Err(error) if waits => failover.lose(&server, &client, error)?,
                outcome => return outcome,
            }
            sleep(REJOIN_PAUSE).await;
        }
    }

    /// Waits for the claim and uses it. No program runs when this returns.
    async fn take_turn(
        &self,
        lease: &mut Lease<'_>,
        printer: &mut Printer,
        stop: &CancellationToken,
    ) -> Outcome {
        let topic = &self.topic;
        let Some(fence) = stop.run_until_cancelled(lease.held()).await.transpose()? else {
            return Ok(None);
        };
        output::write_stderr(format_args!(
            "holding {topic} with the fencing number {fence}"
        ));
        let report_loss = |error: &anyhow::Error| {
            output::write_stderr(format_args!("lost {topic}: {error:#}"));
        };
        if let Some(command) = &self.run {
            let program = Program::start(command, topic, fence, lease)?;
            return program.supervise(lease, stop, report_loss).await.map(Some);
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
