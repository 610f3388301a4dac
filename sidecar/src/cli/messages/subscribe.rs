mod worker;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::ensure;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde_json::{Value, json};
use tidings::config::Time;
use tidings::history::{Cursor, Start};
use tidings::{Message, Metadata, Pattern, QueueGroup, Topic};
use tokio_util::sync::CancellationToken;

use self::worker::WorkerArgs;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::RetryArgs;
use crate::cli::client::subscriber::{Subscriber, Subscription};
use crate::cli::{output, signals};

/// Subscribe to topics and print each message on a line, or run a program for it
///
/// Messages of one publisher are printed in the order in which they were published,
/// over all topics. Standard output contains nothing else. On a terminal, each line
/// begins with its topic if there is a wildcard or more than one topic.
///
/// Standard error says `subscribed` once all nodes know the subscription, so that
/// every message published from then on arrives. The command waits for a
/// node that does not answer. If it loses its connection, it subscribes again, there
/// or at another node of the cluster, and catches up on topics with a history. For
/// other topics it says that messages may be missing.
///
/// With --run, SIGTERM or Ctrl-C ends the subscription. The command finishes the
/// messages that it has, and exits. A second signal kills the programs.
#[derive(Debug, Args)]
pub(crate) struct SubscribeArgs {
    /// Topics or patterns: `*` matches one token of a topic, `>` all that follow
    #[arg(required = true, value_parser = Pattern::parse)]
    topics: Vec<Pattern>,
    /// The queue group to join: each message goes to one of its members
    #[arg(long, value_name = "NAME", value_parser = QueueGroup::parse)]
    queue: Option<QueueGroup>,
    /// Begin with this many of the latest messages in the history of each topic or pattern
    #[arg(long, value_name = "N", conflicts_with_all = ["queue", "since"])]
    last: Option<usize>,
    /// Begin after this cursor, which --json shows as the header Tidings-Cursor; may be repeated for several topics
    #[arg(long, value_name = "CURSOR", conflicts_with = "queue")]
    since: Vec<Cursor>,
    /// Exit after this many messages
    #[arg(long, value_name = "N")]
    count: Option<usize>,
    /// Print a JSON object for each message: topic, payload
    /// (payload_base64 if it is not text), headers, reply_to
    #[arg(long)]
    json: bool,
    /// Add the headers Tidings-Identity, -Role, -Agent and -Node, which name the sender
    #[arg(long, requires = "json")]
    senders: bool,
    /// A shell command to run for each message. It reads the payload from standard input, and finds
    /// TIDINGS_TOPIC and TIDINGS_SENDER_IDENTITY, _ROLE, _AGENT and _NODE in its environment, and
    /// TIDINGS_AGE for a kept message. If the message asks for an answer, its output is the answer
    #[arg(long, value_name = "COMMAND", conflicts_with = "json")]
    run: Option<String>,
    #[command(flatten)]
    worker: WorkerArgs,
    /// Metadata to show with each membership; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_metadata)]
    meta: Vec<(String, Value)>,
    /// Name the nodes that know the subscription, and fail if your role may not ask them
    #[arg(long)]
    barrier: bool,
    /// How long to wait for all nodes, up to a minute; after that, report those that may not know the subscription
    #[arg(long, value_name = "TIME", default_value = "5s")]
    timeout: Time<0, 60_000>,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints messages until the count is reached or the reader of standard output has gone.
pub(crate) async fn subscribe(args: SubscribeArgs) -> anyhow::Result<ExitCode> {
    let metadata = Metadata::try_from(args.meta.into_iter().collect::<BTreeMap<_, _>>())?;
    let is_one_topic = matches!(&args.topics[..], [topic] if topic.is_literal());
    let shows_topics = !is_one_topic && !args.json && io::stdout().is_terminal();
    let is_foreign = |cursor: &Cursor| !args.topics.iter().any(|topic| cursor.is_for(topic));
    ensure!(
        !args.since.iter().any(is_foreign),
        "the cursor is from another topic or pattern"
    );
    let start_of = |topic| match args.since.iter().find(|cursor| cursor.is_for(topic)) {
        Some(cursor) => Start::After(cursor.clone()),
        None => args.last.map_or(Start::Now, Start::Last),
    };
    let starts = args
        .topics
        .iter()
        .filter(|_| args.queue.is_none())
        .map(start_of);
    let subscription = Subscription {
        starts: starts.collect(),
        patterns: args.topics,
        queue: args.queue,
        metadata,
        senders: args.senders || args.run.is_some(),
        barrier_timeout: args.timeout.get(),
        requires_barrier: args.barrier,
        ready: "subscribed",
        retry: args.retry,
    };
    let count = args.count.unwrap_or(usize::MAX);
    if let Some(command) = args.run {
        let work = async |stop| {
            let subscriber = Subscriber::start(args.client, subscription, stop).await?;
            args.worker.work(command.into(), subscriber, count).await
        };
        return signals::stop_gracefully(work).await;
    }
    let never = CancellationToken::new();
    let mut subscriber = Subscriber::start(args.client, subscription, never).await?;
    for _ in 0..count {
        let Some(message) = subscriber.next().await? else {
            break;
        };
        let mut line = format_line(&message, args.json);
        if shows_topics {
            line.splice(..0, format!("[{}] ", message.topic).into_bytes());
        }
        output::write_stdout(line)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_metadata(text: &str) -> Result<(String, Value), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("must have the form KEY=VALUE".into()),
    }
}

pub(crate) fn format_line(message: &Message, as_json: bool) -> Vec<u8> {
    let mut line = if as_json {
        to_json(message).to_string().into_bytes()
    } else {
        message.payload.to_vec()
    };
    line.push(b'\n');
    line
}

fn to_json(message: &Message) -> Value {
    // A name has an array of values, because it may occur more than once.
    let mut headers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, value) in message.headers.iter() {
        headers.entry(name).or_default().push(value);
    }
    let reply_to = message.reply_to.as_ref().map(Topic::as_str);
    let mut object =
        json!({ "topic": message.topic.as_str(), "headers": headers, "reply_to": reply_to });
    match std::str::from_utf8(&message.payload) {
        Ok(text) => object["payload"] = text.into(),
        Err(_) => object["payload_base64"] = BASE64_STANDARD.encode(&message.payload).into(),
    }
    if let Some(status) = message.headers.status() {
        object["status"] = status.into();
        object["description"] = message.headers.description().into();
    }
    object
}

#[cfg(test)]
mod tests {
    use tidings::Headers;

    use super::*;

    fn message(payload: &'static [u8]) -> Message {
        Message::new(Topic::parse("weather.sf").unwrap(), payload)
    }

    #[test]
    fn a_line_is_the_payload_as_it_is() {
        assert_eq!(format_line(&message(b"sunny"), false), b"sunny\n");
    }

    #[test]
    fn json_has_text_as_text_and_anything_else_in_base64() {
        let headers = Headers::default()
            .with("Trace", "1")
            .and_then(|headers| headers.with("Trace", "2"));
        let mut full = message(b"sunny").with_headers(headers.unwrap());
        full.reply_to = Some(Topic::parse("back").unwrap());
        let expected = json!({
            "topic": "weather.sf", "payload": "sunny", "headers": {"Trace": ["1", "2"]},
            "reply_to": "back",
        });
        assert_eq!(to_json(&full), expected);
        let expected = json!({
            "topic": "weather.sf", "payload_base64": "//4=", "headers": {}, "reply_to": null,
        });
        assert_eq!(to_json(&message(b"\xff\xfe")), expected);
        let status = message(b"").with_headers(Headers::with_status(503, "").unwrap());
        let expected = json!({
            "topic": "weather.sf", "payload": "", "headers": {}, "reply_to": null,
            "status": "503", "description": null,
        });
        assert_eq!(to_json(&status), expected);
    }
}
