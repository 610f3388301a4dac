use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tidings::{Metadata, Pattern, QueueGroup};
use tokio_util::sync::CancellationToken;

use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::client::subscriber::{Subscriber, Subscription};
use crate::cli::messages::program;
use crate::cli::{output, signals};

/// Answer requests with a text or with the output of a program
///
/// Requests are answered one after the other. Messages that ask for no answer are ignored.
/// The command waits for a node that does not answer, and connects again, there or at
/// another node of the cluster, if it loses its connection.
///
/// With --run, SIGTERM or Ctrl-C ends the subscription. The command answers the requests that
/// it has, and exits. A second signal kills the program.
#[derive(Debug, Args)]
pub(crate) struct ReplyArgs {
    /// The topic, or a pattern
    #[arg(value_parser = Pattern::parse)]
    topic: Pattern,
    /// The text of the answer
    #[arg(required_unless_present = "run", conflicts_with = "run")]
    answer: Option<String>,
    /// A shell command to run for each request: it reads the payload from standard input, finds
    /// the topic in TIDINGS_TOPIC, and its output is the answer. If it fails, the answer is empty,
    /// and its headers `Nats-Service-Error-Code` and `Nats-Service-Error` contain the error
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
    /// The queue group to join: each request goes to one of its members
    #[arg(long, value_name = "NAME", value_parser = QueueGroup::parse)]
    queue: Option<QueueGroup>,
    /// The reply topics on which to answer. Askers choose them, and answers carry your identity
    #[arg(long, value_name = "PATTERN", default_value = "_INBOX.>", value_parser = Pattern::parse)]
    answer_on: Pattern,
    /// Exit after this many answers
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Answers requests until the count is reached, or a signal arrives.
pub(crate) async fn reply(args: ReplyArgs) -> anyhow::Result<ExitCode> {
    if args.run.is_some() {
        return signals::stop_gracefully(async |stop| serve(args, stop).await).await;
    }
    serve(args, CancellationToken::new()).await?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(args: ReplyArgs, stop: CancellationToken) -> anyhow::Result<()> {
    let subscription = Subscription {
        starts: Vec::new(),
        patterns: vec![args.topic],
        queue: args.queue,
        metadata: Metadata::default(),
        senders: false,
        barrier_timeout: Duration::from_secs(5),
        requires_barrier: false,
        ready: "answering",
        retry: args.retry,
    };
    let mut subscriber = Subscriber::start(args.client, subscription, stop).await?;
    let mut answered = 0;
    while args.count.is_none_or(|count| answered < count)
        && let Some(mut question) = subscriber.next().await?
    {
        program::restrict_reply(&mut question, &args.answer_on);
        if question.reply_to.is_none() {
            continue;
        }
        let result = match &args.run {
            Some(command) => {
                let result = subscriber
                    .during(program::run(command, &question, &[]))
                    .await?;
                result.inspect_err(|problem| {
                    output::write_stderr(format_args!("{command}: {problem}"))
                })
            }
            None => Ok(args.answer.clone().unwrap_or_default().into()),
        };
        if let Some(answer) = program::answer(&question, result, subscriber.payload_bytes_max())? {
            subscriber.publish(&answer).await?;
        }
        answered += 1;
    }
    Ok(())
}
