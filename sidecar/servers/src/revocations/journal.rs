//! Keeps the revocations in the data directory, as one line of JSON each.
//!
//! New revocations are appended. Each line stands for itself, so a crash or a damaged line costs no other
//! revocation. The file is rewritten when more than half of its lines are obsolete.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings::gateway::replace_file;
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
    pub(super) fn load(&mut self, revocations: &Revocations, now: Duration) {
        let restore = |revocation| revocations.restore(revocation, now);
        let outcomes = [
            (LIST_OF_0_6, self.read_list(restore)),
            (FILE, self.read_lines(restore)),
        ];
        for (name, outcome) in outcomes {
            if let Err(error) = outcome {
                warn!("cannot read {name}, so only peers can restore its revocations: {error}");
            }
        }
    }

    fn read_list(&self, restore: impl Fn(Revocation)) -> io::Result<()> {
        let json = match fs::read(self.directory.join(LIST_OF_0_6)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            json => json?,
        };
        let list: Vec<Revocation> = serde_json::from_slice(&json)?;
        list.into_iter().for_each(restore);
        Ok(())
    }

    fn read_lines(&mut self, restore: impl Fn(Revocation)) -> io::Result<()> {
        let file = match File::open(self.directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.lines = Some(0);
                return Ok(());
            }
            file => file?,
        };
        let mut lines = 0;
        let mut damaged = 0;
        for line in BufReader::new(file).split(b'\n') {
            let line = line?;
            if line.is_empty() {
                continue;
            }
            lines += 1;
            match serde_json::from_slice(&line) {
                Ok(revocation) => restore(revocation),
                Err(_) => damaged += 1,
            }
        }
        if damaged > 0 {
            warn!(
                damaged,
                "{FILE} has damaged lines, so only peers can restore their revocations"
            );
        }
        self.lines = Some(lines);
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
        file.write_all(&encode(revocations))?;
        file.sync_all()?;
        // The file may be new. Some file systems cannot flush a directory.
        match File::open(&self.directory)?.sync_all() {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidInput | ErrorKind::Unsupported
                ) =>
            {
                Ok(())
            }
            flushed => flushed,
        }
    }
}

/// Each line begins with its line break, which ends whatever a failed write has left before it.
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
