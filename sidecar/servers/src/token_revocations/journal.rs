//! Keeps the revocations in the data directory, as one line of JSON each.
//!
//! New revocations are appended. A crash can cut off the last line, whose revocation was never confirmed. Any other
//! line that cannot be read is damage, and the node must not admit users without it. The file is rewritten when more
//! than half of its lines are obsolete.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidings::gateway::{replace_file, sync_directory};
use tokio::task::JoinError;
use tracing::warn;

use crate::auth::{Revocation, Revocations};
use crate::tls::files::PRIVATE;

/// The stored revocations of a node. All its methods block.
#[derive(Debug)]
pub(super) struct Journal {
    directory: PathBuf,
    /// The serial number of the first revocation that is not stored yet.
    unstored: u64,
    /// None unless the file has been read, because a rewrite would lose the lines that this node has not seen.
    lines: Option<usize>,
}

/// The stored revocations of users' tokens cannot be read. The node does not start then, because it would admit
/// revoked tokens.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot read the revocations of users' tokens in {path}; repair the file or copy it from another node, or \
     remove it and revoke the tokens again"
)]
pub struct StoredRevocationsError {
    path: PathBuf,
    source: io::Error,
}

impl From<JoinError> for StoredRevocationsError {
    fn from(error: JoinError) -> Self {
        Self {
            path: FILE.into(),
            source: error.into(),
        }
    }
}

impl Journal {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            unstored: 1,
            lines: None,
        }
    }

    /// Loads the stored revocations without verifying them again, because the keys that signed them
    /// may not be known yet.
    pub(super) fn load(
        &mut self,
        revocations: &Revocations,
        now: Duration,
    ) -> Result<(), StoredRevocationsError> {
        let read = |name, parse: fn(&Path, &[u8]) -> io::Result<Vec<Revocation>>| {
            let path = self.directory.join(name);
            let stored = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
                bytes => bytes.and_then(|bytes| parse(&path, &bytes)),
            };
            stored.map_err(|source| StoredRevocationsError { path, source })
        };
        let list = read(LIST_OF_0_6, |_, json| Ok(serde_json::from_slice(json)?))?;
        let lines = read(FILE, read_lines)?;
        self.lines = Some(lines.len());
        for revocation in list.into_iter().chain(lines) {
            revocations.restore(revocation, now);
        }
        Ok(())
    }

    /// Returns once all revocations are on the disk. After an error, the next call writes them again.
    pub(super) fn store(&mut self, revocations: &Revocations) -> io::Result<()> {
        let (new, next) = revocations.since(self.unstored);
        if !new.is_empty() {
            self.append(&new)?;
        }
        self.unstored = next;
        let Some(lines) = &mut self.lines else {
            return Ok(());
        };
        *lines += new.len();
        if *lines > 2 * revocations.count() + OBSOLETE_LINES_MIN {
            let (all, _) = revocations.since(0);
            // Also after a failure, so that not every revocation causes another attempt.
            *lines = all.len();
            if let Err(error) = replace_file(&self.directory.join(FILE), &encode(&all), PRIVATE) {
                warn!("cannot remove the obsolete lines of {FILE}: {error}");
            }
        }
        Ok(())
    }

    fn append(&self, revocations: &[Arc<Revocation>]) -> io::Result<()> {
        let mut options = File::options();
        options.append(true).create(true).mode(PRIVATE);
        let mut file = options.open(self.directory.join(FILE))?;
        let length = file.metadata()?.len();
        let written = file
            .write_all(&encode(revocations))
            .and_then(|()| file.sync_all());
        // A part of a line would count as damage once another line follows it.
        written.inspect_err(|_| _ = file.set_len(length))?;
        // The file may be new.
        sync_directory(&self.directory)
    }
}

/// Parses the content of the journal, and removes from the file what a crash has left of a write.
fn read_lines(path: &Path, bytes: &[u8]) -> io::Result<Vec<Revocation>> {
    // After a loss of power, a file can end in zeros.
    let mut length = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    let mut lines = bytes[..length]
        .split(|byte| *byte == b'\n')
        .zip(1..)
        .peekable();
    let mut revocations = Vec::new();
    while let Some((line, number)) = lines.next() {
        match serde_json::from_slice(line) {
            Ok(revocation) => revocations.push(revocation),
            Err(_) if line.is_empty() => {}
            Err(error) if error.is_eof() && lines.peek().is_none() => length -= line.len(),
            Err(_) => return Err(io::Error::other(format!("line {number} is damaged"))),
        }
    }
    if length == 0 && !bytes.is_empty() {
        return Err(io::Error::other("the file has no intact line"));
    }
    if length < bytes.len() {
        File::options()
            .write(true)
            .open(path)?
            .set_len(length as u64)?;
    }
    Ok(revocations)
}

/// Each line begins with its line break, so that a write changes no earlier line.
fn encode(revocations: &[Arc<Revocation>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for revocation in revocations {
        bytes.push(b'\n');
        serde_json::to_writer(&mut bytes, &**revocation).expect("it has only texts and numbers");
    }
    bytes
}

const FILE: &str = "revocations.jsonl";
/// The revocations that release 0.6 has stored. The file is read at each start, and never changed.
const LIST_OF_0_6: &str = "revoked-users.json";
/// A short file is not worth a rewrite.
const OBSOLETE_LINES_MIN: usize = 100;
