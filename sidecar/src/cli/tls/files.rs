//! Shared by the commands on certificates: their files, and the flags for the validity period.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use tidings::{Authority, Net, RevocationList, SystemNet, Validity, ValidityError};

/// The mode of a file that everybody may read.
pub(crate) const PUBLIC: u32 = 0o644;
/// The mode of a file that only its owner may read.
pub(crate) const PRIVATE: u32 = 0o600;
/// The file name of the revocation list, in the directories of authorities and nodes.
pub(crate) const REVOKED: &str = "revoked.list";

/// Writes files into a directory, and creates the directory if necessary.
///
/// Without `force`, this fails and writes nothing if one of the files
/// exists, because an overwritten key is lost for good. Each file is written
/// under a temporary name and then renamed, so a partial file never appears.
pub(crate) fn write(
    directory: &Path,
    files: &[(&str, &[u8], u32)],
    force: bool,
) -> anyhow::Result<()> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create the directory {}", directory.display()))?;
    for (name, _, _) in files {
        let path = directory.join(name);
        if !force && fs::symlink_metadata(&path).is_ok() {
            bail!("{} already exists; --force overwrites it", path.display());
        }
    }
    for (name, bytes, mode) in files {
        let (path, aside) = (directory.join(name), directory.join(format!(".{name}.new")));
        let written = create(&aside, *mode)
            .and_then(|mut file| file.write_all(bytes))
            .and_then(|()| fs::rename(&aside, &path));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Creates a file with its final mode, so that nobody else can read a key at any time.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    remove(path)?;
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode).open(path)
}

/// Removes a file, if there is one.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads an authority, and the newest revocation list that it has signed, if any.
pub(crate) fn read_authority(
    directory: &Path,
) -> anyhow::Result<(Authority, Option<RevocationList>)> {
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
    let authority = Authority::from_pem(&read("ca.pem")?, &read("ca-key.pem")?)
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

/// The validity period of a certificate.
#[derive(Debug, Args)]
pub(crate) struct ValidityArgs {
    /// How many days the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    valid_days: u32,
    /// The same as a duration, such as `12h` or `90s`
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, conflicts_with = "valid_days")]
    valid_for: Option<Duration>,
}

impl ValidityArgs {
    /// Returns the period, which begins now by the system's clock.
    pub(crate) fn validity(&self) -> Result<Validity, ValidityError> {
        let days = Duration::from_secs(u64::from(self.valid_days) * 86_400);
        Validity::starting(SystemNet.unix_time(), self.valid_for.unwrap_or(days))
    }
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
