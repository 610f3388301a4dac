use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Command};

/// Write a manual page for this program and for each of its commands
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The directory for the pages, such as /usr/local/share/man/man1
    dir: PathBuf,
}

pub(crate) fn man(ManArgs { dir }: &ManArgs, command_line: Command) -> anyhow::Result<()> {
    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command_line, dir))
        .with_context(|| format!("cannot write manual pages to {}", dir.display()))
}
