//! `tidings backup` and `tidings restore`.
//!
//! A running node writes its own [archive], because only it can read its store consistently. The command
//! compresses that archive, so that the node's processors stay free. Nothing here overwrites a node's files.

pub(crate) mod restore;

use std::fs::{self, File, Permissions};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use tidings::gateway::sync_directory;
use tidings_servers::tls::files::PRIVATE;

use crate::cli::archive::Extent;
use crate::cli::node_files::{INCARNATION, NodeFiles, known_peers};
use crate::cli::run::control_socket::Request;
use crate::cli::run::run_lock;
use crate::cli::setup::files_args::NodeFilesArgs;
use crate::cli::{archive, output};

/// Write the settings, certificates and data of the node on this machine into one file
///
/// The node may keep running. The backup has every job that was confirmed before the command began.
/// Run it as the node's user or as root. The file has private keys, so only you may read it.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file, such as n1.tar.zst, or `-` for standard output. An existing file is replaced once the
    /// backup is complete
    file: PathBuf,
    /// Add the jobs of all other nodes, so that the file can restore the cluster after the loss of all its machines.
    /// Run this on the first node, which has the authority's key
    #[arg(long)]
    cluster: bool,
    /// With --cluster: leave out the nodes that are down or cannot send their jobs, instead of failing
    #[arg(long, requires = "cluster")]
    allow_missing: bool,
    #[command(flatten)]
    node: NodeFilesArgs,
}

pub(crate) fn backup(args: &BackupArgs) -> anyhow::Result<()> {
    let files = args.node.find()?;
    let files = files.context("data_dir is `none`, so the node stores nothing")?;
    let contents = match args.file == Path::new("-") {
        true => write_to_stdout(args, &files),
        false => write_to_file(args, &files),
    };
    let contents = contents.context("there is no new backup")?;
    output::write_stderr(format_args!("The backup has the node's {contents}."));
    if !args.cluster && !known_peers(&files.data).is_empty() {
        output::write_stderr(
            "It lacks the jobs and schedules that only other nodes store. `tidings backup --cluster` includes them.",
        );
    }
    Ok(())
}

fn write_to_stdout(args: &BackupArgs, files: &NodeFiles) -> anyhow::Result<String> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    ensure!(
        !stdout.is_terminal(),
        "standard output is a terminal; redirect it, or name a file"
    );
    // A shell has created the file with the user's umask.
    if stdout.metadata()?.is_file() {
        stdout.set_permissions(Permissions::from_mode(PRIVATE))?;
    }
    write(args, files, &stdout)
}

fn write_to_file(args: &BackupArgs, files: &NodeFiles) -> anyhow::Result<String> {
    let path = &args.file;
    ensure!(
        !fs::symlink_metadata(path).is_ok_and(|existing| !existing.is_file()),
        "{} is not a regular file; name one, or `-` for standard output",
        path.display()
    );
    let problem = || format!("cannot write {}", path.display());
    let name = path.file_name().with_context(problem)?.to_string_lossy();
    let prefix = format!(".{name}.partial-");
    remove_abandoned(&path.with_file_name("."), &prefix);
    let draft = path.with_file_name(format!("{prefix}{:08x}", rand::random::<u32>()));
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(PRIVATE);
    let file = file.open(&draft).with_context(problem)?;
    // Ignore a failure: on a file system without locks, `remove_abandoned` cannot lock the draft
    // either, and leaves it alone.
    let _ = file.try_lock();
    let written = write(args, files, &file).and_then(|contents| {
        let placed = file.sync_all().and_then(|()| fs::rename(&draft, path));
        placed.with_context(problem)?;
        let _ = sync_directory(&path.with_file_name("."));
        Ok(contents)
    });
    written.inspect_err(|_| _ = fs::remove_file(&draft))
}

/// Removes the drafts of backups that were killed. A running backup has locked its draft.
fn remove_abandoned(dir: &Path, prefix: &str) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(prefix)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && File::open(entry.path()).is_ok_and(|draft| draft.try_lock().is_ok())
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Returns the list of the contents, for people.
fn write(args: &BackupArgs, files: &NodeFiles, to: &File) -> anyhow::Result<String> {
    let mut compressed = archive::compress(to)?;
    let contents = if let Some(node) = args.node.connect(&files.data)? {
        let request = match (args.cluster, args.allow_missing) {
            (false, _) => Request::Backup,
            (true, false) => Request::BackupOf(Extent::Cluster),
            (true, true) => Request::BackupOf(Extent::Reachable),
        };
        node.ask(&request, &mut compressed)?
    } else {
        let data = files.data.display();
        ensure!(
            files.data.join(INCARNATION).try_exists()?,
            "no node has run in {data}; name the node with --dir, --config or --data-dir"
        );
        ensure!(
            !args.cluster,
            "no node answers in {data}, and --cluster needs a running one"
        );
        let _lock = run_lock::hold(&files.data)?.with_context(|| {
            format!(
                "the node in {data} does not answer, because it is starting or stopping, or is older \
                 than this program; try again, or stop it"
            )
        })?;
        archive::write(files, None, Extent::Node, &mut compressed)?
    };
    compressed.finish()?;
    Ok(contents)
}
