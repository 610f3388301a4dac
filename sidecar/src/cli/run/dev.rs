use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};
use tidings::LocalCluster;
use tidings_servers::listeners::descriptors;
use tidings_servers::{Config, Sidecar};
use tracing::warn;

use crate::cli::output::{self, or_dash, table};
use crate::cli::signals::StopSignals;

/// Run a whole cluster in this process, to try things out
///
/// Its jobs, messages and certificates exist only in memory. All addresses are on loopback.
#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: u16,
    /// The first node's port for clients; the other nodes take the following ones.
    /// 0 stands for any free ports [default: from 4222 on, or others if these are taken]
    #[arg(long, value_name = "PORT")]
    client_port: Option<u16>,
    /// The same for HTTP [default: from 8222 on, or others if these are taken]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Print the nodes and their addresses as JSON, on one line
    #[arg(long)]
    json: bool,
}

/// How long the nodes may take to see each other.
const JOIN_MAX: Duration = Duration::from_secs(30);

/// Runs the cluster until a signal arrives.
pub(crate) async fn dev(args: &DevArgs) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::listen()?;
    // If the limit cannot be raised, the nodes serve fewer clients.
    let _ = descriptors::raise();
    let start = async {
        let cluster = LocalCluster::start(args.nodes.into()).await?;
        let mut sidecars = Vec::new();
        for (number, node) in (0..).zip(cluster.nodes()) {
            let config = Config {
                client: Some(listener(args.client_port, 4222, number)?),
                http: Some(listener(args.http_port, 8222, number)?),
                ..Config::default()
            };
            sidecars.push(Sidecar::open(node.clone(), &config).await?);
        }
        cluster.joined(JOIN_MAX).await?;
        anyhow::Ok((cluster, sidecars))
    };
    let (cluster, sidecars) = tokio::select! {
        started = start => started.context("the cluster did not start")?,
        stop = signals.next() => return Ok(stop.exit_code()),
    };
    output::write_stdout(match args.json {
        true => format!("{}\n", Value::from_iter(sidecars.iter().map(to_json))),
        false => welcome(&sidecars),
    })?;
    if args.json {
        warn!("these nodes keep jobs and messages only in memory; `tidings run` stores them");
    }
    signals.next().await;
    tokio::select! {
        () = cluster.leave() => Ok(ExitCode::SUCCESS),
        stop = signals.next() => Ok(stop.exit_code()),
    }
}

/// Returns the address of a listener of the node with this number, counted from 0.
fn listener(first: Option<u16>, usual: u16, number: u16) -> anyhow::Result<SocketAddr> {
    let port = match first {
        None if TcpListener::bind((Ipv4Addr::LOCALHOST, usual + number)).is_ok() => usual + number,
        // Port 0 stands for any free port.
        None | Some(0) => 0,
        Some(first) => first
            .checked_add(number)
            .with_context(|| format!("there are too few ports from {first} on"))?,
    };
    Ok((Ipv4Addr::LOCALHOST, port).into())
}

fn to_json(sidecar: &Sidecar) -> Value {
    json!({
        "node": sidecar.node().name(),
        "client": sidecar.client_addr(),
        "http": sidecar.http_addr(),
        "addr": sidecar.node().addr(),
    })
}

fn welcome(sidecars: &[Sidecar]) -> String {
    let mut welcome = table(&["NODE", "CLIENTS", "HTTP", "PEERS"], sidecars, |sidecar| {
        let node = sidecar.node();
        let addrs = [sidecar.client_addr(), sidecar.http_addr(), node.addr()];
        [vec![node.name().to_string()], addrs.map(or_dash).to_vec()].concat()
    });
    if let (Some(first), Some(last)) = (sidecars.first(), sidecars.last()) {
        welcome += &format!(
            "\nIn other terminals:\n  \
             tidings sub --server {} 'weather.>'\n  \
             tidings pub --server {} weather.sf sunny\n  \
             tidings topics --http {}\n\
             Ctrl-C ends all nodes. They keep jobs and messages only in memory; `tidings run` stores them.\n",
            or_dash(last.client_addr()),
            or_dash(first.client_addr()),
            or_dash(first.http_addr()),
        );
    }
    welcome
}
