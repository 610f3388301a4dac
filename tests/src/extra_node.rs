use std::path::Path;

use anyhow::{Result, ensure};

use crate::{Cluster, Http, Program, binary, isolated, tidings};

/// An additional node that shares the network namespace of a cluster's node. It has its own ports,
/// name and certificate.
#[derive(Debug)]
pub struct ExtraNode {
    /// The node's process.
    pub program: Program,
    /// The node's address for peers.
    pub cluster: String,
    http: String,
}

impl ExtraNode {
    /// Starts the node in the network of the node `host`, with the nodes `seeds` as its seeds.
    ///
    /// Extra nodes of one host need different values of `slot`, from 0 to 49.
    pub fn start(
        cluster: &Cluster,
        (host, slot): (usize, u16),
        name: &str,
        tls: &Path,
        seeds: &[usize],
    ) -> Result<Self> {
        let host = cluster.node(host)?;
        let at = |port: u16| host.cluster.replace(":7946", &format!(":{}", port + slot));
        let mut command = isolated("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", host.ns))
            .arg(binary())
            .args(["run", "--name", name, "--cluster", cluster.name()])
            .args(["--listen", &at(7950), "--client", &at(4250)])
            .args(["--http", &at(8250), "--admit", "everybody"])
            .args(["--data-dir=none", "--tls-dir"])
            .arg(tls);
        for &seed in seeds {
            command.args(["--seed", &cluster.node(seed)?.cluster]);
        }
        Ok(Self {
            program: Program::start(command)?,
            cluster: at(7950),
            http: at(8250),
        })
    }

    /// Returns an HTTP client of this node.
    pub fn http(&self) -> Result<Http> {
        Http::new(&self.http)
    }
}

/// Creates an authority for a cluster with this name.
pub fn create_authority(cluster: &str, directory: &Path) -> Result<()> {
    let directory = directory.to_string_lossy();
    run(&[
        "tls",
        "ca",
        "create",
        "--cluster",
        cluster,
        "--dir",
        &directory,
    ])
}

/// Creates a node's certificate with the authority in the directory `ca`. `more` are further
/// arguments of `tidings tls cert create`.
pub fn create_certificate(ca: &Path, directory: &Path, node: &str, more: &[&str]) -> Result<()> {
    let (ca, directory) = (ca.to_string_lossy(), directory.to_string_lossy());
    let create = [
        "tls", "cert", "create", "--node", node, "--ca-dir", &ca, "--dir", &directory,
    ];
    run(&[&create, more].concat())
}

/// Revokes a node with the authority in the directory `ca`.
pub fn revoke(ca: &Path, node: &str) -> Result<()> {
    let ca = ca.to_string_lossy();
    run(&["tls", "revoke", "--node", node, "--ca-dir", &ca])
}

fn run(arguments: &[&str]) -> Result<()> {
    let output = tidings(arguments).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "tidings {arguments:?}: {errors}");
    Ok(())
}
