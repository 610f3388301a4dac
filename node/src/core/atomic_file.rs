//! Replaces files so that a crash leaves either the old content or the new one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::ErrorKind::{InvalidInput, Unsupported};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use super::file_owner::{copy_owner, options};

/// How long to wait before a write that has failed is tried again.
pub(crate) const WRITE_AGAIN: Duration = Duration::from_secs(10);

/// Replaces or creates a file, and returns once the disk has it. After a crash or a loss of power
/// the file has either its old content or the new one.
///
/// On Unix the file has this `mode` from its first moment on. If others may read it, it gets the
/// owner of its directory, so that a service can read what root has written with any umask. A private
/// file keeps the owner of the file that it replaces.
///
/// # Errors
/// When the file cannot be written. It has its old content then.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    match mode & 0o004 {
        0 => replace_with_owner_of(path, path, bytes, mode),
        _ => replace_data_file(path, bytes, mode),
    }
}

/// Like [`replace_file`], but a private file also gets the owner of its directory.
pub(crate) fn replace_data_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    replace_with_owner_of(&path.with_file_name("."), path, bytes, mode)
}

fn replace_with_owner_of(model: &Path, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default();
    let aside = path.with_file_name(OsString::from_iter([".".as_ref(), name, ".new".as_ref()]));
    let replace = || {
        // A crash may have left the file behind.
        let _ = fs::remove_file(&aside);
        let mut file = options(mode).create_new(true).open(&aside)?;
        copy_owner(model, &file);
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&aside, path)
    };
    // A partial file would waste space on a disk that is already full.
    replace().inspect_err(|_| _ = fs::remove_file(&aside))?;
    // Sync the parent too, because the directory may be new. An error is ignored, because the
    // file has its new content by now.
    for directory in std::path::absolute(path)?.ancestors().skip(1).take(2) {
        let _ = sync_directory(directory);
    }
    Ok(())
}

/// Returns once the disk has the names in a directory, so that a new or renamed file survives a
/// loss of power. Does nothing on a file system that cannot sync directories.
///
/// # Errors
/// When the directory cannot be opened, or the disk fails.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    match File::open(path)?.sync_all() {
        Err(error) if [InvalidInput, Unsupported].contains(&error.kind()) => Ok(()),
        synced => synced,
    }
}
