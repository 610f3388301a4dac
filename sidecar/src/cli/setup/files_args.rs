//! Finds the files of a node on this machine, from the flags of the command that has started it.

use std::path::{self, Path, PathBuf};

use clap::Args;
use tidings::config::Time;

use super::place::Place;
use crate::cli::default_data_dir::DefaultDataDir;
use crate::cli::node_files::{INCARNATION, NodeFiles};
use crate::cli::run::control_socket::Connection;
use crate::cli::run::run_lock;
use crate::settings::file::read_toml;
use crate::settings::{NO_DATA_DIR, SettingsArgs};

/// The flags that name a node by its files, and limit the wait for it.
#[derive(Debug, Args)]
pub(crate) struct NodeFilesArgs {
    /// The --dir of `tidings init`, `join` or `start`
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The --config of `tidings run`
    #[arg(
        long,
        value_name = "FILE",
        env = "TIDINGS_CONFIG",
        hide_env_values = true
    )]
    config: Option<PathBuf>,
    /// The data directory of `tidings run`, which it logs when it starts
    #[arg(
        long,
        value_name = "DIR",
        env = "TIDINGS_DATA_DIR",
        hide_env_values = true
    )]
    data_dir: Option<PathBuf>,
    /// Fail if the node is silent for this long. The command may take longer while it makes progress
    #[arg(long, value_name = "TIME", default_value = "30s")]
    timeout: Time<1, 86_400_000>,
}

impl NodeFilesArgs {
    /// Returns none if no node runs in the directory.
    pub(crate) fn connect(&self, data_dir: &Path) -> anyhow::Result<Option<Connection>> {
        Connection::open(data_dir, self.timeout.get())
    }

    /// Returns none if the node has no data directory.
    pub(crate) fn find(&self) -> anyhow::Result<Option<NodeFiles>> {
        if self.dir.is_some() || self.config.is_none() && self.data_dir.is_none() {
            return self.find_in_place().map(Some);
        }
        let values = self.config.as_deref().map(read_toml).transpose()?;
        let setting = |key: &str| {
            let text = values.as_ref()?[key].as_str();
            text.filter(|text| !text.is_empty()).map(PathBuf::from)
        };
        let data = match self.data_dir.clone().or_else(|| setting("data_dir")) {
            Some(data) if data.as_os_str() == NO_DATA_DIR => None,
            // A message then shows where a relative path has led.
            Some(data) => Some(path::absolute(data)?),
            None => self.default_data_dir()?,
        };
        Ok(data.map(|data| NodeFiles {
            settings: self.config.clone(),
            tls: setting("tls_dir"),
            data,
            working_dir: PathBuf::new(),
        }))
    }

    /// Returns the directory that `tidings run` chooses with this file and this environment.
    fn default_data_dir(&self) -> anyhow::Result<Option<PathBuf>> {
        let sources = self
            .config
            .clone()
            .map(SettingsArgs::of_file)
            .unwrap_or_default();
        let dir = DefaultDataDir::of(&sources.load()?, self.config.as_deref())?;
        Ok(dir.map(|dir| dir.path))
    }

    fn find_in_place(&self) -> anyhow::Result<NodeFiles> {
        let place = Place::find(self.dir.as_deref())?;
        if self.dir.is_none()
            && !place.settings.exists()
            && !run_lock::is_held(&place.data_dir())
            && let Ok(Some(data)) = self.default_data_dir()
            && data.join(INCARNATION).exists()
        {
            return Ok(NodeFiles {
                settings: None,
                tls: None,
                data,
                working_dir: PathBuf::new(),
            });
        }
        // `XDG_STATE_HOME` may have been different when the node started.
        let place = match self.dir.is_none() && !place.data_dir().exists() {
            true => Place::of_usual_node().unwrap_or(place),
            false => place,
        };
        Ok(NodeFiles {
            settings: Some(place.settings.clone()).filter(|path| Path::exists(path)),
            tls: place.setting("tls_dir").map(|dir| place.dir.join(dir)),
            data: place.data_dir(),
            working_dir: place.dir,
        })
    }
}
