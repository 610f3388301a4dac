//! The data directory of a `tidings run` whose settings name none.
//!
//! One user may run many nodes, and each must find its own data after a restart. So the directory follows from what
//! tells a node from the others: its certificate, or else its name and its address. A node without either that has the
//! address of a [`tidings start`](super::local) is the same node, and has the same directory.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use tidings::config::{CLUSTER_RECORD, data_dir_in};
use tidings_servers::Config;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::node_files::{LOCK, SERVICE_DIR, SERVICE_SETTINGS_DIR};
use super::state_dir::{StateDir, file_name};
use crate::settings::{SETTINGS, Settings};

/// The directory that follows from a node's settings.
pub(crate) struct DefaultDataDir {
    pub(crate) path: PathBuf,
    /// How long a node that has the directory may take to end, before it counts as another node with the same
    /// settings. None for a node with a certificate, of which no second one may run.
    patience: Option<Duration>,
    /// The settings of a cluster's member whose clients would take this node for it.
    member: Option<PathBuf>,
}

/// Keeps other nodes with the same settings from choosing a directory, until it is dropped.
pub(crate) struct Reservation {
    _lock: Option<File>,
}

impl DefaultDataDir {
    /// Returns none if the settings name a directory, or ask for none. `file` is the file that they come from.
    pub(crate) fn of(settings: &Settings, file: Option<&Path>) -> anyhow::Result<Option<Self>> {
        let config = &settings.config;
        if config.node.data_dir.is_some() || settings.is_in_memory {
            return Ok(None);
        }
        let state = StateDir::of_environment().ok();
        let state = state.with_context(|| format!("this user has no home directory; {ADVICE}"))?;
        let file = file.map(path::absolute).transpose()?;
        let fixed = |listener: Option<SocketAddr>| {
            listener
                .filter(|addr| addr.port() != 0)
                .map(on_this_machine)
        };
        let address = [config.client, config.http, config.gateway.websocket]
            .into_iter()
            .find_map(fixed);
        let others = state.path.join("run");
        let path = if file.as_ref() == Some(&settings_of(&state)) {
            state.path.join("data")
        } else if let Some(identity) = &settings.identity {
            data_dir_in(&others, identity)
        } else {
            let name = config.node.name.as_ref();
            let distinction = match (address, config.gateway.unix.as_ref().or(file.as_ref())) {
                (Some(address), _) => file_name(address),
                (None, Some(path)) => format!("{:016x}", hash(path)),
                (None, None) => "any-port".into(),
            };
            let own = others.join(format!(
                "{}@{distinction}",
                name.map_or("", |name| name.as_str())
            ));
            let client = fixed(config.client).filter(|_| name.is_none() && !own.exists());
            client
                .and_then(|client| of_start(&state, client, file.as_deref()))
                .unwrap_or(own)
        };
        let patience = address.map_or(BRIEF_PATIENCE, |_| PATIENCE);
        let patience = settings.identity.is_none().then_some(patience);
        let member = fixed(config.client).filter(|_| settings.identity.is_none());
        let member = member.map(|client| dir_of_start(&state, client));
        let member = member.filter(|dir| dir.join("data").join(CLUSTER_RECORD).exists());
        let member = member
            .map(|dir| dir.join(SETTINGS))
            .filter(|settings| settings.exists());
        Ok(Some(Self {
            path,
            patience,
            member,
        }))
    }

    /// Creates the directory. If another node with the same settings runs there, for example in another network
    /// namespace or on a port that the system has chosen, it takes the first free one of `DIR.2`, `DIR.3` and so on.
    pub(crate) async fn reserve(self) -> anyhow::Result<(PathBuf, Reservation)> {
        if let Some(settings) = &self.member {
            bail!(
                "this address belongs to a member of a cluster, whose clients would find neither their data nor their \
                 claims here; run that node with --config {}, or give this one a --data-dir",
                settings.display()
            );
        }
        let mut dir = self.path.clone();
        for next in 2_u32.. {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            let writable =
                created.and_then(|()| Ok(rustix::fs::access(&dir, rustix::fs::Access::WRITE_OK)?));
            match writable {
                // A full disk does not keep a node from starting.
                Err(error) if error.kind() != ErrorKind::StorageFull => {
                    bail!(
                        "cannot use {} as the data directory: {error}; {ADVICE}",
                        dir.display()
                    );
                }
                _ => {}
            }
            if let Some(reservation) = self.wait_for(&dir).await {
                if dir != self.path {
                    warn!(
                        "another node with the same name and address runs in {}, so only the order of their starts \
                         decides which data each one gets; give them names or data directories",
                        self.path.display()
                    );
                }
                return Ok((dir, reservation));
            }
            dir = self.path.with_added_extension(next.to_string());
        }
        bail!("all data directories are in use")
    }

    /// Returns none if another node runs in the directory, and is not about to end.
    async fn wait_for(&self, dir: &Path) -> Option<Reservation> {
        let began = Instant::now();
        // Without a reservation, the node's own lock still keeps it from sharing the directory.
        let unreserved = Some(Reservation { _lock: None });
        let (Some(patience), Ok(lock)) = (self.patience, File::open(dir)) else {
            return unreserved;
        };
        while let Err(TryLockError::WouldBlock) = lock.try_lock() {
            // A node that starts or leaves has no process id in this file.
            let is_staying = fs::metadata(dir.join(LOCK)).is_ok_and(|file| file.len() > 0);
            if is_staying && began.elapsed() >= patience {
                return None;
            } else if began.elapsed() >= LEAVE_MAX {
                return unreserved;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Some(Reservation { _lock: Some(lock) })
    }
}

/// Returns the settings file of the usual node in this directory.
fn settings_of(state: &StateDir) -> PathBuf {
    match state.path == Path::new(SERVICE_DIR) {
        true => Path::new(SERVICE_SETTINGS_DIR).join(SETTINGS),
        false => state.path.join(SETTINGS),
    }
}

/// Returns the data directory of `tidings start` at this address, unless that node has other settings or a cluster.
fn of_start(state: &StateDir, client: SocketAddr, file: Option<&Path>) -> Option<PathBuf> {
    let dir = dir_of_start(state, client);
    let settings = dir.join(SETTINGS);
    let has_other_settings = settings.exists() && file != Some(&settings);
    let data = dir.join("data");
    (!has_other_settings && !data.join(CLUSTER_RECORD).exists()).then_some(data)
}

fn dir_of_start(state: &StateDir, client: SocketAddr) -> PathBuf {
    match Some(client) == Config::default().client {
        true => state.path.clone(),
        false => state.of_further_node(client),
    }
}

/// A node keeps its data when its port is opened to other machines.
fn on_this_machine(listener: SocketAddr) -> SocketAddr {
    match listener.ip().is_unspecified() {
        true => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        false => listener,
    }
}

/// FNV-1a. The names of directories depend on it, so it must never change.
fn hash(path: &Path) -> u64 {
    let bytes = path.as_os_str().as_bytes().iter();
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

const ADVICE: &str = "name a writable directory with --data-dir, or keep the node's data in memory with `--data-dir none`";
/// How long a killed process may take to release its locks.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// Nodes without a fixed port often run side by side, and each one waits for all earlier ones.
const BRIEF_PATIENCE: Duration = Duration::from_millis(200);
const LEAVE_MAX: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
