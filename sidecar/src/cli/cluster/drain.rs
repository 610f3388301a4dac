use std::time::Duration;

use anyhow::bail;
use clap::Args;
use reqwest::Method;
use tidings_servers::api::DrainAnswer;
use tokio::time::{sleep, timeout};

use crate::cli::client::http::HttpArgs;

/// Send the clients of the node on this machine to other nodes, then end the node
///
/// The node tells its clients where else they can connect. They have
/// `gateway.lame_duck_grace` to move by themselves. The node then closes the
/// remaining clients over `gateway.lame_duck_duration`, each after it has
/// received its pending messages. Then the node leaves. SIGUSR2 does the same.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Return only when the node has ended and no longer answers
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    http: HttpArgs,
}

/// Asks the node to drain, and waits for its end if the user wants that.
pub(crate) async fn drain(args: &DrainArgs) -> anyhow::Result<()> {
    args.http.require_one_node()?;
    let path = ["v1", "drain"];
    let answer = args.http.one(Method::POST, &path, &[], None).await?;
    answer.print(|DrainAnswer { node, clients, .. }| {
        format!("{node} is draining; clients: {clients}\n")
    })?;
    if !args.wait {
        return Ok(());
    }
    let end = async {
        while args.http.is_there(&answer.node).await? {
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    };
    let Ok(ended) = timeout(args.timeout, end).await else {
        let wait = humantime::format_duration(args.timeout);
        bail!("the node still answers after {wait}");
    };
    ended
}

/// The interval between checks whether the node has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
