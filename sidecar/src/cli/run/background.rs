//! The files of a node that runs in the background, through which other commands find it.
//!
//! The node holds a lock on its file `pid` from its first instant to its last, because it inherits
//! the locked file as its standard input. The other files count only while that lock is held.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// The directory of a node in the background.
#[derive(Debug, Clone)]
pub(crate) struct Background {
    dir: PathBuf,
}

/// The addresses at which a node listens, and the facts that a node with `handshake_first` tells
/// nobody without TLS.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Listeners {
    pub(crate) client: Option<SocketAddr>,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) version: String,
    /// Whether the node had no identities when it started.
    pub(crate) shared: bool,
}

/// A log file. Once it has [`LOG_BYTES_MAX`], its content replaces that of `log.old`.
#[derive(Debug)]
pub(crate) struct LogFile {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
}

impl Background {
    pub(crate) fn in_dir(dir: &Path) -> Self {
        Self { dir: dir.into() }
    }

    /// Takes the lock for a new node. Returns `None` if another process has it.
    pub(crate) fn lock(&self) -> anyhow::Result<Option<File>> {
        let path = self.dir.join(PID);
        let lock = open_to_append(&path)?;
        match lock.try_lock() {
            Ok(()) => self.clear(),
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
        Ok(Some(lock))
    }

    /// Whether a node is starting or running.
    pub(crate) fn is_locked(&self) -> bool {
        let is_locked =
            |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        File::open(self.dir.join(PID)).is_ok_and(is_locked)
    }

    /// Whether the last node has ended without clearing its files.
    pub(crate) fn has_crashed(&self) -> bool {
        !self.is_locked() && self.dir.join(LISTENERS).exists()
    }

    /// Returns the process id and the addresses of the node, if it runs and listens.
    pub(crate) fn running(&self) -> Option<(u32, Listeners)> {
        let listeners = self.is_locked().then(|| self.listeners())??;
        Some((self.pid()?, listeners))
    }

    /// Returns the process id of the node, if it is starting or running.
    pub(crate) fn pid(&self) -> Option<u32> {
        let pid = self
            .is_locked()
            .then(|| fs::read_to_string(self.dir.join(PID)))?;
        pid.ok()?.trim().parse().ok()
    }

    /// Returns the addresses of the node, also if it has crashed.
    pub(crate) fn listeners(&self) -> Option<Listeners> {
        serde_json::from_slice(&fs::read(self.dir.join(LISTENERS)).ok()?).ok()
    }

    /// Makes this process the node: it leaves its caller's terminal and process group.
    pub(super) fn detach(&self) -> anyhow::Result<()> {
        rustix::process::setsid().context("cannot leave the terminal")?;
        self.write(PID, &std::process::id().to_string())
    }

    /// Tells other commands that the node listens.
    pub(super) fn announce(&self, listeners: &Listeners) -> anyhow::Result<()> {
        self.write(LISTENERS, &serde_json::to_string(listeners)?)
    }

    /// Forgets the last node. The file `pid` stays, because others may be about to lock it.
    pub(super) fn clear(&self) {
        // Nothing believes these files without the lock, so a failure is harmless.
        let _ = fs::remove_file(self.dir.join(LISTENERS));
        let _ = fs::write(self.dir.join(PID), "");
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(crate) fn open_log(&self) -> anyhow::Result<LogFile> {
        let path = self.log_path();
        let file = open_to_append(&path)?;
        Ok(LogFile { file, path })
    }

    fn write(&self, name: &str, line: &str) -> anyhow::Result<()> {
        let path = self.dir.join(name);
        let written = fs::write(&path, format!("{line}\n"));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Listeners {
    /// Whether a client that connects to this address reaches the node.
    pub(crate) fn serve(&self, client: SocketAddr) -> bool {
        self.client
            .is_some_and(|listener| is_reached_at(listener, client))
    }
}

/// Whether a connection to `addr` reaches this listener.
pub(crate) fn is_reached_at(listener: SocketAddr, addr: SocketAddr) -> bool {
    let covers_host = listener.ip().is_unspecified() && addr.ip().is_loopback();
    listener == addr || (covers_host && listener.port() == addr.port())
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.file.metadata()?.len() >= LOG_BYTES_MAX {
            // The file is also the node's standard error, so it is copied and not renamed. On a full
            // disk the copy fails, and emptying the file matters more.
            let _ = fs::copy(&self.path, self.path.with_extension("old"));
            self.file.set_len(0)?;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn open_to_append(path: &Path) -> anyhow::Result<File> {
    let file = File::options().create(true).append(true).open(path);
    file.with_context(|| format!("cannot open {}", path.display()))
}

const PID: &str = "pid";
const LISTENERS: &str = "listeners.json";
const LOG_BYTES_MAX: u64 = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_keeps_its_newest_lines_in_two_files_of_bounded_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Background::in_dir(dir.path()).open_log().unwrap();
        for letter in b'a'..=b'i' {
            log.write_all(&vec![letter; 1 << 20]).unwrap();
        }
        let ends = |name| {
            let bytes = fs::read(dir.path().join(name)).unwrap();
            (bytes[0], bytes[bytes.len() - 1])
        };
        assert_eq!(ends("log.old"), (b'e', b'h'));
        assert_eq!(ends("log"), (b'i', b'i'));
    }
}
