use clap::Args;
use tidings::{Metadata, Pattern, QueueGroup};

use crate::cli::client::nats::ClientArgs;
use crate::cli::client::subscriber::{Subscriber, Subscription};
use crate::cli::{output, program};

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
    /// The reply topics on which to answer. Askers choose them, and answers carry your identity
    #[arg(long, value_name = "PATTERN", default_value = ">", value_parser = Pattern::parse)]
    answer_on: Pattern,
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
        senders: false,
        barrier: None,
        ready: "answering",
    };
    let mut subscriber = Subscriber::start(args.client, subscription).await?;
    let mut answered = 0;
    while args.count.is_none_or(|count| answered < count) {
        let mut question = subscriber.next().await?;
        program::restrict_reply(&mut question, &args.answer_on);
        let Some(reply_to) = question.reply_to.clone() else {
            continue;
        };
        let result = match &args.run {
            Some(command) => {
                let result = subscriber
                    .during(program::run(command, &question, &[]))
                    .await??;
                result.inspect_err(|problem| {
                    output::write_stderr(format_args!("{command}: {problem}"))
                })
            }
            None => Ok(args.answer.clone().unwrap_or_default().into()),
        };
        subscriber
            .publish(&program::answer(&question, reply_to, result)?)
            .await?;
        answered += 1;
    }
    Ok(())
}
