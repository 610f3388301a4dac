//! The directory in which a user's nodes keep their files.
//!
//! `XDG_STATE_HOME` moves it, but MCP clients do not pass that variable on to their servers. So that
//! all callers find the same stored mail, a link in the home directory leads from a node's client
//! address to the directory that was last used for it.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tracing::debug;

use crate::settings::SETTINGS;

/// The directory of a user's usual node. Further nodes are in its subdirectories.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateDir {
    pub(crate) path: PathBuf,
}

impl StateDir {
    /// Returns the directory that the XDG specification defines.
    pub(crate) fn of_environment() -> anyhow::Result<Self> {
        let dir = Self::of_variable().or_else(Self::in_home);
        dir.context("this user has no home directory; name a directory with --dir")
    }

    /// Returns the directory of a caller without `XDG_STATE_HOME`.
    pub(crate) fn in_home() -> Option<Self> {
        let path = std::env::home_dir()?.join(".local/state/tidings");
        Some(Self { path })
    }

    fn of_variable() -> Option<Self> {
        let path = Path::new(&std::env::var_os("XDG_STATE_HOME")?).join("tidings");
        path.is_absolute().then_some(Self { path })
    }

    /// Returns the directory for the node with this client address.
    pub(crate) fn for_client(client: SocketAddr) -> anyhow::Result<Self> {
        let home = Self::in_home();
        let last = home.as_ref().and_then(|home| home.linked(client));
        match (Self::of_variable(), last) {
            (None, Some(last)) => Ok(last),
            // A caller without the variable was the first to start the node.
            (Some(named), Some(last))
                if Some(&last) == home.as_ref() && !named.has_counterpart(&last, client) =>
            {
                Ok(last)
            }
            _ => Self::of_environment(),
        }
    }

    /// Returns the directory of a node whose address is not the usual one.
    pub(crate) fn of_further_node(&self, client: SocketAddr) -> PathBuf {
        self.path.join("nodes").join(file_name(client))
    }

    /// Makes callers without `XDG_STATE_HOME` use this directory for the address.
    pub(crate) fn remember_for(&self, client: SocketAddr) {
        if let Some(home) = Self::in_home()
            && home.linked(client).as_ref() != Some(self)
            && let Err(error) = home.link(client, &self.path)
        {
            // Containers often have no writable home directory.
            debug!(%error, "cannot record the node's directory");
        }
    }

    /// Whether this directory has its own files for the node that `other` has at this address.
    fn has_counterpart(&self, other: &Self, client: SocketAddr) -> bool {
        match other.of_further_node(client).exists() {
            true => self.of_further_node(client).exists(),
            false => self.path.join("data").exists() || self.path.join(SETTINGS).exists(),
        }
    }

    /// Returns the directory that was last used for this address.
    pub(crate) fn linked(&self, client: SocketAddr) -> Option<Self> {
        let path = fs::read_link(self.path.join(LINKS).join(file_name(client))).ok()?;
        path.exists().then_some(Self { path })
    }

    /// Replaces the link of an address, and removes the links to deleted directories.
    fn link(&self, client: SocketAddr, target: &Path) -> io::Result<()> {
        let links = self.path.join(LINKS);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&links)?;
        let link = links.join(file_name(client));
        for entry in fs::read_dir(&links)? {
            let path = entry?.path();
            if path == link || !path.exists() {
                // Another caller may have removed it already.
                let _ = fs::remove_file(path);
            }
        }
        symlink(target, link)
    }
}

pub(super) fn file_name(client: SocketAddr) -> String {
    format!("{}-{}", client.ip(), client.port())
}

const LINKS: &str = "addresses";
