use clap::Args;
use reqwest::Method;
use tidings_servers::api::ReadyAnswer;

use crate::cli::client::http::HttpArgs;

/// Exit with 0 if the node on this machine is ready, and otherwise with 1 and the reason
///
/// A node is ready when it serves clients and has found its cluster, or has looked
/// for it for 8 s. For probes and scripts.
#[derive(Debug, Args)]
pub(crate) struct ReadyArgs {
    #[command(flatten)]
    http: HttpArgs,
}

/// Asks the node whether it is ready. An error means that it is not.
pub(crate) async fn ready(args: &ReadyArgs) -> anyhow::Result<()> {
    let http = args.http.one_node().await?;
    let answer = http.one(Method::GET, &["readyz"], &[], None).await?;
    answer.print(|ReadyAnswer { status, alone }| match alone {
        true => format!("{status}, alone\n"),
        false => format!("{status}\n"),
    })
}
