use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidings::config::{Count, Time};
use tidings::history::{Cursor, HistoryChange};
use tidings::{Message, Pattern, Topic};
use tidings_servers::api::HistoryRulesAnswer;
use tokio::time::timeout;

use crate::cli::client::connection::Client;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::subscriber::GAP;
use crate::cli::output;

/// Print the history of a topic, or declare which topics have one
///
/// Without a topic, it lists the rules. On a terminal, each line begins with the time and the sender of its
/// message. `tidings sub --last` prints the history too, and then goes on with new messages.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    change: Option<Change>,
    /// The topic or pattern
    #[arg(value_parser = Pattern::parse)]
    topic: Option<Pattern>,
    /// Print only this many of the latest messages
    #[arg(long, value_name = "N", requires = "topic", conflicts_with = "since")]
    last: Option<usize>,
    /// Print only the messages after this cursor, which --json shows
    #[arg(long, value_name = "CURSOR", requires = "topic")]
    since: Option<Cursor>,
    /// Print a JSON object for each message, as the HTTP API has it, or one for the rules
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Give topics a history on all nodes, or change how much they have
    ///
    /// If the pattern of one rule lies within that of another, the narrower rule applies.
    Keep {
        #[command(flatten)]
        topics: Topics,
        /// How many messages each topic keeps
        #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
        last: Count<1, 100_000_000>,
        /// For how long it keeps them, from 1s to 30d
        #[arg(long = "for", value_name = "TIME", default_value = "7d")]
        time: Time<1_000, 2_592_000_000>,
    },
    /// Remove the messages that topics have had so far, also from nodes that are away
    Clear(Topics),
    /// Remove the rule with exactly this pattern, and the messages that no other rule covers
    Drop(Topics),
}

#[derive(Debug, Args)]
struct Topics {
    /// The topic or pattern
    #[arg(value_parser = Pattern::parse)]
    topic: Pattern,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Deserialize)]
struct Page {
    messages: Vec<Value>,
    gap: bool,
    cursor: String,
    more: bool,
}

pub(crate) async fn history(args: HistoryArgs) -> anyhow::Result<()> {
    if let Some(change) = args.change {
        return apply(change).await;
    }
    let mut client = args.client.connect().await?;
    let Some(topic) = args.topic else {
        return print_rules(&ask(&mut client, "rules", json!({})).await?, args.json);
    };
    let mut since = args.since.map(|cursor| cursor.to_string());
    // Print at most `--last` messages, even if new ones arrive between two pages.
    let mut left = args.last.unwrap_or(usize::MAX);
    loop {
        let request = json!({ "topic": topic, "since": since, "last": args.last });
        let page: Page = ask(&mut client, "read", request).await?;
        if page.gap {
            output::write_stderr(GAP);
        }
        for message in page.messages.iter().take(left) {
            output::write_stdout(format_line(message, args.json, !topic.is_literal())?)?;
        }
        left = left.saturating_sub(page.messages.len());
        if !page.more || left == 0 {
            return Ok(());
        }
        since = Some(page.cursor);
    }
}

/// Whether the node is known to record this topic.
pub(super) async fn is_recorded(mut client: Client, topic: &Topic) -> bool {
    let rules = ask::<HistoryRulesAnswer>(&mut client, "rules", json!({}));
    let answer = timeout(HINT_WAIT_MAX, rules).await;
    let rules = answer.ok().and_then(Result::ok).map(|answer| answer.rules);
    rules.iter().flatten().any(|rule| rule.topic.matches(topic))
}

async fn apply(change: Change) -> anyhow::Result<()> {
    let (name, Topics { topic, client }, mut request) = match change {
        Change::Keep { topics, last, time } => {
            ("keep", topics, json!({ "last": last, "time": time }))
        }
        Change::Clear(topics) => ("clear", topics, json!({})),
        Change::Drop(topics) => ("drop", topics, json!({})),
    };
    request["topic"] = json!(topic);
    let answer: HistoryChange = ask(&mut client.connect().await?, name, request).await?;
    ensure!(
        answer.had_rule || name != "drop",
        "there is no rule for exactly {topic}; `tidings history` lists the rules"
    );
    if !answer.unconfirmed.is_empty() {
        let names = answer.unconfirmed.iter().map(ToString::to_string);
        output::write_stderr(format_args!(
            "not confirmed by {}: a node follows as soon as it can be reached",
            output::first_of(answer.unconfirmed.len(), names)
        ));
    }
    Ok(())
}

fn print_rules(answer: &HistoryRulesAnswer, as_json: bool) -> anyhow::Result<()> {
    if as_json {
        return output::write_stdout(format!("{}\n", json!(answer)));
    } else if answer.rules.is_empty() {
        output::write_stderr("no topic has a history; `tidings history keep` declares one");
        return Ok(());
    }
    output::write_stdout(output::table(
        &["TOPIC", "LAST", "FOR"],
        &answer.rules,
        |rule| {
            let time = tidings::config::format_duration(Duration::from_secs(rule.time_s));
            vec![rule.topic.to_string(), rule.last.to_string(), time]
        },
    ))
}

fn format_line(message: &Value, as_json: bool, shows_topic: bool) -> anyhow::Result<Vec<u8>> {
    if as_json {
        return Ok(format!("{message}\n").into());
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut line = match message["encoding"].as_str() {
        Some("base64") => BASE64_STANDARD
            .decode(text(&message["payload"]))
            .context("cannot parse the node's answer")?,
        _ => text(&message["payload"]).into(),
    };
    if io::stdout().is_terminal() {
        let sender = &message["sender"];
        let name = text(sender.get("agent").unwrap_or(&sender["identity"]));
        let topic = shows_topic.then(|| format!(" [{}]", text(&message["topic"])));
        let (time, payload) = (text(&message["time"]), String::from_utf8_lossy(&line));
        line = output::printable(&format!(
            "{time}{} {name}: {payload}",
            topic.unwrap_or_default()
        ))
        .into();
    }
    line.push(b'\n');
    Ok(line)
}

fn parse_count(text: &str) -> anyhow::Result<Count<1, 100_000_000>> {
    Ok(text.parse::<usize>()?.try_into()?)
}

async fn ask<T: DeserializeOwned>(
    client: &mut Client,
    name: &str,
    arguments: Value,
) -> anyhow::Result<T> {
    client.require("a history")?;
    let subject = format!("$TIDINGS.history.{name}").parse()?;
    let request = Message::new(subject, arguments.to_string());
    client.ask(request, WAIT_MAX).await
}

/// A node that has just started may take this long to fetch the history.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// A node that is not ready lists no rules, which must not delay a publisher for long.
const HINT_WAIT_MAX: Duration = Duration::from_secs(1);
