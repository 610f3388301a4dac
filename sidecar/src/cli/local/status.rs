use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::node::LocalArgs;
use super::{private, whereabouts};
use crate::cli::client::default_node;
use crate::cli::output;

/// Show the state of the node in the background, and exit with 1 unless it is running
///
/// The command also says if the node is private, is not yours, or is older than this program.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    node: LocalArgs,
    /// Print the state as JSON, on one line
    #[arg(long)]
    json: bool,
}

pub(crate) async fn status(args: &StatusArgs) -> anyhow::Result<ExitCode> {
    let mut node = args.node.find()?;
    let last = node.background.listeners().and_then(|last| last.client);
    let last = last.filter(|last| default_node::stranger_at(*last).is_none());
    node.client = last.unwrap_or(node.client);
    let running = node.probe().await?;
    let (state, sentence) = match &running {
        Some(running) if running.pid.is_some() => ("running", "The node is running."),
        Some(_) => (
            "running",
            "A node is running, but it is not your node in the background.",
        ),
        None if node.background.is_locked() => ("changing", "The node is starting or stopping."),
        None if node.background.has_crashed() => (
            "crashed",
            "The node has crashed. `tidings logs` may say why, and `tidings start` starts it again.",
        ),
        None => ("stopped", "No node is running. `tidings start` starts one."),
    };
    let mut json = json!({ "client": node.client });
    let mut text = format!("{sentence}\n");
    if let Some(running) = &running {
        json = json!(running);
        json["outdated"] = running.is_outdated().into();
        text += &format!("{}Version:     {}\n", running.addresses(), running.version);
        let is_private = running.pid.is_some() && !running.shared && private::url(&node).is_ok();
        json["private"] = is_private.into();
        text.extend(is_private.then_some("Access:      private\n"));
        text.extend(running.pid.map(|pid| format!("Process:     {pid}\n")));
    }
    if running.as_ref().is_none_or(|running| running.pid.is_some()) {
        json["dir"] = node.place.dir.to_string_lossy().into();
        text += &format!("Directory:   {}\n", node.place.dir.display());
    }
    json["state"] = state.into();
    output::write_stdout(if args.json { format!("{json}\n") } else { text })?;
    whereabouts::print(&node, running.is_some());
    let Some(running) = running else {
        return Ok(ExitCode::FAILURE);
    };
    running.warn();
    Ok(ExitCode::SUCCESS)
}
