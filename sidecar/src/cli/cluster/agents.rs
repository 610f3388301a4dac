use clap::Args;
use reqwest::Method;
use tidings::Scope;
use tidings_servers::api::{AgentAnswer, AgentPageAnswer};

use crate::cli::client::http::HttpArgs;
use crate::cli::output::{self, first_of, or_dash, table};

/// List the agents of the cluster, with their identities, topics and metadata
///
/// Every connection or inbox is one agent, whether or not it has subscribed. The column JOBS has the
/// patterns of the jobs that it works on. The table names the first eight topics of an agent, and
/// --json about 200. `tidings members '>'` lists all subscriptions.
#[derive(Debug, Args)]
pub(crate) struct AgentsArgs {
    /// List only the agents in this scope
    #[arg(long, value_name = "SCOPE")]
    scope: Option<Scope>,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
}

pub(crate) async fn agents(args: &AgentsArgs) -> anyhow::Result<()> {
    let list = all(args).await?;
    output::write_stdout(match args.http.json {
        true => serde_json::to_string(&list)? + "\n",
        false => table(&HEADING, &list.agents, cells),
    })
}

/// Loads all pages, and warns of nodes that have not answered.
pub(crate) async fn all(args: &AgentsArgs) -> anyhow::Result<AgentPageAnswer> {
    let mut list = AgentPageAnswer::default();
    loop {
        let page = next_page(args, &list).await?;
        list.agents.extend(page.agents);
        list.unanswered.extend(page.unanswered);
        list.next = page.next;
        if list.next.is_none() {
            break;
        }
    }
    list.unanswered.sort();
    list.unanswered.dedup();
    for node in &list.unanswered {
        output::write_stderr(format_args!(
            "warning: {node} has not answered, \
             so only its subscribers are listed, without identities"
        ));
    }
    Ok(list)
}

async fn next_page(args: &AgentsArgs, list: &AgentPageAnswer) -> anyhow::Result<AgentPageAnswer> {
    let after = list.next.as_ref().map(ToString::to_string);
    let after = after.as_deref().map(|after| ("after", after));
    let scope = args.scope.as_ref().map(|scope| ("scope", scope.as_str()));
    let query: Vec<_> = scope.into_iter().chain(after).collect();
    let asked = args.http.one(Method::GET, &["v1", "agents"], &query, None);
    Ok(asked.await?.value)
}

fn cells(agent: &AgentAnswer) -> Vec<String> {
    let topics = agent.topics.iter().map(|shown| shown.topic.to_string());
    let patterns = agent.workers.iter().map(|shown| shown.pattern.to_string());
    let described = agent.topics.iter().filter(|one| !one.metadata.is_empty());
    let metadata = described.map(|one| format!("{}={}", one.topic, one.metadata));
    let metadata: Vec<_> = metadata.collect();
    vec![
        agent.node.to_string(),
        or_dash(agent.agent.as_ref()),
        or_dash(agent.identity.as_ref()),
        agent.scope.to_string(),
        first_of(agent.topics_total, topics),
        first_of(agent.workers_total, patterns),
        first_of(metadata.len(), metadata),
    ]
}

const HEADING: [&str; 7] = [
    "NODE", "AGENT", "IDENTITY", "SCOPE", "TOPICS", "JOBS", "METADATA",
];
