//! Decides which node a command means, and finds out what runs at its address.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{self, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use serde::Serialize;
use tidings_servers::Config;
use tidings_servers::unix_user::UnixUser;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cli::client::default_node::{self, USUAL};
use crate::cli::client::greeting::{Greeting, on_host, refuses_this_user};
use crate::cli::client::selected::Selected;
use crate::cli::output;
use crate::cli::run::background::{Background, is_reached_at};
use crate::cli::setup::place::Place;
use crate::cli::state_dir::StateDir;
use crate::settings::{SETTINGS, SettingsArgs};

/// The flags that select a node in the background.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LocalArgs {
    /// The node's address for clients. With another than the usual one, the node has a free port for HTTP
    /// and a directory of its own [default: TIDINGS_SERVER, or else 127.0.0.1:4222, or a port that depends on your
    /// user id if another user has that one]
    #[arg(long, value_name = "ADDR")]
    pub(super) client: Option<String>,
    /// The directory for the node's settings, data and log [default: ~/.local/state/tidings]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
}

/// A node of this machine, which need not be running.
pub(crate) struct LocalNode {
    pub(crate) place: Place,
    pub(crate) background: Background,
    pub(super) client: SocketAddr,
    /// Whether this is the node of the settings, and not a further one with a directory of its own.
    pub(super) is_usual: bool,
    /// Whether the user has named the address.
    pub(super) is_named: bool,
    /// The user's directory, and the address that has led to it. `None` with `--dir`.
    pub(super) state: Option<(StateDir, SocketAddr)>,
}

/// A node that accepts clients.
#[derive(Debug, Serialize)]
pub(crate) struct Running {
    pub(super) client: SocketAddr,
    pub(super) http: Option<SocketAddr>,
    /// Known only for the user's own node in the background.
    pub(super) pid: Option<u32>,
    pub(super) version: String,
    /// Whether clients need no credentials.
    pub(super) shared: bool,
}

impl LocalArgs {
    /// Finds the node, even if its settings are invalid, so that it can still be stopped.
    pub(crate) fn find(&self) -> anyhow::Result<LocalNode> {
        let asked = self.asked_address()?;
        let default = SettingsArgs::default()
            .load()
            .map(|settings| settings.config);
        let default = default.unwrap_or_default().client;
        let mut place = Place::find(self.dir.as_deref())?;
        let mut state = None;
        if self.dir.is_none() {
            let address = asked.or(default).context(NO_PORT)?;
            let dir = StateDir::for_client(address)?;
            if !(place.is_of_service() && place.settings.exists()) {
                place = Place::find(Some(&dir.path))?;
            }
            state = Some((dir, address));
        }
        let usual = config_in(&place).map_or(default, |config| config.client);
        let client = asked.or(usual).filter(|client| client.port() != 0);
        let mut client = client.context(NO_PORT)?;
        let mut is_usual =
            Some(client) == usual || (usual == Some(USUAL) && default_node::is_personal(client));
        if !is_usual && let Some((state, _)) = &state {
            let further = state.of_further_node(client);
            // The usual node may listen on all interfaces, or have its address from a variable.
            let last = Background::in_dir(&place.dir)
                .listeners()
                .and_then(|last| last.client);
            let mut listeners = usual.into_iter().chain(last);
            match listeners.find(|listener| is_reached_at(*listener, client)) {
                Some(listener) if !further.exists() => {
                    client = listener;
                    is_usual = true;
                }
                _ => place = Place::find(Some(&further))?,
            }
        }
        let is_displaced = || {
            default_node::personal_in_use().is_some() || default_node::stranger_at(USUAL).is_some()
        };
        if asked.is_none() && client == USUAL && is_displaced() {
            client = default_node::personal();
        }
        Ok(LocalNode {
            is_named: asked.is_some(),
            background: Background::in_dir(&place.dir),
            place,
            client,
            is_usual,
            state,
        })
    }

    fn asked_address(&self) -> anyhow::Result<Option<SocketAddr>> {
        if self.client.is_some() {
            let flags = SettingsArgs::of_addresses([None, None, self.client.clone(), None]);
            return flags.load_alone()?.client.context(NO_PORT).map(Some);
        }
        match &self.dir {
            Some(dir) if dir.join(SETTINGS).exists() => Ok(None),
            _ => Selected::read_local(),
        }
    }
}

impl LocalNode {
    pub(crate) fn config(&self) -> anyhow::Result<Config> {
        config_in(&self.place)
    }

    /// Lets callers with another environment find the node's directory.
    pub(super) fn remember(&self) {
        if let Some((dir, address)) = &self.state {
            dir.remember_for(*address);
            dir.remember_for(self.client);
        }
    }

    /// Moves to the personal port if the usual one belongs to a node of root or of the service that does not admit this user.
    /// A node that has crashed moves in any case, because its agents and its stored jobs wait for it.
    pub(super) async fn avoid_closed_node(&mut self) {
        let is_of_another = |user: UnixUser| user != UnixUser::current();
        if !self.is_named
            && self.client == USUAL
            && default_node::user_at(USUAL).is_some_and(is_of_another)
            && (self.background.has_crashed() || self.refuses_this_user().await)
        {
            self.client = default_node::personal();
        }
    }

    /// Whether the node at the address has no identities, and does not admit this user.
    pub(super) async fn refuses_this_user(&self) -> bool {
        refuses_this_user(self.client, OWN_GREETING_MAX).await
    }

    /// Returns the node that accepts clients at the address. Fails if another program listens there.
    pub(crate) async fn probe(&self) -> anyhow::Result<Option<Running>> {
        let client = self.client;
        if let Some(user) = default_node::stranger_at(client).filter(|_| !self.is_named) {
            bail!("the user {user} listens at {client}; choose another port with TIDINGS_SERVER");
        }
        let own = self
            .background
            .running()
            .filter(|(_, own)| own.serve(client));
        let connected = timeout(GREETING_MAX, TcpStream::connect(client)).await;
        let stream = match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => stream,
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset
                ) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error).with_context(|| format!("cannot connect to {client}")),
        };
        let wait = own.as_ref().map_or(GREETING_MAX, |_| OWN_GREETING_MAX);
        let (pid, own) = own.unzip();
        Ok(Some(match (Greeting::read(stream, wait).await, own) {
            (Greeting::Closed, _) => return Ok(None),
            (Greeting::Node(info), own) => Running {
                client,
                http: own.map_or_else(|| on_host(info.http?, client.ip()), |own| own.http),
                pid,
                version: info.version,
                shared: !info.auth_required,
            },
            (_, Some(own)) => Running {
                client,
                http: own.http,
                pid,
                version: own.version,
                shared: own.shared,
            },
            (Greeting::NatsServer, None) => bail!(occupied("a NATS server", client)),
            (_, None) => bail!(occupied("a program", client)),
        }))
    }
}

impl Running {
    /// Whether the node is older than this program.
    pub(super) fn is_outdated(&self) -> bool {
        let numbers = |version: &str| -> Vec<u32> {
            version
                .split(['.', '-'])
                .map_while(|part| part.parse().ok())
                .collect()
        };
        numbers(&self.version) < numbers(VERSION)
    }

    /// Tells the user if the node is outdated.
    pub(super) fn warn(&self) {
        if self.is_outdated() {
            let advice = self
                .pid
                .map_or("", |_| "; `tidings stop` and `tidings start` upgrade it");
            output::write_stderr(format_args!(
                "warning: the node ({}) is older than this program ({VERSION}){advice}",
                self.version
            ));
        }
    }

    /// Returns the lines with the node's addresses.
    pub(super) fn addresses(&self) -> String {
        let http = self.http.map(|http| format!("HTTP:        {http}\n"));
        format!("Clients:     {}\n{}", self.client, http.unwrap_or_default())
    }
}

/// Returns the settings file of the place, or else the one that `tidings run` would read.
pub(super) fn settings_file(place: &Place) -> anyhow::Result<Option<PathBuf>> {
    if place.settings.exists() {
        return Ok(Some(place.settings.clone()));
    }
    let named = std::env::var_os("TIDINGS_CONFIG").filter(|path| !path.is_empty());
    named
        .map(path::absolute)
        .transpose()
        .context("TIDINGS_CONFIG")
}

pub(super) fn config_in(place: &Place) -> anyhow::Result<Config> {
    let settings = settings_file(place)?.map(SettingsArgs::of_file);
    Ok(settings.unwrap_or_default().load()?.config)
}

fn occupied(by: &str, addr: SocketAddr) -> String {
    format!("{by} that is not a Tidings node listens at {addr}; stop it, or use another port")
}

/// How often a command looks whether the node has started or ended.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const VERSION: &str = env!("CARGO_PKG_VERSION");
const NO_PORT: &str = "the node needs a fixed port for clients; set --client";
const GREETING_MAX: Duration = Duration::from_secs(10);
/// A node with `handshake_first` never greets, but the user's own node is known from its files.
const OWN_GREETING_MAX: Duration = Duration::from_secs(1);
