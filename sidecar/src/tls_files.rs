//! Reads and writes the files in the directories of authorities and nodes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use tidings::{Authority, RevocationList};

/// The mode of a file that everybody may read.
pub const PUBLIC: u32 = 0o644;
/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The file name of the authority's certificate.
pub const CA: &str = "ca.pem";
/// The file name of the authority's key.
pub const CA_KEY: &str = "ca-key.pem";
/// The file name of a node's certificate.
pub const NODE: &str = "node.pem";
/// The file name of a node's key.
pub const NODE_KEY: &str = "node-key.pem";
/// The file name of the revocation list.
pub const REVOKED: &str = RevocationList::FILE;

/// Writes files into a directory, and creates the directory if necessary.
///
/// Without `force`, this fails and writes nothing if one of the files
/// exists, because an overwritten key is lost for good. Each file is written
/// under a temporary name and then renamed, so a partial file never appears.
///
/// # Errors
/// When a file exists or cannot be written.
pub fn write(directory: &Path, files: &[(&str, &[u8], u32)], force: bool) -> anyhow::Result<()> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create the directory {}", directory.display()))?;
    for (name, _, _) in files {
        let path = directory.join(name);
        if !force && fs::symlink_metadata(&path).is_ok() {
            bail!("{} already exists; --force overwrites it", path.display());
        }
    }
    for (name, bytes, mode) in files {
        let written = replace(directory, name, bytes, *mode);
        written.with_context(|| format!("cannot write {}", directory.join(name).display()))?;
    }
    Ok(())
}

fn replace(directory: &Path, name: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
    let aside = directory.join(format!(".{name}.new"));
    let mut file = create(&aside, mode)?;
    if mode == PUBLIC {
        // A service must be able to read what root writes into its directory, whatever the umask.
        // Other users may not give files away, and need not.
        let _ = fchown(&file, Some(fs::metadata(directory)?.uid()), None);
    }
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&aside, directory.join(name))?;
    // Some file systems cannot flush a directory.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(())
}

/// Creates a file with its final mode, so that nobody else can read a key at any time.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    remove(path)?;
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode).open(path)
}

/// Removes a file, if there is one.
///
/// # Errors
/// When the file stays.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads an authority, and the newest revocation list that it has signed, if any.
///
/// # Errors
/// When a file is unreadable, or the files do not belong together.
pub fn read_authority(directory: &Path) -> anyhow::Result<(Authority, Option<RevocationList>)> {
    let read = |name: &str| {
        let path = directory.join(name);
        let bytes = fs::read(&path).with_context(|| {
            format!(
                "cannot read {}; `tidings tls ca create` creates an authority",
                path.display()
            )
        })?;
        // PEM may also be saved as UTF-16, which remains readable this way.
        anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let authority = Authority::from_pem(&read(CA)?, &read(CA_KEY)?)
        .with_context(|| format!("the authority in {} is invalid", directory.display()))?;
    let path = directory.join(REVOKED);
    let file = path.display();
    let list = match fs::read(&path) {
        Ok(bytes) => RevocationList::parse(&bytes)
            .with_context(|| format!("{file} is not a valid revocation list"))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok((authority, None)),
        Err(error) => return Err(error).with_context(|| format!("cannot read {file}")),
    };
    ensure!(
        authority.public_key() == Some(*list.authority()) && authority.cluster() == list.cluster(),
        "{file} belongs to another authority; replace it with the newest list of this one, which any \
         of its nodes has in its data directory"
    );
    Ok((authority, Some(list)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn nothing_is_overwritten_without_force() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let files = |key| [("a.pem", &b"public"[..], PUBLIC), ("key.pem", key, PRIVATE)];
        write(path, &files(b"one")[1..], false).unwrap();
        let error = write(path, &files(b"two"), false).unwrap_err().to_string();
        assert!(error.contains("key.pem already exists"), "{error}");
        assert!(!path.join("a.pem").exists(), "nothing is written then");
        write(path, &files(b"two"), true).unwrap();
        assert_eq!(fs::read_to_string(path.join("key.pem")).unwrap(), "two");
        let mode = |name| fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode("key.pem"), 0o600);
        assert_eq!(
            fs::read_dir(path).unwrap().count(),
            2,
            "nothing else is left"
        );
    }
}
