use std::net::SocketAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use crate::addresses::Addresses;
use crate::certificates::node_name;
use crate::contender::Contender;
use crate::outcome::Counters;
use crate::processes::{Process, Processes};
use crate::sockets::client::Client;
use crate::sockets::counters;
use crate::sockets::server_program::ServerProgram;
use crate::usage::ProcessUsage;

/// How long a server may take until it answers its first client.
const START_MAX: Duration = Duration::from_secs(30);

/// The running nodes of one server. Dropping this ends them.
#[derive(Debug)]
pub(crate) struct RunningServers {
    contender: Contender,
    nodes: Vec<Process>,
    addresses: Vec<Addresses>,
}

impl RunningServers {
    /// Starts one or two nodes, and returns when each answers clients. It does not wait until they
    /// have found each other.
    pub(crate) fn start(
        program: &ServerProgram,
        processes: &Processes,
        nodes: usize,
        dir: &Path,
    ) -> Result<Self> {
        let addresses = Addresses::free(nodes)?;
        let start = |number| {
            let log = dir.join(node_name(number)).with_extension("log");
            let node = processes.start(program.command(number, &addresses, dir)?, &log)?;
            wait_for(&node, addresses[number].client)
                .with_context(|| format!("the server did not start; its log:\n{}", node.log()))?;
            Ok(node)
        };
        Ok(Self {
            contender: program.contender,
            nodes: (0..nodes).map(start).collect::<Result<_>>()?,
            addresses,
        })
    }

    /// Returns the address of a node for clients.
    pub(crate) fn client(&self, number: usize) -> SocketAddr {
        self.addresses[number].client
    }

    /// Returns the usage of each node. Fails if a node has ended.
    pub(crate) fn usage(&self) -> Result<Vec<ProcessUsage>> {
        self.nodes.iter().map(Process::usage).collect()
    }

    /// Returns the sums of the losses that the nodes themselves count.
    pub(crate) fn counters(&self) -> Result<Counters> {
        let mut sum = Counters::new();
        for addresses in &self.addresses {
            for (name, count) in counters::ask(self.contender, addresses.http)? {
                *sum.entry(name).or_default() += count;
            }
        }
        Ok(sum)
    }
}

fn wait_for(node: &Process, address: SocketAddr) -> Result<()> {
    let start = Instant::now();
    while let Err(error) = Client::connect(address) {
        ensure!(!node.has_ended(), "the process has exited");
        ensure!(start.elapsed() < START_MAX, "{error:#}");
        sleep(Duration::from_millis(20));
    }
    Ok(())
}
