use clap::Args;
use tidings::Scope;
use tidings_servers::api::MemberAnswer;

use crate::cli::client::http::HttpArgs;
use crate::cli::output::{or_dash, table};

/// List the members of a topic: the subscribers that receive its messages
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// The topic; for a pattern, only the subscribers to exactly that pattern are listed
    topic: String,
    /// The scope of the topic
    #[arg(long, value_name = "SCOPE", default_value_t)]
    scope: Scope,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn members(args: &MembersArgs) -> anyhow::Result<()> {
    let path = ["v1", "topics", &args.topic, "members"];
    let query = [("scope", args.scope.as_str())];
    let answer = args.http.list(&path, &query).await?;
    answer.print(|members| render(members))
}

pub(crate) fn render(members: &[MemberAnswer]) -> String {
    let heading = ["NODE", "AGENT", "MEMBER", "QUEUE", "METADATA"];
    table(&heading, members, cells)
}

/// Returns the node, agent, id, queue group and metadata of a member.
pub(crate) fn cells(member: &MemberAnswer) -> Vec<String> {
    vec![
        member.node.to_string(),
        or_dash(member.agent.as_ref()),
        member.member.to_string(),
        or_dash(member.queue.as_ref()),
        or_dash(Some(&member.metadata).filter(|metadata| !metadata.is_empty())),
    ]
}
