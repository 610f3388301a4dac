use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use rustix::process::Signal;
use tidings::{Identity, NodeId};
use tidings_servers::Config;

use super::lone_node::LoneNode;
use super::place::Place;
use super::{addresses, control};
use crate::cli::logging::LogFormat;
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::state_dir::StateDir;
use crate::settings::SettingsArgs;

/// The variable that may hold the token of `tidings join`.
pub(super) const TOKEN_VARIABLE: &str = "TIDINGS_JOIN_TOKEN";

/// The flags that `init` and `join` share.
#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// The node's name, unique in the cluster [default: the host name]
    #[arg(long, value_name = "NAME", visible_alias = "name")]
    pub(super) node: Option<NodeId>,
    /// The directory for the node's settings, certificates and data [default: /etc/tidings and
    /// /var/lib/tidings for root with the package installed, or else ~/.local/state/tidings]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// The address for other nodes; a port alone stands for all interfaces [default: 0.0.0.0:7946]
    #[arg(long, value_name = "ADDR")]
    pub(super) listen: Option<String>,
    /// The address that the node announces to other nodes
    /// [default: that of --listen, or of the route to them]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// The address for clients, or `none` [default: 127.0.0.1:4222]
    #[arg(long, value_name = "ADDR")]
    client: Option<String>,
    /// The address for HTTP, or `none` [default: 127.0.0.1:8222]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Run the node as `tidings start` does, and return. It has no effect on the system's service
    #[arg(long, conflicts_with = "no_start")]
    background: bool,
    /// Only write the files
    #[arg(long)]
    no_start: bool,
    #[arg(from_global)]
    log: Option<String>,
    #[arg(from_global)]
    log_format: LogFormat,
}

impl NodeArgs {
    /// Returns the chosen name, or else derives one from the first label of the host name.
    pub(super) fn name(&self) -> anyhow::Result<NodeId> {
        let of_host = || {
            // An image may have no other program, and macOS has no /proc.
            let of_program = || Some(Command::new("uname").arg("-n").output().ok()?.stdout);
            let host = std::fs::read("/proc/sys/kernel/hostname")
                .ok()
                .or_else(of_program)?;
            name_of_host(&String::from_utf8_lossy(&host))
        };
        let name = self.node.clone().or_else(of_host);
        name.context("the host name cannot be a node's name; choose one with --node")
    }

    /// Returns the configuration that the flags give, and the same for the settings file. Checks the
    /// ports first, so that a node that cannot start writes nothing and uses no token.
    pub(super) fn settings(
        &self,
        place: &Place,
        is_issuer: bool,
    ) -> anyhow::Result<(Config, toml::Table)> {
        let mut given = self.addresses();
        let lone = LoneNode::find(place).and_then(|node| node.listeners);
        if let Some(lone) = &lone {
            ensure!(
                lone.shared || place.settings.exists(),
                "the node of `tidings start` has identities, which new settings would lack; copy its \
                 settings to {}, and repeat this command",
                place.settings.display()
            );
            // Its clients must find it again.
            let [.., client, http] = &mut given;
            let text =
                |addr: Option<SocketAddr>| addr.map_or("none".into(), |addr| addr.to_string());
            client.get_or_insert(text(lone.client));
            http.get_or_insert(text(lone.http));
        }
        let config = SettingsArgs::of_addresses(given.clone()).load_alone()?;
        ensure!(
            config.node.listen.port() != 0,
            "other nodes must know this node's port; --listen needs another one than 0"
        );
        if !self.no_start && !place.settings.exists() {
            if lone.is_none() && self.dir.is_none() && !place.is_of_service() {
                LoneNode::check_none_elsewhere(&config)?;
            }
            let freed = lone
                .iter()
                .flat_map(|lone| [lone.client, lone.http])
                .flatten();
            let freed: Vec<_> = freed.map(|addr| addr.port()).collect();
            addresses::check_ports(&config, is_issuer, &freed)?;
        }
        let keys = ["listen", "advertise", "client", "http"].into_iter();
        let values = keys.zip(given);
        let values = values.filter_map(|(key, text)| Some((key.to_owned(), text?.into())));
        Ok((config, values.collect()))
    }

    /// Fails if the node that is set up already is not the one that the user asks for.
    pub(super) fn check_is(&self, present: &Identity, place: &Place) -> anyhow::Result<()> {
        let (name, dir) = (present.name(), place.dir.display());
        ensure!(
            self.node.as_ref().is_none_or(|node| node == name),
            "{dir} holds node `{name}`; another node on this machine needs its own --dir, --listen, \
             --client and --http. To replace the node, run `{}` first",
            place.command("leave")
        );
        Ok(())
    }

    /// Warns that the flags for addresses have no effect if there are settings.
    pub(super) fn warn_if_ignored(&self, place: &Place) {
        if place.settings.exists() && self.addresses().iter().any(Option::is_some) {
            let settings = place.settings.display();
            output::write_stderr(format_args!(
                "warning: the addresses in {settings} stay as they are; edit the file to change them"
            ));
        }
    }

    /// Whether [`start`](Self::start) would replace this process with the node.
    pub(super) fn starts_in_foreground(&self, place: &Place) -> bool {
        !(self.no_start
            || place.is_supervised()
            || place.is_running()
            || self.is_for_background(place))
    }

    fn is_for_background(&self, place: &Place) -> bool {
        (self.background && !place.is_of_service()) || Background::in_dir(&place.dir).is_locked()
    }

    /// Starts the node, or tells the user how to start it. A running node restarts if it has new seeds.
    pub(super) fn start(&self, place: &Place, has_new_seeds: bool) -> anyhow::Result<()> {
        if self.dir.is_none()
            && self.client.is_none()
            && !place.is_of_service()
            && let Some(client) = Config::default().client
        {
            StateDir::of_environment()?.remember_for(client);
        }
        if self.dir.is_none() && place.bypasses_service() {
            output::write_stderr(
                "This node is your user's own. To set up the system's service, run the command as root.",
            );
        }
        let is_in_background = self.is_for_background(place);
        if let Some(lone) = LoneNode::find(place) {
            lone.retire(place)?;
        } else if has_new_seeds && place.is_running() {
            ensure!(
                !self.no_start && (is_in_background || place.is_supervised()),
                "the node still runs with its old seeds; stop it, and start it again"
            );
            control::stop(place, Signal::TERM)?;
        }
        if place.is_running() {
            output::write_stderr("The node is already running. `tidings nodes` shows the cluster.");
            return Ok(());
        }
        if self.no_start {
            let command = match is_in_background {
                true => place.command("start"),
                false => place.start_command(),
            };
            output::write_stderr(format_args!("To start the node:  {command}"));
            return Ok(());
        }
        if is_in_background {
            return control::start_in_background(place);
        }
        let mut run = Command::new(std::env::current_exe().context("cannot find this program")?);
        run.arg("run").env_remove(TOKEN_VARIABLE);
        run.args(self.log.iter().flat_map(|filter| ["--log", filter]));
        if let Some(format) = self.log_format.to_possible_value() {
            run.args(["--log-format", format.get_name()]);
        }
        control::start(place, run)
    }

    fn addresses(&self) -> [Option<String>; 4] {
        [&self.listen, &self.advertise, &self.client, &self.http].map(Option::clone)
    }
}

fn name_of_host(host: &str) -> Option<NodeId> {
    let label = host.trim().split('.').next()?.to_ascii_lowercase();
    let label = label.replace(|char: char| !char.is_ascii_alphanumeric(), "-");
    label.trim_matches('-').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_become_node_names() {
        let name = |host| name_of_host(host).map(String::from);
        assert_eq!(name("Build_Box7.example.org\n").unwrap(), "build-box7");
        assert_eq!(name("(none)").unwrap(), "none");
        assert_eq!(name("\n"), None);
    }
}
