use clap::Args;
use tidings::{Member, Pattern, Scope};
use tidings_servers::api::ListedMember;

use crate::cli::client::http::HttpArgs;
use crate::cli::output::{self, or_dash, table};

/// List the members of a topic: the subscribers that receive its messages
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    /// The topic, or a pattern such as `kb.>` for the members of all topics that it matches
    topic: String,
    /// For a pattern, list only the subscribers to exactly that pattern
    #[arg(long)]
    exact: bool,
    /// The scope of the topic
    #[arg(long, value_name = "SCOPE", default_value_t)]
    scope: Scope,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn members(args: &MembersArgs) -> anyhow::Result<()> {
    let path = ["v1", "topics", &args.topic, "members"];
    let scope = ("scope", args.scope.as_str());
    let has_wildcard = Pattern::parse(&args.topic).is_ok_and(|pattern| !pattern.is_literal());
    if args.exact || !has_wildcard {
        let answer = args.http.list(&path, &[scope]).await?;
        return answer.print(|members| render(members));
    }
    let query = [scope, ("matching", "true"), ("limit", "10000")];
    let members: Vec<ListedMember> = args.http.list(&path, &query).await?.value;
    let heading = [&["TOPIC"][..], &HEADING].concat();
    output::write_stdout(match args.http.json {
        true => serde_json::to_string(&members)? + "\n",
        false => table(&heading, &members, |listed| {
            [vec![or_dash(listed.topic.as_ref())], cells(&listed.member)].concat()
        }),
    })
}

pub(crate) fn render(members: &[Member]) -> String {
    table(&HEADING, members, cells)
}

/// Returns the node, agent, id, queue group and metadata of a member.
pub(crate) fn cells(member: &Member) -> Vec<String> {
    vec![
        member.node.to_string(),
        or_dash(member.agent.as_ref()),
        member.member.to_string(),
        or_dash(member.queue.as_ref()),
        or_dash(Some(&member.metadata).filter(|metadata| !metadata.is_empty())),
    ]
}

const HEADING: [&str; 5] = ["NODE", "AGENT", "MEMBER", "QUEUE", "METADATA"];
