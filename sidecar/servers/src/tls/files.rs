//! Reads and writes the files in the directories of authorities and nodes.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidings::gateway::replace_file;
use tidings::identity::{Authority, AuthorityError, RevocationList, RevocationListError, read_pem};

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
/// The name of a file that exists while the issuer writes the files of a new authority.
pub(crate) const JOURNAL: &str = "rotation.journal";

/// Why a file of an authority or a node cannot be used. Each variant names the file or directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The directory cannot be created.
    #[error("cannot create the directory {0}")]
    CreateDirectory(PathBuf, #[source] io::Error),
    /// The directory cannot be locked.
    #[error("cannot lock {0}")]
    Lock(PathBuf, #[source] io::Error),
    /// The file exists and must not be overwritten.
    #[error("{0} already exists; --force overwrites it")]
    Exists(PathBuf),
    /// The file cannot be written.
    #[error("cannot write {0}")]
    Write(PathBuf, #[source] io::Error),
    /// The file cannot be read.
    #[error("cannot read {0}")]
    Read(PathBuf, #[source] io::Error),
    /// The authority's certificate or key cannot be read.
    #[error("cannot read {0}; `tidings tls ca create` creates an authority")]
    ReadAuthority(PathBuf, #[source] io::Error),
    /// The authority's certificate or key is invalid.
    #[error("the authority in {0} is invalid")]
    InvalidAuthority(PathBuf, #[source] AuthorityError),
    /// The revocation list is invalid.
    #[error("{0} is not a valid revocation list")]
    InvalidList(PathBuf, #[source] RevocationListError),
    /// Another authority has signed the revocation list.
    #[error(
        "{0} belongs to another authority; replace it with the newest list of this one, which any \
         of its nodes has in its data directory"
    )]
    ForeignList(PathBuf),
    /// The files of a new authority are not all written.
    #[error(
        "the authority in {0} is half replaced; its node completes that when it runs and can write there"
    )]
    HalfReplaced(PathBuf),
}

/// Writes files into a directory, and creates the directory if necessary.
///
/// Without `force`, this fails and writes nothing if one of the files
/// exists, because an overwritten key is lost for good. Each file is written
/// under a temporary name and then renamed, so a partial file never appears.
///
/// # Errors
/// When a file exists or cannot be written.
pub fn write(directory: &Path, files: &[(&str, &[u8], u32)], force: bool) -> Result<(), FileError> {
    fs::create_dir_all(directory)
        .map_err(|error| FileError::CreateDirectory(directory.into(), error))?;
    for (name, _, _) in files {
        let path = directory.join(name);
        if !force && fs::symlink_metadata(&path).is_ok() {
            return Err(FileError::Exists(path));
        }
    }
    for (name, bytes, mode) in files {
        let path = directory.join(name);
        replace_file(&path, bytes, *mode).map_err(|error| FileError::Write(path, error))?;
    }
    Ok(())
}

/// Locks a directory against other commands and the running node, until the result is dropped.
///
/// # Errors
/// When the directory cannot be opened.
pub fn lock(directory: &Path) -> Result<File, FileError> {
    let lock = File::open(directory).and_then(|file| file.lock().map(|()| file));
    lock.map_err(|error| FileError::Lock(directory.into(), error))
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
pub fn read_authority(directory: &Path) -> Result<(Authority, Option<RevocationList>), FileError> {
    let authority = read_keys(directory)?;
    let list = read_revoked(directory, &authority)?;
    Ok((authority, list))
}

/// Reads the certificate and the key of an authority.
///
/// # Errors
/// When a file is unreadable, or the files do not belong together.
pub fn read_keys(directory: &Path) -> Result<Authority, FileError> {
    if directory.join(JOURNAL).exists() {
        return Err(FileError::HalfReplaced(directory.into()));
    }
    let read = |name: &str| -> Result<String, FileError> {
        let path = directory.join(name);
        read_pem(&path).map_err(|error| FileError::ReadAuthority(path, error))
    };
    Authority::from_pem(&read(CA)?, &read(CA_KEY)?)
        .map_err(|error| FileError::InvalidAuthority(directory.into(), error))
}

/// Reads the revocation list beside an authority, if there is one.
pub(crate) fn read_revoked(
    directory: &Path,
    authority: &Authority,
) -> Result<Option<RevocationList>, FileError> {
    let path = directory.join(REVOKED);
    let list = match fs::read(&path) {
        Ok(bytes) => RevocationList::parse(&bytes)
            .map_err(|error| FileError::InvalidList(path.clone(), error))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(FileError::Read(path, error)),
    };
    if authority.public_key() != Some(*list.authority()) || authority.cluster() != list.cluster() {
        return Err(FileError::ForeignList(path));
    }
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
