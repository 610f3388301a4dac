//! Reads and writes the files in the directories of authorities and nodes.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use tidings::{Authority, RevocationList, replace_file};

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
        let written = replace_file(&directory.join(name), bytes, *mode);
        written.with_context(|| format!("cannot write {}", directory.join(name).display()))?;
    }
    Ok(())
}

/// Locks a directory against other commands and the running node, until the result is dropped.
///
/// # Errors
/// When the directory cannot be opened.
pub fn lock(directory: &Path) -> anyhow::Result<File> {
    let lock = File::open(directory).and_then(|file| file.lock().map(|()| file));
    lock.with_context(|| format!("cannot lock {}", directory.display()))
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
    let authority = read_keys(directory)?;
    let list = read_revoked(directory, &authority)?;
    Ok((authority, list))
}

/// Reads the certificate and the key of an authority.
///
/// # Errors
/// When a file is unreadable, or the files do not belong together.
pub fn read_keys(directory: &Path) -> anyhow::Result<Authority> {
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
    Authority::from_pem(&read(CA)?, &read(CA_KEY)?)
        .with_context(|| format!("the authority in {} is invalid", directory.display()))
}

/// Reads the revocation list beside an authority, if there is one.
pub(crate) fn read_revoked(
    directory: &Path,
    authority: &Authority,
) -> anyhow::Result<Option<RevocationList>> {
    let path = directory.join(REVOKED);
    let file = path.display();
    let list = match fs::read(&path) {
        Ok(bytes) => RevocationList::parse(&bytes)
            .with_context(|| format!("{file} is not a valid revocation list"))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {file}")),
    };
    ensure!(
        authority.public_key() == Some(*list.authority()) && authority.cluster() == list.cluster(),
        "{file} belongs to another authority; replace it with the newest list of this one, which any \
         of its nodes has in its data directory"
    );
    Ok(Some(list))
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
