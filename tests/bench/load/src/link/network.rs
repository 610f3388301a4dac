//! Sets up the hosts with their devices, addresses and routes, and the wires between them.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use tappers::Tun;

use crate::link::host::{Host, ip};
use crate::link::model::Conditions;
use crate::link::wire::{MTU, Wire};

/// The addresses of the hosts, from the range for benchmarks.
const IPS: [Ipv4Addr; 3] = [
    Ipv4Addr::new(198, 18, 0, 1),
    Ipv4Addr::new(198, 18, 0, 2),
    Ipv4Addr::new(198, 18, 0, 3),
];
/// The number of the third host.
pub(crate) const HUB: usize = 2;
/// How many packets a device holds until the wire reads them. It drops further ones, so this
/// exceeds any burst: only the model may drop packets.
const DEVICE_QUEUE_PACKETS: usize = 30_000;

/// The way in which the two hosts with clients are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// By one link.
    Pair,
    /// By two links and a third host, whose kernel forwards their packets.
    Router,
    /// By two links and a third host, which forwards nothing but runs a node.
    Hub,
}

/// Two or three hosts that reach only each other.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) layout: Layout,
    pub(crate) hosts: Vec<Host>,
    wires: Vec<Wire>,
}

impl Network {
    /// Creates the hosts and their links. `tcp` is the kernel's name of a congestion controller, and
    /// the seed chooses the packets that are lost.
    pub(crate) fn create(
        layout: Layout,
        conditions: Conditions,
        tcp: &str,
        seed: u64,
    ) -> Result<Self> {
        let (hosts, links): (_, &[_]) = match layout {
            Layout::Pair => (2, &[(0, 1)]),
            Layout::Router | Layout::Hub => (3, &[(0, HUB), (1, HUB)]),
        };
        let hosts = (0..hosts)
            .map(|_| Host::create())
            .collect::<Result<Vec<_>>>()?;
        let wire = |&(a, b): &(usize, usize)| {
            let beyond = (layout == Layout::Router).then_some(IPS[1 - a]);
            let reached: Vec<_> = beyond.into_iter().chain([IPS[b]]).collect();
            let devices = [
                hosts[a].run(|| add_device(IPS[a], &reached, tcp))?,
                hosts[b].run(|| add_device(IPS[b], &[IPS[a]], tcp))?,
            ];
            Ok(Wire::start(devices, conditions, seed))
        };
        let wires = links.iter().map(wire).collect::<Result<_>>()?;
        if let Some(third) = hosts.get(HUB) {
            let forwards = u8::from(layout == Layout::Router).to_string();
            third.run(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", forwards)?))?;
        }
        Ok(Self {
            layout,
            hosts,
            wires,
        })
    }

    /// Returns the addresses of the hosts that run nodes.
    pub(crate) fn node_ips(&self) -> &'static [Ipv4Addr] {
        match self.layout {
            Layout::Pair | Layout::Router => &IPS[..HUB],
            Layout::Hub => &IPS,
        }
    }

    /// Changes the conditions of all links. Fails if one has stopped.
    pub(crate) fn change(&self, conditions: Conditions) -> Result<()> {
        self.wires
            .iter()
            .try_for_each(|wire| wire.change(conditions))
    }
}

fn add_device(local: Ipv4Addr, peers: &[Ipv4Addr], tcp: &str) -> Result<Tun> {
    let mut device = Tun::new().context("create a device with /dev/net/tun")?;
    device.set_nonblocking(true)?;
    let name = device.name()?.name();
    let name = name.display();
    ip(&format!("address add {local}/32 dev {name}"))?;
    ip(&format!(
        "link set {name} mtu {MTU} txqueuelen {DEVICE_QUEUE_PACKETS} up"
    ))?;
    for peer in peers {
        // The route names the controller, so that the machine's default does not affect the figures.
        ip(&format!("route add {peer} dev {name} congctl {tcp}"))
            .with_context(|| format!("use {tcp} for TCP; try modprobe tcp_{tcp}"))?;
    }
    Ok(device)
}
