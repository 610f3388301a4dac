//! The servers that are compared, and the commands that run them: alone, or as a node of a
//! cluster.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::addresses::Addresses;
use crate::certificates::node_name;
use crate::contender::Contender;
use crate::link::network::HUB;

/// The tag of the two nats-servers that store the stream of jobs.
pub(crate) const STREAM_TAG: &str = "stream";

/// A server to measure, and the path of its program.
#[derive(Debug, Clone)]
pub(crate) struct ServerProgram {
    pub(crate) contender: Contender,
    pub(crate) program: PathBuf,
    /// Whether two nats-servers encrypt their connection. Tidings nodes always do.
    pub(crate) tls: bool,
    /// The directory in which each node gets a data directory. With it, nats-server runs JetStream.
    pub(crate) data: Option<PathBuf>,
    /// When JetStream syncs. Tidings syncs each job, and the history once a second.
    pub(crate) sync_interval: &'static str,
}

impl ServerProgram {
    /// Returns the command that runs one of the nodes with these addresses.
    ///
    /// `dir` contains the certificates. The node's configuration is written there. If the cluster
    /// `has_hub`, the other nats-servers are leaf nodes of it.
    pub(crate) fn command(
        &self,
        number: usize,
        addresses: &[Addresses],
        has_hub: bool,
        dir: &Path,
    ) -> Result<Command> {
        let mine = addresses[number];
        let others = || addresses.iter().map(|a| a.peer).filter(|p| *p != mine.peer);
        let data = self.data.as_ref().map(|data| data.join(node_name(number)));
        match self.contender {
            Contender::Tidings => {
                let mut command = without_settings(&self.program);
                command
                    .args(["run", "--log", "warn", "--name", &node_name(number)])
                    .args(["--client", &mine.client.to_string()])
                    .args(["--http", &mine.http.to_string()]);
                if addresses.len() > 1 {
                    let certificate = dir.join(node_name(number));
                    command.arg("--tls-dir").arg(certificate);
                    command.args(["--listen", &mine.peer.to_string()]);
                }
                command
                    .arg("--data-dir")
                    .arg(data.unwrap_or_else(|| "none".into()));
                for other in others() {
                    command.args(["--seed", &other.to_string()]);
                }
                Ok(command)
            }
            Contender::NatsServer | Contender::NatsServerTls => {
                let mut settings = format!(
                    "server_name: {}\nlisten: \"{}\"\nhttp: \"{}\"\n",
                    node_name(number),
                    mine.client,
                    mine.http
                );
                if let Some(data) = &data {
                    writeln!(
                        settings,
                        "jetstream {{\nstore_dir: {data:?}\nsync_interval: {}\n}}",
                        self.sync_interval
                    )?;
                    if number < 2 {
                        writeln!(settings, "server_tags: [{STREAM_TAG}]")?;
                    }
                }
                if has_hub {
                    // Unlike routes, leaf nodes compress by default, and the payloads are mostly zeros.
                    let (hub, tls) = (addresses[HUB].peer, self.tls_settings(number, dir));
                    let common = format!("compression: off\n{tls}");
                    let role = match number {
                        HUB => format!("listen: \"{hub}\"\n{common}"),
                        _ => format!("remotes: [{{\nurl: \"nats://{hub}\"\n{common}}}]\n"),
                    };
                    writeln!(settings, "leafnodes {{\n{role}}}")?;
                } else if addresses.len() > 1 {
                    // Only one side dials. Routes that cross on a long link are closed as
                    // duplicates, and the servers may then take long to connect. But
                    // JetStream does not start on a server that has no routes.
                    let dialled = if data.is_some() {
                        addresses.len()
                    } else {
                        number
                    };
                    let routes: Vec<_> = others()
                        .take(dialled)
                        .map(|o| format!("\"nats://{o}\""))
                        .collect();
                    let (routes, tls) = (routes.join(", "), self.tls_settings(number, dir));
                    let listen = mine.peer;
                    writeln!(
                        settings,
                        "cluster {{\nname: load\nlisten: \"{listen}\"\nroutes: [{routes}]\n{tls}}}"
                    )?;
                }
                let file = dir.join(format!("nats-{}.conf", node_name(number)));
                fs::write(&file, settings)?;
                let mut command = Command::new(&self.program);
                command.arg("--config").arg(file);
                Ok(command)
            }
            Contender::Relay if addresses.len() > 1 => {
                let mut command = Command::new(&self.program);
                command.arg("quic-relay").arg(dir.join(node_name(number)));
                command
                    .args([mine.client, mine.peer, addresses[0].peer].map(|addr| addr.to_string()));
                Ok(command)
            }
            Contender::Relay => {
                let mut command = Command::new(&self.program);
                command.args(["relay", &mine.client.to_string()]);
                Ok(command)
            }
            other => bail!("{} is not a server", other.name()),
        }
    }

    fn tls_settings(&self, number: usize, dir: &Path) -> String {
        if !self.tls {
            return String::new();
        }
        let dir = dir.join(node_name(number));
        let file = |name| format!("{:?}", dir.join(name));
        // The certificates name the nodes, and not the address of loopback.
        format!(
            "tls {{\ncert_file: {}\nkey_file: {}\nca_file: {}\ninsecure: true\n}}\n",
            file("node.pem"),
            file("node-key.pem"),
            file("ca.pem")
        )
    }
}

/// Returns a command that does not inherit settings from our environment.
fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (key, _) in std::env::vars_os() {
        let name = key.to_string_lossy().to_uppercase();
        if name.starts_with("TIDINGS_") || name.ends_with("_PROXY") {
            command.env_remove(key);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(tls: bool, nodes: usize) -> String {
        let dir = tempfile::tempdir().unwrap();
        let nats = ServerProgram {
            contender: Contender::NatsServer,
            program: "nats-server".into(),
            tls,
            data: None,
            sync_interval: "always",
        };
        let addresses = Addresses::free(nodes).unwrap();
        nats.command(nodes - 1, &addresses, false, dir.path())
            .unwrap();
        fs::read_to_string(dir.path().join(format!("nats-n{nodes}.conf"))).unwrap()
    }

    #[test]
    fn nats_servers_get_routes_only_in_a_cluster_and_tls_only_on_request() {
        assert!(!settings(true, 1).contains("cluster"));
        let plain = settings(false, 2);
        assert!(plain.contains("routes: [\"nats://127.") && !plain.contains("tls"));
        assert!(settings(true, 2).contains("/n2/node-key.pem\""));
    }
}
