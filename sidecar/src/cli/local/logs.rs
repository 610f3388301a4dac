use std::fs::{self, File};
use std::io::{Read, Seek};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use tokio::time::sleep;

use super::node::LocalArgs;
use crate::cli::output;

/// Print the log of the node in the background, also after it has ended
#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    node: LocalArgs,
    /// Print only this many lines from the end [default: all]
    #[arg(long, short = 'n', value_name = "N")]
    lines: Option<usize>,
    /// Keep printing new lines
    #[arg(long, short)]
    follow: bool,
}

pub(crate) async fn logs(args: &LogsArgs) -> anyhow::Result<()> {
    let path = args.node.find()?.background.log_path();
    let problem = || {
        format!(
            "cannot read {}, which `tidings start` creates",
            path.display()
        )
    };
    let mut log = File::open(&path).with_context(problem)?;
    let older = || fs::read(path.with_extension("old")).unwrap_or_default();
    let mut bytes = older();
    let mut position = log.read_to_end(&mut bytes)?;
    let lines: Vec<_> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
    let first = args
        .lines
        .map_or(0, |count| lines.len().saturating_sub(count));
    output::write_stdout(lines[first..].concat())?;
    if !args.follow {
        return Ok(());
    }
    loop {
        sleep(FOLLOW_INTERVAL).await;
        bytes.clear();
        if log.metadata()?.len() < position as u64 {
            // The node has moved the content to the older file.
            bytes.extend(older().iter().skip(position));
            log.rewind()?;
            position = 0;
        }
        position += log.read_to_end(&mut bytes)?;
        output::write_stdout(&bytes)?;
    }
}

const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);
