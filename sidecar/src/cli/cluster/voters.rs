use anyhow::ensure;
use clap::Args;
use reqwest::Method;
use tidings::claims::{VoterInfo, Voters};

use crate::cli::client::http::HttpArgs;
use crate::cli::output::table;

/// List the nodes whose majority claims and serial jobs need
///
/// The oldest voter comes first, and decides a tie. The voters follow the nodes that come and go by themselves, as
/// long as a majority of them is there.
#[derive(Debug, Args)]
pub(crate) struct VotersArgs {
    /// Make the nodes that this node reaches the only voters, if they have no majority. Use it only if the missing
    /// nodes have stopped for good. If they are still running, a claim may have a holder on each side
    #[arg(long)]
    give_up_missing: bool,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn voters(args: &VotersArgs) -> anyhow::Result<()> {
    let (method, path): (_, &[_]) = match args.give_up_missing {
        true => (Method::POST, &["v1", "voters", "give-up-missing"]),
        false => (Method::GET, &["v1", "voters"]),
    };
    let answer = args.http.one::<Voters>(method, path, &[], None).await?;
    answer.print(|list| {
        let verdict = list.problem().unwrap_or("this node has a majority".into());
        table(&["VOTER", "STATE"], &list.voters, cells) + &verdict + "\n"
    })?;
    ensure!(
        answer.value.has_majority || !args.give_up_missing,
        "none of the nodes that this one reaches may vote, because they are ephemeral or are leaving"
    );
    Ok(())
}

fn cells(voter: &VoterInfo) -> Vec<String> {
    let state = if voter.is_missing {
        "missing"
    } else {
        "present"
    };
    vec![voter.node.to_string(), state.into()]
}
