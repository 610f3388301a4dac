use std::net::SocketAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use crate::addresses::Addresses;
use crate::certificates::node_name;
use crate::contender::Contender;
use crate::link::network::{Layout, Network};
use crate::outcome::{Counters, Outcome};
use crate::processes::{Process, Processes};
use crate::sockets::client::Client;
use crate::sockets::counters;
use crate::sockets::server_program::ServerProgram;
use crate::usage::ProcessUsage;

/// How long a server may take until it answers its first client.
const START_MAX: Duration = Duration::from_secs(30);
/// The kernel counts processor time coarsely, so idle nodes are measured for this many rounds' time.
const REST_ROUNDS: u32 = 5;

/// The running nodes of one server. Dropping this ends them.
#[derive(Debug)]
pub(crate) struct RunningServers {
    contender: Contender,
    nodes: Vec<Process>,
    addresses: Vec<Addresses>,
    network: Option<Network>,
}

impl RunningServers {
    /// Starts some nodes, and returns when each answers clients. It does not wait until they
    /// have found each other. With a network, each node and its clients use one of the hosts.
    pub(crate) fn start(
        program: &ServerProgram,
        processes: &Processes,
        nodes: usize,
        network: Option<Network>,
        dir: &Path,
    ) -> Result<Self> {
        let mut servers = Self {
            contender: program.contender,
            nodes: Vec::new(),
            addresses: match &network {
                Some(network) => network
                    .node_ips()
                    .iter()
                    .copied()
                    .map(Addresses::on_own_host)
                    .collect(),
                None => Addresses::free(nodes)?,
            },
            network,
        };
        for number in 0..servers.addresses.len() {
            servers.start_node(number, program, processes, dir)?;
        }
        Ok(servers)
    }

    /// Starts a node that is not running, and returns when it answers clients.
    pub(crate) fn start_node(
        &mut self,
        number: usize,
        program: &ServerProgram,
        processes: &Processes,
        dir: &Path,
    ) -> Result<()> {
        let has_hub = self
            .network
            .as_ref()
            .is_some_and(|network| network.layout == Layout::Hub);
        let command = program.command(number, &self.addresses, has_hub, dir)?;
        let log = dir.join(node_name(number)).with_extension("log");
        let node = self.on_host(number, |addresses| {
            let node = processes.start(command, &log)?;
            wait_for(&node, addresses.client)
                .with_context(|| format!("the server did not start; its log:\n{}", node.log()))?;
            Ok(node)
        })?;
        self.nodes.insert(number, node);
        Ok(())
    }

    /// Ends a node with SIGKILL. Start it again before you kill another or ask for the usage.
    pub(crate) fn kill(&mut self, number: usize) {
        self.nodes.remove(number);
    }

    pub(crate) fn contender(&self) -> Contender {
        self.contender
    }

    /// Returns the address for the clients of a node on loopback.
    pub(crate) fn address(&self, number: usize) -> SocketAddr {
        self.addresses[number].client
    }

    /// Connects a client to a node.
    pub(crate) fn connect(&self, number: usize) -> Result<Client> {
        self.on_host(number, |addresses| Client::connect(addresses.client))
    }

    /// Connects a client to a node, as [`Client::subscribe`] does.
    pub(crate) fn subscribe(&self, number: usize, topic: &str) -> Result<Client> {
        self.on_host(number, |addresses| {
            Client::subscribe(addresses.client, topic)
        })
    }

    /// Returns the network between the nodes, unless they use loopback.
    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Returns the usage of each node. Fails if a node has ended.
    pub(crate) fn usage(&self) -> Result<Vec<ProcessUsage>> {
        self.nodes.iter().map(Process::usage).collect()
    }

    /// Lets the nodes finish their work for a round's time, and then measures the share of a core that
    /// they use together. `rest` lets a given time pass.
    pub(crate) fn cpu_percent_at_rest(
        &self,
        round: Duration,
        mut rest: impl FnMut(Duration) -> Result<()>,
    ) -> Result<f64> {
        rest(round)?;
        let before = self.usage()?;
        let start = Instant::now();
        rest(round * REST_ROUNDS)?;
        let mut outcome = Outcome::default();
        outcome.set_usage(&before, &self.usage()?);
        Ok(100.0 * outcome.cpu_seconds / start.elapsed().as_secs_f64())
    }

    /// Returns the sums of the losses that the nodes themselves count.
    pub(crate) fn counters(&self) -> Result<Counters> {
        let mut sum = Counters::new();
        for number in 0..self.nodes.len() {
            let ask = |addresses: Addresses| counters::ask(self.contender, addresses.http);
            for (name, count) in self.on_host(number, ask)? {
                *sum.entry(name).or_default() += count;
            }
        }
        Ok(sum)
    }

    /// Runs `work` on the host of a node, with the node's addresses.
    fn on_host<T: Send>(
        &self,
        number: usize,
        work: impl FnOnce(Addresses) -> Result<T> + Send,
    ) -> Result<T> {
        let addresses = self.addresses[number];
        match &self.network {
            Some(network) => network.hosts[number].run(|| work(addresses)),
            None => work(addresses),
        }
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
