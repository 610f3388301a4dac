//! The places and names of a node's files.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tidings::backup::HISTORY_IS_INCOMPLETE;
use tidings::config::CLUSTER_RECORD;
use tidings::identity::RevocationList;
use tidings::policy::SignedPolicy;

/// Where a node has its files.
#[derive(Debug, Clone)]
pub(crate) struct NodeFiles {
    pub(crate) settings: Option<PathBuf>,
    pub(crate) tls: Option<PathBuf>,
    pub(crate) data: PathBuf,
    /// The directory at which the relative paths of the settings begin.
    pub(crate) working_dir: PathBuf,
}

/// Whether a node may have created a file of this name in its data directory.
pub(crate) fn is_data(name: &str) -> bool {
    let has_prefix = OTHER_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    LASTING_DATA.contains(&name) || OTHER_DATA.contains(&name) || has_prefix
}

/// Returns the addresses of the last peers that the node of a data directory has had.
pub(crate) fn known_peers(data_dir: &Path) -> Vec<SocketAddr> {
    let text = fs::read_to_string(data_dir.join(PEERS)).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once(' ')?.1.parse().ok())
        .collect()
}

/// The directory in which the package's service keeps its state.
pub(crate) const SERVICE_DIR: &str = "/var/lib/tidings";
pub(crate) const SERVICE_SETTINGS_DIR: &str = "/etc/tidings";

/// The file that every used data directory has.
pub(crate) const INCARNATION: &str = "incarnation";
pub(crate) const JOBS: &str = "jobs.redb";
pub(crate) const PEERS: &str = "peers";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const CONTROL: &str = "control";
pub(crate) const LOCK: &str = "lock";
pub(crate) const PROCESS: &str = "process";
/// The folder in which a backup is unpacked. It exists until the restore is complete.
pub(crate) const STAGING: &str = ".restoring";

/// The files of the data directory that belong in a backup.
pub(crate) const LASTING_DATA: &[&str] = &[
    CLUSTER_RECORD,
    HISTORY_IS_INCOMPLETE,
    INCARNATION,
    JOBS,
    PEERS,
    RevocationList::FILE,
    SignedPolicy::FILE,
    "fence",
    "history.0",
    "history.1",
    "kept",
    "revocations.jsonl",
    "revoked-users.json",
    "schemas.jsonl",
];
/// The files that concern only this machine or the last run.
const OTHER_DATA: &[&str] = &[
    CONTROL,
    LOCK,
    MEMBERS,
    PROCESS,
    "address",
    "holders.json",
    "jobs.repairing",
    "jobs.reserve",
    "restored",
    "vote",
];
const OTHER_PREFIXES: &[&str] = &["jobs.damaged-", "key-set-"];
