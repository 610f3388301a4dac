//! Replaces files so that a crash leaves either the old content or the new one.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

/// How long to wait before a write that has failed is tried again.
pub(crate) const WRITE_AGAIN: Duration = Duration::from_secs(10);

/// Replaces or creates a file, and returns once the disk has it. After a crash or a loss of power
/// the file has either its old content or the new one.
///
/// On Unix the file has this `mode` from its first moment on. If others may read it, it gets the
/// owner of its directory, so that a service can read what root has written with any umask.
///
/// # Errors
/// When the file cannot be written. It has its old content then.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default();
    let aside = path.with_file_name(OsString::from_iter([".".as_ref(), name, ".new".as_ref()]));
    let replace = || {
        let mut file = create(&aside, mode)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&aside, path)
    };
    // A partial file would waste space on a disk that is already full.
    replace().inspect_err(|_| _ = fs::remove_file(&aside))?;
    // Flush the parent too, because the directory may be new. Some file systems cannot flush
    // directories, so errors are ignored.
    for directory in std::path::absolute(path)?.ancestors().skip(1).take(2) {
        let _ = File::open(directory).and_then(|directory| directory.sync_all());
    }
    Ok(())
}

/// Creates a file in place of one that a crash has left behind.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    let _ = fs::remove_file(path);
    let mut options = OpenOptions::new();
    open_with_mode(options.write(true).create_new(true), path, mode)
}

#[cfg(unix)]
fn open_with_mode(options: &mut OpenOptions, path: &Path, mode: u32) -> io::Result<File> {
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};

    let file = options.mode(mode).open(path)?;
    if mode & 0o004 != 0 {
        let owner = fs::metadata(path.with_file_name("."))?.uid();
        // Only root may change the owner, and only root needs to.
        let _ = fchown(&file, Some(owner), None);
    }
    Ok(file)
}

#[cfg(not(unix))]
fn open_with_mode(options: &mut OpenOptions, path: &Path, _: u32) -> io::Result<File> {
    options.open(path)
}
