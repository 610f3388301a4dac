//! Moves the files of a node. It goes file by file, because a directory may be a mount point or hold
//! the user's own files. After an interruption, each file is whole in at least one of the two places.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, lchown};
use std::path::Path;

use anyhow::Context;
use tidings::gateway::sync_directory;

use crate::cli::node_files::{INCARNATION, is_data};

/// Moves the files that a node keeps in its data directory, [`INCARNATION`] last.
pub(super) fn move_data(from: &Path, to: &Path) -> anyhow::Result<()> {
    move_selected(from, to, |name| is_data(name) && name != INCARNATION)?;
    move_selected(from, to, |name| name == INCARNATION)
}

/// Moves the selected entries of a directory, and removes the directory if it is empty then.
pub(crate) fn move_selected(
    from: &Path,
    to: &Path,
    is_selected: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let move_all = || {
        if !from.try_exists()? {
            return Ok(());
        }
        if !to.exists() {
            fs::create_dir(to)?;
            copy_access(from, to)?;
        }
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if is_selected(&name.to_string_lossy()) {
                move_file(&from.join(&name), &to.join(&name))?;
            }
        }
        let _ = fs::remove_dir(from);
        io::Result::Ok(())
    };
    move_all().with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

pub(crate) fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        // The socket of a crashed node cannot be copied, and is of no use.
        Err(_) if fs::symlink_metadata(from)?.file_type().is_socket() => fs::remove_file(from),
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            fs::copy(from, to)?;
            copy_access(from, to)?;
            File::open(to)?.sync_all()?;
            sync_directory(&to.with_file_name("."))?;
            fs::remove_file(from)
        }
        moved => moved,
    }
}

/// Gives a file the owner and the mode of another.
pub(super) fn copy_access(from: &Path, to: &Path) -> io::Result<()> {
    let original = fs::metadata(from)?;
    // Only root may change the owner, and only root needs to.
    let _ = lchown(to, Some(original.uid()), Some(original.gid()));
    fs::set_permissions(to, original.permissions())
}
