//! `tidings mcp list`.

use clap::Args;
use serde::Serialize;
use tidings::{NodeId, Scope};
use tidings_servers::api::AgentAnswer;

use super::roster::{Load, SHARER, parse_topic};
use crate::cli::cluster::agents::{self, AgentsArgs};
use crate::cli::output::{self, or_dash, table};

/// List the shared MCP servers, with the node, identity and sessions of each sharer
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    agents: AgentsArgs,
}

#[derive(Serialize)]
struct Sharer<'a> {
    name: &'a str,
    node: &'a NodeId,
    identity: Option<&'a str>,
    scope: &'a Scope,
    #[serde(flatten)]
    load: Load,
}

pub(crate) async fn list(args: &ListArgs) -> anyhow::Result<()> {
    let all = agents::all(&args.agents).await?;
    let mut sharers: Vec<_> = all.agents.iter().flat_map(sharers_of).collect();
    sharers.sort_by_key(|sharer| (sharer.name, sharer.node));
    output::write_stdout(match args.agents.http.json {
        true => serde_json::to_string(&sharers)? + "\n",
        false => table(&HEADING, &sharers, cells),
    })
}

fn sharers_of(agent: &AgentAnswer) -> impl Iterator<Item = Sharer<'_>> {
    agent.topics.iter().filter_map(|subscription| {
        let (name, SHARER, _) = parse_topic(subscription.topic.as_str())? else {
            return None;
        };
        let mut load: Load = serde_json::from_str(subscription.metadata.as_json()).ok()?;
        load.sessions_max = load.limit.take().unwrap_or(load.sessions_max);
        Some(Sharer {
            name,
            node: &agent.node,
            identity: agent.identity.as_deref(),
            scope: &agent.scope,
            load,
        })
    })
}

fn cells(sharer: &Sharer<'_>) -> Vec<String> {
    let Load {
        sessions,
        sessions_max,
        shared,
        failing,
        stopping,
        ..
    } = sharer.load;
    let process = if shared { "shared" } else { "per session" };
    let failing = if failing { ", failing" } else { "" };
    let stopping = if stopping { ", stopping" } else { "" };
    vec![
        sharer.name.to_owned(),
        sharer.node.to_string(),
        or_dash(sharer.identity),
        sharer.scope.to_string(),
        format!("{sessions}/{sessions_max}"),
        format!("{process}{failing}{stopping}"),
    ]
}

const HEADING: [&str; 6] = ["NAME", "NODE", "IDENTITY", "SCOPE", "SESSIONS", "PROCESS"];
