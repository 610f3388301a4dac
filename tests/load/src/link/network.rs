//! Sets up the two hosts with their devices, addresses and routes, and the wire between them.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use tappers::Tun;

use crate::link::host::{Host, ip};
use crate::link::model::Conditions;
use crate::link::wire::{MTU, Wire};

/// The addresses of the hosts, from the range for benchmarks.
pub(crate) const IPS: [Ipv4Addr; 2] = [Ipv4Addr::new(198, 18, 0, 1), Ipv4Addr::new(198, 18, 0, 2)];
/// How many packets a device holds until the wire reads them. It drops further ones, so this
/// exceeds any burst: only the model may drop packets.
const DEVICE_QUEUE_PACKETS: usize = 30_000;

/// Two hosts that reach only each other.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) hosts: [Host; 2],
    wire: Wire,
}

impl Network {
    /// Creates the hosts and their link. `tcp` is the kernel's name of a congestion controller, and
    /// the seed chooses the packets that are lost.
    pub(crate) fn create(conditions: Conditions, tcp: &str, seed: u64) -> Result<Self> {
        let hosts = [Host::create()?, Host::create()?];
        let devices = [
            hosts[0].run(|| add_device(IPS[0], IPS[1], tcp))?,
            hosts[1].run(|| add_device(IPS[1], IPS[0], tcp))?,
        ];
        let wire = Wire::start(devices, conditions, seed);
        Ok(Self { hosts, wire })
    }

    /// Changes the conditions of the link. Fails if the link has stopped.
    pub(crate) fn change(&self, conditions: Conditions) -> Result<()> {
        self.wire.change(conditions)
    }
}

fn add_device(local: Ipv4Addr, peer: Ipv4Addr, tcp: &str) -> Result<Tun> {
    let mut device = Tun::new().context("create a device with /dev/net/tun")?;
    device.set_nonblocking(true)?;
    let name = device.name()?.name();
    let name = name.display();
    ip(&format!("address add {local}/32 dev {name}"))?;
    ip(&format!(
        "link set {name} mtu {MTU} txqueuelen {DEVICE_QUEUE_PACKETS} up"
    ))?;
    // The route names the controller, so that the machine's default does not affect the figures.
    ip(&format!("route add {peer} dev {name} congctl {tcp}"))
        .with_context(|| format!("use {tcp} for TCP; try modprobe tcp_{tcp}"))?;
    Ok(device)
}
