use std::collections::BTreeMap;

use clap::Args;
use tidings::NodeId;
use tidings_servers::api::{LinkAnswer, MissingLinkAnswer, NodeAnswer};

use crate::cli::client::http::HttpArgs;
use crate::cli::output::{or_dash, table};

/// List the nodes that a node knows
#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    /// Show also where their clients connect, and the links
    /// to them: round trip, waiting and lost messages, and path
    #[arg(long)]
    long: bool,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn nodes(args: &NodesArgs) -> anyhow::Result<()> {
    let nodes = args.http.list(&["v1", "nodes"], &[]).await?;
    nodes.print(|nodes| render(nodes, args.long))
}

fn render(nodes: &[NodeAnswer], long: bool) -> String {
    let alone = nodes.iter().filter_map(|node| {
        let reason = node.alone.as_ref()?;
        Some(format!("\n{} is alone: {reason}\n", node.node))
    });
    let unlinked = nodes.iter().filter_map(|node| {
        let MissingLinkAnswer { seconds, cause } = missing_link(node)?;
        Some(format!(
            "\nno link to {} for {seconds} s: {cause}\n",
            node.node
        ))
    });
    render_table(nodes, long) + &alone.chain(unlinked).collect::<String>()
}

fn missing_link(node: &NodeAnswer) -> Option<&MissingLinkAnswer> {
    node.link.as_ref()?.missing.as_ref()
}

fn render_table(nodes: &[NodeAnswer], long: bool) -> String {
    if !long {
        return table(&HEADINGS, nodes, cells);
    }
    let headings = [&HEADINGS[..], &["CLIENTS"], &LINK_HEADINGS].concat();
    let paths = render_paths(nodes.iter().map(|node| (&node.node, node.link.as_ref())));
    let rows = table(&headings, nodes, |node| {
        let clients: Vec<_> = node.clients.iter().map(ToString::to_string).collect();
        let clients = Some(clients.join(" ")).filter(|clients| !clients.is_empty());
        let link = link_cells(node.link.as_ref());
        [cells(node), vec![or_dash(clients)], link].concat()
    });
    rows + &paths
}

/// Returns a paragraph that groups the nodes by the path of their link, or nothing if no link is up.
pub(crate) fn render_paths<'a>(
    links: impl Iterator<Item = (&'a NodeId, Option<&'a LinkAnswer>)>,
) -> String {
    let mut by_path = BTreeMap::<_, Vec<_>>::new();
    for (node, link) in links {
        if let Some(path) = link.and_then(|link| link.path.as_ref()) {
            let nodes = by_path.entry(path.to_string()).or_default();
            nodes.push(node.as_str());
        }
    }
    let row = |(path, nodes): (String, Vec<_>)| vec![path, nodes.join(" ")];
    let rows: Vec<_> = by_path.into_iter().map(row).collect();
    match rows.is_empty() {
        true => String::new(),
        false => format!("\n{}", table(&["PATH", "NODES"], &rows, Vec::clone)),
    }
}

/// Returns the columns under [`HEADINGS`].
fn cells(node: &NodeAnswer) -> Vec<String> {
    let state = match (node.live, node.is_self) {
        (_, true) if node.revoked => "revoked, this node",
        (_, false) if node.revoked => "revoked",
        (_, true) if node.draining => "draining, this node",
        (_, true) if node.alone.is_some() => "alone, this node",
        (_, true) => "live, this node",
        (true, false) if missing_link(node).is_some() => "live, no link",
        (true, false) if node.draining => "draining",
        (true, false) => "live",
        (false, false) => "not live",
    };
    vec![
        node.node.to_string(),
        or_dash(node.addr),
        node.incarnation.to_string(),
        state.into(),
    ]
}

/// Returns the columns under [`LINK_HEADINGS`] for a link.
pub(crate) fn link_cells(link: Option<&LinkAnswer>) -> Vec<String> {
    let Some(link) = link else {
        return vec!["-".into(); LINK_HEADINGS.len()];
    };
    let state = match link.up {
        true => "up",
        false if link.held => "holding",
        false => "dialling",
    };
    vec![
        state.into(),
        or_dash(link.round_trip_us.map(format_round_trip)),
        format!("{} ({} B)", link.queued_frames, link.queued_bytes),
        link.dropped_frames.to_string(),
        link.lost_frames.to_string(),
        link.unknown_gaps.to_string(),
    ]
}

pub(crate) fn format_round_trip(us: u64) -> String {
    format!("{}.{:03} ms", us / 1000, us % 1000)
}

/// The headings of the columns that [`link_cells`] returns.
pub(crate) const LINK_HEADINGS: [&str; 6] =
    ["LINK", "ROUND TRIP", "WAITING", "DROPPED", "LOST", "GAPS"];
const HEADINGS: [&str; 4] = ["NODE", "ADDRESS", "INCARNATION", "STATE"];
