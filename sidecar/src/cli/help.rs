//! `tidings completions` and `tidings man`, which derive their output from the command line.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;

use crate::cli::output;

/// Print a script with which a shell completes this program's commands and flags
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

pub(crate) fn completions(args: &CompletionsArgs, mut command_line: Command) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command_line, "tidings", &mut script);
    output::write_stdout(&script)
}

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
