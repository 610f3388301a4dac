//! `tidings topics`: lists the topics of a cluster and describes them.

mod describe;

use clap::{Args, Subcommand};
use tidings::Scope;
use tidings_servers::api::TopicAnswer;

use crate::cli::client::http::HttpArgs;
use crate::cli::output::{or_dash, table};
use describe::DescribeArgs;

/// List the topics that have members, and how many
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct TopicsArgs {
    #[command(subcommand)]
    command: Option<TopicsCommand>,
    /// List only the topics in this scope
    #[arg(long, value_name = "SCOPE")]
    scope: Option<Scope>,
    /// Show also the description of each topic
    #[arg(long)]
    long: bool,
    /// List the topics that have a description, with or without members
    #[arg(long)]
    described: bool,
    #[command(flatten)]
    http: HttpArgs,
}

/// A command on one topic.
#[derive(Debug, Subcommand)]
enum TopicsCommand {
    Describe(DescribeArgs),
}

pub(crate) async fn topics(args: &TopicsArgs) -> anyhow::Result<()> {
    if let Some(TopicsCommand::Describe(args)) = &args.command {
        return describe::describe(args).await;
    }
    let scope = args.scope.as_ref().map(|scope| ("scope", scope.as_str()));
    let described = args.described.then_some(("described", "true"));
    let query: Vec<_> = scope.into_iter().chain(described).collect();
    let topics = args.http.list(&["v1", "topics"], &query).await?;
    topics.print(|topics| render(topics, args.long || args.described))
}

fn render(topics: &[TopicAnswer], long: bool) -> String {
    let cells = |topic: &TopicAnswer| {
        vec![
            topic.topic.to_string(),
            topic.scope.to_string(),
            topic.members.to_string(),
            topic.local.to_string(),
        ]
    };
    let headings = ["TOPIC", "SCOPE", "MEMBERS", "ON THIS NODE"];
    if !long {
        return table(&headings, topics, cells);
    }
    let of_info = ["OWNER", "CONTENT TYPE", "SCHEMA", "DESCRIPTION"];
    table(&[headings, of_info].concat(), topics, |topic| {
        let info = topic.info.clone().map(|described| described.info);
        let info = info.unwrap_or_default();
        let parts = [info.owner, info.content_type, info.schema, info.description];
        [cells(topic), parts.map(or_dash).to_vec()].concat()
    })
}
