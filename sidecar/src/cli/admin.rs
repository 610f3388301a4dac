//! The commands that change a running node through the socket in its data directory: `tidings reload`,
//! `tidings policy install` and `tidings tls install`.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;

use crate::cli::output;
use crate::cli::run::control_socket::Request;
use crate::cli::setup::files_args::NodeFilesArgs;

/// Make the node on this machine read its certificates, identities, roles and rates again
///
/// The command names the changed settings that need a restart, and fails if a file is invalid. Run it as
/// the node's user or as root. A node without a data directory reloads only on SIGHUP.
#[derive(Debug, Args)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    node: NodeFilesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// The signed file, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    node: NodeFilesArgs,
}

pub(crate) fn reload(args: &ReloadArgs) -> anyhow::Result<()> {
    ask(&args.node, &Request::Reload, "send it SIGHUP")
}

pub(crate) fn install(args: &InstallArgs, request: fn(Vec<u8>) -> Request) -> anyhow::Result<()> {
    let mut bytes = Vec::new();
    let read = open_input(&args.file)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes);
    read.with_context(|| format!("cannot read {}", args.file.display()))?;
    ask(
        &args.node,
        &request(bytes),
        "copy the file into its tls_dir",
    )
}

/// Opens a file, or standard input for `-`.
pub(crate) fn open_input(path: &Path) -> anyhow::Result<Box<dyn Read>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    let file =
        std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(Box::new(file))
}

fn ask(node: &NodeFilesArgs, request: &Request, alternative: &str) -> anyhow::Result<()> {
    let data = node.find()?.map(|files| files.data);
    let connection = data
        .as_deref()
        .map(|data| node.connect(data))
        .transpose()?
        .flatten();
    let connection = connection.with_context(|| {
        let problem = match &data {
            Some(data) => format!(
                "no node answers in {}; name it with --dir, --config or --data-dir",
                data.display()
            ),
            None => "data_dir is `none`".to_owned(),
        };
        format!("{problem}. If the node has no data directory, {alternative} instead")
    })?;
    output::write_stdout(connection.ask(request, &mut io::sink())?)
}

/// Larger than any signed document, and small enough to fit into a request.
const FILE_BYTES_MAX: u64 = 200 << 10;
