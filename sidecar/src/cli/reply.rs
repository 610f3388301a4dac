use std::process::{Output, Stdio};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use tidings::{Headers, Message, Metadata, Pattern, QueueGroup};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::cli::client::nats::ClientArgs;
use crate::cli::client::subscriber::{Subscriber, Subscription};
use crate::cli::output;

/// Answer requests with a text or with the output of a program
///
/// Requests are answered one after the other. Messages that ask for no answer are ignored.
/// The command waits for a node that does not answer, and connects again, there or at
/// another node of the cluster, if it loses its connection.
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
    /// Exit after this many answers
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Answers requests until the count is reached.
pub(crate) async fn reply(args: ReplyArgs) -> anyhow::Result<()> {
    let subscription = Subscription {
        patterns: vec![args.topic],
        queue: args.queue,
        metadata: Metadata::default(),
        barrier: None,
        ready: "answering",
    };
    let mut subscriber = Subscriber::start(args.client, subscription).await?;
    let mut answered = 0;
    while args.count.is_none_or(|count| answered < count) {
        let question = subscriber.next().await?;
        let Some(reply_to) = question.reply_to.clone() else {
            continue;
        };
        let (payload, headers) = match &args.run {
            Some(command) => subscriber.during(run(command, &question)).await??,
            None => {
                let text = args.answer.clone().unwrap_or_default();
                (text.into(), Headers::default())
            }
        };
        let answer = Message::new(reply_to, payload).with_headers(headers);
        subscriber.publish(&answer).await?;
        answered += 1;
    }
    Ok(())
}

/// Runs the program for a request and returns its answer.
async fn run(command: &str, question: &Message) -> anyhow::Result<(Bytes, Headers)> {
    let mut program = Command::new("sh");
    program.args(["-c", command]);
    program.env("TIDINGS_TOPIC", question.topic.as_str());
    program.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut program = program.spawn().context("cannot run sh")?;
    let input = program.stdin.take();
    let payload = question.payload.clone();
    let writing = async move {
        if let Some(mut input) = input {
            // The program may exit without reading its input.
            let _ = input.write_all(&payload).await;
        }
    };
    let (output, ()) = tokio::join!(program.wait_with_output(), writing);
    let Output { status, stdout, .. } = output.with_context(|| format!("cannot run {command}"))?;
    if status.success() {
        return Ok((stdout.into(), Headers::default()));
    }
    output::write_stderr(format_args!("{command}: {status}"));
    let headers = Headers::default()
        .with("Nats-Service-Error-Code", "500")?
        .with("Nats-Service-Error", &status.to_string())?;
    Ok((Bytes::new(), headers))
}
