use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use rustix::process::geteuid;
use tidings::Identity;
use tidings_servers::join::Issuer;
use tidings_servers::tls::files::{self, CA_KEY, NODE, NODE_KEY, PRIVATE, PUBLIC};

use super::state_dir::{SETTINGS, StateDir};
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::run::run_lock;
use crate::settings::file::read_toml;

/// The files of a node: in the places of the package's service, or in one directory.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) settings: PathBuf,
    /// The directory of `tls` and `data`.
    pub(crate) dir: PathBuf,
    pub(crate) tls: PathBuf,
    /// The user and group of the service, if the service owns the files.
    service: Option<(u32, u32)>,
}

impl Place {
    /// Returns the place in `dir`. Without `dir`, root gets the service's place if it is installed.
    pub(crate) fn find(dir: Option<&Path>) -> anyhow::Result<Self> {
        let is_service = dir.is_none() && geteuid().is_root() && is_package_installed();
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
        })
    }

    pub(crate) fn is_of_service(&self) -> bool {
        self.service.is_some()
    }

    /// Whether the package's service is installed, but will not use this place.
    pub(super) fn bypasses_service(&self) -> bool {
        !self.is_of_service() && is_package_installed()
    }

    /// Creates the directory, for this user alone.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))
    }

    /// Fails if `tidings start` has started a node here before there were settings.
    pub(super) fn check_no_node_runs_alone(&self) -> anyhow::Result<()> {
        match Background::in_dir(&self.dir).running() {
            Some((pid, _)) if !self.settings.exists() => bail!(
                "`tidings start` has started a node without a cluster in {}; stop it with `kill {pid}`, \
                 and run this command again",
                self.dir.display()
            ),
            _ => Ok(()),
        }
    }

    /// Returns the identity of the node that is set up here, if any.
    pub(super) fn identity(&self) -> anyhow::Result<Option<Identity>> {
        let is_set_up = self.tls.join(NODE).exists();
        Ok(is_set_up
            .then(|| Identity::load_despite_damage(&self.tls))
            .transpose()?)
    }

    /// Whether a node runs with the data directory of this place.
    pub(crate) fn is_running(&self) -> bool {
        run_lock::is_held(&self.dir.join("data"))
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

    /// Writes the settings with these values, unless a settings file exists.
    pub(super) fn write_settings(&self, mut values: toml::Table) -> anyhow::Result<()> {
        if self.settings.exists() {
            return Ok(());
        }
        for (key, dir) in [("tls_dir", &self.tls), ("data_dir", &self.dir.join("data"))] {
            let dir = dir.to_str().context("the directory's name is not UTF-8")?;
            values.insert(key.into(), dir.into());
        }
        let text = format!("# `tidings config example` describes all settings.\n{values}");
        let dir = self.settings.parent().unwrap_or(&self.dir);
        // The service reads the settings, whatever the umask of root.
        create_dir(dir, 0o755).with_context(|| format!("cannot create {}", dir.display()))?;
        let proxy = values
            .get("links")
            .and_then(|links| links.get("proxy")?.as_str());
        let has_password = proxy.is_some_and(|proxy| proxy.contains('@'));
        let mode = if has_password { PRIVATE } else { PUBLIC };
        files::write(dir, &[(SETTINGS, text.as_bytes(), mode)], false)?;
        if let Some((_, group)) = self.service.filter(|_| has_password) {
            lchown(&self.settings, None, Some(group))?;
            return Ok(fs::set_permissions(
                &self.settings,
                Permissions::from_mode(0o640),
            )?);
        }
        Ok(fs::set_permissions(
            &self.settings,
            Permissions::from_mode(mode),
        )?)
    }

    /// Gives the directories and keys to the service. Other files get their directory's owner.
    pub(super) fn hand_over(&self) -> anyhow::Result<()> {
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

    /// Starts the service, or replaces this process with the node, so that `ps` shows no token.
    pub(super) fn start(&self, mut run: Command) -> anyhow::Result<()> {
        if self.is_supervised() {
            let mut enable = Command::new("systemctl");
            let status = enable.args(["enable", "--now", SERVICE]).status();
            ensure!(
                status.context("cannot run systemctl")?.success(),
                "the service did not start; `journalctl -u {SERVICE}` has the reason"
            );
            output::write_stderr(format_args!(
                "The service `{SERVICE}` runs. `tidings nodes` shows the cluster."
            ));
            return Ok(());
        }
        if let Some((user, group)) = self.service {
            run.uid(user).gid(group);
        }
        let command = self.start_command();
        output::write_stderr(format_args!("Running until Ctrl-C:  {command}"));
        let error = run.arg("--config").arg(&self.settings).exec();
        Err(error).context("cannot run the node")
    }

    /// Returns the command with which the user starts the node.
    pub(crate) fn start_command(&self) -> String {
        let settings = self.settings.to_string_lossy();
        let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-".contains(char);
        let run = match settings.chars().all(is_plain) {
            true => format!("tidings run --config {settings}"),
            false => format!("tidings run --config '{}'", settings.replace('\'', r"'\''")),
        };
        match self.service {
            _ if self.is_supervised() => format!("systemctl enable --now {SERVICE}"),
            Some(_) => format!("runuser -u {SERVICE} -- {run}"),
            None => run,
        }
    }

    fn is_supervised(&self) -> bool {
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

fn create_dir(dir: &Path, mode: u32) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(mode))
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

/// The name of the package's unit and of its user.
const SERVICE: &str = "tidings";
const SERVICE_DIR: &str = "/var/lib/tidings";
const SERVICE_SETTINGS_DIR: &str = "/etc/tidings";
