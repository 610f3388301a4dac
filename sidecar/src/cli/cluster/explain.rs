use clap::Args;
use reqwest::Method;
use tidings::Scope;
use tidings::config::Time;
use tidings::view::{Difference, ObservedState};
use tidings_servers::api::{ExplainAnswer, NodeExplanation, PeerView, ViewComparison};

use crate::cli::client::http::HttpArgs;
use crate::cli::cluster::members;
use crate::cli::cluster::nodes::{self, LINK_HEADINGS};
use crate::cli::output::{counted, or_dash, table};

/// Explain a topic: its members, how the node knows
/// them, the links to them, and what other nodes see
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// The topic; for a pattern, only the subscribers to exactly that pattern count
    topic: String,
    /// The scope of the topic
    #[arg(long, value_name = "SCOPE", default_value_t)]
    scope: Scope,
    /// How long to wait for the other nodes
    #[arg(long, value_name = "TIME", default_value = "2s")]
    timeout: Time<1, 8_000>,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn explain(args: &ExplainArgs) -> anyhow::Result<()> {
    let path = ["v1", "topics", &args.topic, "explain"];
    let timeout = args.timeout.to_string();
    let query = [("scope", args.scope.as_str()), ("timeout", &timeout)];
    let answer = args.http.one(Method::GET, &path, &query, None).await?;
    answer.print(render)
}

fn render(explained: &ExplainAnswer) -> String {
    let ExplainAnswer {
        scope,
        topic,
        nodes,
        others,
    } = explained;
    let count: usize = nodes.iter().map(|node| node.members_count).sum();
    let named: Vec<_> = nodes.iter().flat_map(|node| node.members.clone()).collect();
    let members = counted(count, "member", "members");
    let mut text = format!("{topic} in the scope {scope} has {members}.\n");
    if count > 0 {
        text += &format!("\n{}", members::render(&named));
    }
    if count > named.len() {
        text += &format!("and {} more\n", count - named.len());
    }
    let headings = ["NODE", "STATE", "MEMBERS", "VERSION", "AGE", "HEARD"];
    let headings = [&headings[..], &LINK_HEADINGS].concat();
    text += &format!("\n{}", table(&headings, nodes, node_cells));
    text += &nodes::render_paths(nodes.iter().map(|node| (&node.node, node.link.as_ref())));
    if !others.is_empty() {
        let rows: Vec<_> = others.iter().flat_map(other_rows).collect();
        text += &format!("\n{}", table(&["ASKED", "SEES"], &rows, Vec::clone));
    }
    text
}

fn node_cells(node: &NodeExplanation) -> Vec<String> {
    let state = match (node.is_self, node.live, node.left) {
        (true, ..) => "this node",
        (_, true, _) => "live",
        (.., true) => "left",
        _ => "not live",
    };
    let cells = vec![
        node.node.to_string(),
        state.into(),
        node.members_count.to_string(),
        or_dash(node.version),
        or_dash(node.age_ms.map(format_seconds)),
        or_dash(node.heard_ms.map(format_seconds)),
    ];
    [cells, nodes::link_cells(node.link.as_ref())].concat()
}

/// Returns one row for another node's answer, or one for each node on which its view differs.
fn other_rows(other: &PeerView) -> Vec<Vec<String>> {
    let row = |says: String| vec![other.node.to_string(), says];
    match other.says {
        ViewComparison::Same => vec![row("the same".into())],
        ViewComparison::NoLink => vec![row("not asked: no link".into())],
        ViewComparison::NoAnswer => vec![row("no answer in time".into())],
        ViewComparison::Differs => other
            .differences
            .iter()
            .map(|d| row(format_difference(d)))
            .collect(),
    }
}

fn format_difference(difference: &Difference) -> String {
    let Difference {
        node, here, there, ..
    } = difference;
    let runs = here.as_ref().zip(there.as_ref());
    let is_other_run = runs.is_some_and(|(here, there)| here.incarnation != there.incarnation);
    let [here, there] = [here, there].map(|seen| format_observed(seen.as_ref(), is_other_run));
    format!("on {node} {there}; this node sees {here}")
}

fn format_observed(seen: Option<&ObservedState>, with_run: bool) -> String {
    let Some(seen) = seen else {
        return "nothing, and considers it gone".into();
    };
    let members = counted(seen.members, "member", "members");
    let run = match with_run {
        true => format!(" of the run {}", seen.incarnation),
        false => String::new(),
    };
    match seen.version {
        Some(version) => format!("{members}{run} at version {version}"),
        None => format!("{members}{run}"),
    }
}

fn format_seconds(ms: u64) -> String {
    format!("{}.{:03} s", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn difference_between_views_is_a_readable_sentence() {
        let seen = |incarnation: u64, version: Option<u64>, members: usize| {
            Some(json!({ "incarnation": incarnation, "version": version, "members": members }))
        };
        let told = |here: Option<Value>, there: Option<Value>| {
            let difference = json!({ "node": "n1", "here": here, "there": there });
            format_difference(&serde_json::from_value(difference).unwrap())
        };
        assert_eq!(
            told(seen(7, Some(5), 2), seen(7, None, 1)),
            "on n1 1 member; this node sees 2 members at version 5"
        );
        assert_eq!(
            told(None, seen(7, Some(3), 0)),
            "on n1 0 members at version 3; this node sees nothing, and considers it gone"
        );
        let told = told(seen(7, Some(5), 1), seen(8, Some(1), 1));
        assert!(told.contains("of the run 7") && told.contains("of the run 8"));
    }
}
