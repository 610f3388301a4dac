use std::path::PathBuf;

use clap::Args;
use tidings::jobs::{StoreRepair, repair_store};

use crate::cli::output;

/// Save the jobs that can still be read from a damaged store
///
/// Run it on the node's machine. It writes a new store, and keeps the damaged file beside it. A node
/// that has reported the damage may keep running, and opens the new store by itself.
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// The data directory of the node
    #[arg(long, value_name = "DIR", env = "TIDINGS_DATA_DIR")]
    data_dir: PathBuf,
}

pub(super) fn repair(args: &RepairArgs) -> anyhow::Result<()> {
    output::write_stdout(describe(&repair_store(&args.data_dir)?))
}

fn describe(repair: &StoreRepair) -> String {
    let mut text: String = repair
        .lost
        .iter()
        .map(|id| format!("lost job {id}\n"))
        .collect();
    text += &format!("jobs saved: {}\n", repair.saved);
    text += &format!("jobs known to be lost: {}\n", repair.lost.len());
    if repair.outdated > 0 {
        text += &format!(
            "jobs that may be outdated, and so may run again: {}\n",
            repair.outdated
        );
    }
    if repair.has_gaps {
        text += "The damage may hide further jobs, or the latest changes of saved ones.\n";
    }
    text + &format!("The original is now {}\n", repair.original.display())
}
