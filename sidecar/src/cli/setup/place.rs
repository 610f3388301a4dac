use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::process::geteuid;
use tidings::Identity;
use tidings::config::check_data_dir;
use tidings::errors::DataDirError;
use tidings_servers::Config;
use tidings_servers::join::Issuer;
use tidings_servers::tls::files::{CA, CA_KEY, NODE, NODE_KEY};

use crate::cli::node_files::{SERVICE_DIR, SERVICE_SETTINGS_DIR};
use crate::cli::run::run_lock;
use crate::cli::state_dir::StateDir;
use crate::settings::file::read_toml;
use crate::settings::{NO_DATA_DIR, SETTINGS};

/// The files of a node: in the places of the package's service, or in one directory.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) settings: PathBuf,
    /// The directory of `tls` and `data`.
    pub(crate) dir: PathBuf,
    pub(crate) tls: PathBuf,
    /// The user and group of the service, if the service owns the files.
    pub(crate) service: Option<(u32, u32)>,
    /// Whether commands need `--dir` to find the place.
    is_named: bool,
}

impl Place {
    /// Returns the place in `dir`. Without `dir`, root gets the service's place if it is installed.
    pub(crate) fn find(dir: Option<&Path>) -> anyhow::Result<Self> {
        let is_named = dir.is_some();
        let is_service = !is_named && geteuid().is_root() && is_package_installed();
        let service = is_service.then(service_user).flatten();
        let dir = match (dir, service) {
            (Some(dir), _) => path::absolute(dir).context("--dir")?,
            (None, Some(_)) => SERVICE_DIR.into(),
            (None, None) => StateDir::of_environment()?.path,
        };
        let of_settings = service.map_or(&*dir, |_| SERVICE_SETTINGS_DIR.as_ref());
        Ok(Self {
            settings: of_settings.join(SETTINGS),
            tls: dir.join("tls"),
            dir,
            service,
            is_named,
        })
    }

    /// Returns the place of the user's usual node, which another `XDG_STATE_HOME` may have chosen.
    pub(super) fn of_usual_node() -> Option<Self> {
        let dir = StateDir::for_client(Config::default().client?).ok()?;
        Self::find(Some(&dir.path)).ok()
    }

    pub(crate) fn is_of_service(&self) -> bool {
        self.service.is_some()
    }

    /// Whether the package's service is installed, but will not use this place.
    pub(super) fn bypasses_service(&self) -> bool {
        !self.is_of_service() && is_package_installed()
    }

    /// Whether the package's service is set up, in another place than this one.
    pub(super) fn bypasses_configured_service(&self) -> bool {
        self.bypasses_service() && Path::new(SERVICE_SETTINGS_DIR).join(SETTINGS).exists()
    }

    /// Creates the directory, for this user alone.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        create_private_dir(&self.dir)
    }

    /// Returns the directory into which an unfinished `tidings leave` moves the files.
    pub(super) fn leaving(&self) -> PathBuf {
        self.dir.join("tidings-leaving")
    }

    /// Returns the TLS directories that `tidings leave` has set aside, the newest first.
    pub(super) fn former_tls_dirs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let former = entries.filter(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with(FORMER_PREFIX)
        });
        let mut dirs: Vec<_> = former.map(|entry| entry.path().join("tls")).collect();
        dirs.sort_by(|a, b| b.cmp(a));
        dirs
    }

    /// Returns the identity of the node that is set up here, if any.
    pub(super) fn identity(&self) -> anyhow::Result<Option<Identity>> {
        ensure!(
            !self.leaving().exists(),
            "this machine has not finished leaving its cluster; run `{}` first",
            self.command("leave")
        );
        if !self.tls.join(NODE).exists() {
            return Ok(None);
        }
        let advice = || match Issuer::is_in(&self.tls) {
            true => format!("restore {} from a backup", self.tls.display()),
            false => format!(
                "delete {NODE} and {CA} in {}, and join with a line of `tidings token --node NAME`",
                self.tls.display()
            ),
        };
        let identity = Identity::load_despite_damage(&self.tls);
        let problem = || {
            format!(
                "cannot load the node's certificate (if it is damaged, {})",
                advice()
            )
        };
        identity.map(Some).with_context(problem)
    }

    /// Whether a node runs with the data directory of this place.
    pub(crate) fn is_running(&self) -> bool {
        run_lock::is_held(&self.dir.join("data")) || run_lock::is_held(&self.data_dir())
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        let named = self.setting("data_dir").filter(|dir| dir != NO_DATA_DIR);
        self.dir.join(named.as_deref().unwrap_or("data"))
    }

    /// Fails if the settings name another cluster's data outside this place, which `leave` must not touch.
    pub(super) fn check_outside_data(&self, identity: &Identity) -> anyhow::Result<()> {
        let data = self.data_dir();
        let is_inside = is_same_path(&data, &self.dir.join("data"));
        match check_data_dir(&data, identity) {
            Err(error @ DataDirError::OtherCluster { .. }) if !is_inside => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns a text at the top level of the settings, as it is written there.
    pub(super) fn setting(&self, key: &str) -> Option<String> {
        let values = read_toml(&self.settings).ok()?;
        values[key]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    }

    /// Creates the directories. Fails if there are settings that would not use them.
    pub(super) fn prepare(&self) -> anyhow::Result<()> {
        let (settings, tls) = (self.settings.display(), self.tls.display());
        if self.settings.exists() {
            let values = read_toml(&self.settings)?;
            ensure!(
                values["tls_dir"].as_str().map(Path::new) == Some(&self.tls),
                "{settings} exists and does not have tls_dir = \"{tls}\"; add that line, or move the \
                 file away"
            );
        }
        create_dir(&self.tls, 0o700).with_context(|| format!("cannot create {tls}"))
    }

    /// Gives the directories and keys to the service. Other files get their directory's owner.
    pub(crate) fn hand_over(&self) -> anyhow::Result<()> {
        let Some((user, group)) = self.service else {
            return Ok(());
        };
        let keys = [CA_KEY, NODE_KEY].map(|name| self.tls.join(name));
        for path in keys.iter().chain([&self.tls, &self.dir]) {
            if path.exists() {
                let given = lchown(path, Some(user), Some(group));
                given.with_context(|| format!("cannot give {} to {SERVICE}", path.display()))?;
            }
        }
        Ok(())
    }

    /// Returns a command of this program for this place, as the user types it.
    pub(crate) fn command(&self, words: &str) -> String {
        match self.is_named {
            true => format!("tidings {words} --dir {}", shell_word(&self.dir)),
            false => format!("tidings {words}"),
        }
    }

    /// Returns the command with which the user starts the node.
    pub(crate) fn start_command(&self) -> String {
        let run = format!("tidings run --config {}", shell_word(&self.settings));
        match self.service {
            _ if self.is_supervised() => format!("systemctl enable --now {SERVICE}"),
            Some(_) => format!("runuser -u {SERVICE} -- {run}"),
            None => run,
        }
    }

    pub(crate) fn is_supervised(&self) -> bool {
        self.service.is_some() && Path::new("/run/systemd/system").is_dir()
    }
}

/// Returns `ca`, or if that does not exist, the directory of the authority of `tidings init`.
pub(crate) fn default_ca_dir() -> PathBuf {
    let here = PathBuf::from("ca");
    match Place::find(None).map(|place| place.tls) {
        Ok(of_init) if !here.exists() && Issuer::is_in(&of_init) => of_init,
        _ => here,
    }
}

pub(crate) fn is_same_path(one: &Path, other: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.into());
    real(one) == real(other)
}

/// Quotes a path for a shell, if it needs that.
pub(crate) fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-".contains(char);
    match path.chars().all(is_plain) {
        true => path.into_owned(),
        false => format!("'{}'", path.replace('\'', r"'\''")),
    }
}

pub(crate) fn create_dir(dir: &Path, mode: u32) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(mode))
}

/// Creates a directory and its missing parents, for this user alone.
pub(crate) fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("cannot create {}", dir.display()))
}

fn is_package_installed() -> bool {
    let has_unit = |dir| Path::new(dir).join("tidings.service").exists();
    has_unit("/usr/lib/systemd/system") || has_unit("/lib/systemd/system")
}

fn service_user() -> Option<(u32, u32)> {
    let id = |flag| {
        let output = Command::new("id").args([flag, SERVICE]).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok()
    };
    Some((id("-u")?, id("-g")?))
}

/// Begins the name of each directory in which `tidings leave` has set files aside.
pub(super) const FORMER_PREFIX: &str = "left-";
/// The name of the package's unit and of its user.
pub(super) const SERVICE: &str = "tidings";
