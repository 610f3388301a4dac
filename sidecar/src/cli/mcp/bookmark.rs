//! The file from which the next `tidings mcp serve` with the same name continues in the history.
//!
//! Every process reads the file of its name, but only the one that holds the lock writes it. A further process therefore
//! begins at the same places, and takes the file over once the first has ended.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tidings::ResumeKey;
use tidings::gateway::replace_file;
use tidings_servers::api::McpAgentName;

use super::subscriptions::Subscriptions;
use crate::cli::client::failover::new_resume_key;
use crate::cli::output;
use crate::cli::setup::place::Place;
use crate::cli::state_dir::StateDir;

/// An agent that has never had a subscription or a cursor leaves no files.
#[derive(Debug)]
pub(super) struct Bookmark {
    name: McpAgentName,
    lock: Option<File>,
    /// What this process has last read or written.
    pub(super) content: Content,
    has_failed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Content {
    /// The resume key, by which the history knows the agent's own messages.
    pub(super) key: String,
    #[serde(flatten)]
    pub(super) subscriptions: Subscriptions,
}

impl Bookmark {
    /// Reads the file of this name. An agent whose file cannot be read begins anew, and the result says why.
    pub(super) fn open(name: &McpAgentName) -> (Self, anyhow::Result<()>) {
        let mut bookmark = Self {
            name: name.clone(),
            lock: None,
            content: Content {
                key: new_resume_key(),
                subscriptions: Subscriptions::default(),
            },
            has_failed: false,
        };
        let read = bookmark.path().map_or(Ok(()), |path| {
            let read = bookmark.read(&path);
            read.with_context(|| format!("cannot read {}", path.display()))
        });
        (bookmark, read)
    }

    /// Writes the file if these subscriptions differ from the last ones. It reports only its first failure.
    pub(super) fn save(&mut self, subscriptions: Subscriptions) {
        if subscriptions != self.content.subscriptions
            && let Err(error) = self.write(subscriptions)
            && !std::mem::replace(&mut self.has_failed, true)
        {
            output::write_stderr(format_args!(
                "cannot save the places in the history for the next session: {error:#}"
            ));
        }
    }

    fn read(&mut self, path: &Path) -> anyhow::Result<()> {
        // Read after taking the lock, because its last holder may be writing.
        let is_writer = path.exists() && self.try_lock(path).unwrap_or(false);
        let content: Content = match fs::read(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(());
            }
            bytes => serde_json::from_slice(&bytes?)?,
        };
        self.content.subscriptions = content.subscriptions;
        // Only the holder of the lock reuses the stored key. Two running agents with the same key
        // would not get each other's messages, and their claims would not conflict.
        if is_writer && ResumeKey::new(&content.key).is_some() {
            self.content.key = content.key;
        }
        Ok(())
    }

    fn write(&mut self, subscriptions: Subscriptions) -> anyhow::Result<()> {
        let path = self.path()?;
        Place::find(path.parent())?.create()?;
        let problem = || format!("cannot write {}", path.display());
        if self.try_lock(&path).with_context(problem)? {
            let content = Content {
                key: self.content.key.clone(),
                subscriptions,
            };
            replace_file(&path, &serde_json::to_vec(&content)?, 0o600).with_context(problem)?;
            self.content = content;
        }
        Ok(())
    }

    /// Returns whether this process holds the lock. It keeps the lock until it ends.
    fn try_lock(&mut self, path: &Path) -> std::io::Result<bool> {
        if self.lock.is_none() {
            let lock = File::options()
                .create(true)
                .append(true)
                .open(path.with_extension("lock"))?;
            self.lock = lock.try_lock().is_ok().then_some(lock);
        }
        Ok(self.lock.is_some())
    }

    fn path(&self) -> anyhow::Result<PathBuf> {
        let directory = StateDir::of_environment()?.path.join("agents");
        Ok(directory.join(format!("{}.json", self.name)))
    }
}
