//! Chooses and checks the addresses of a new node.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Context;
use tidings::config::{Net, SystemNet};
use tidings_servers::Config;
use tidings_servers::listeners::PortTaken;

/// Fails if another program has one of the node's ports. The `freed` ones will be free in time.
pub(super) fn check_ports(config: &Config, is_issuer: bool, freed: &[u16]) -> anyhow::Result<()> {
    let listen = config.node.listen;
    let explain = |error: io::Error, taken: PortTaken| match error.kind() {
        ErrorKind::AddrInUse => taken.into(),
        _ => anyhow::Error::new(error).context(format!("cannot listen on {listen} (--listen)")),
    };
    UdpSocket::bind(listen).map_err(|error| explain(error, PortTaken::udp(listen)))?;
    if is_issuer {
        TcpListener::bind(listen).map_err(|error| explain(error, PortTaken::tcp(listen)))?;
    }
    for (flag, addr) in [("--client", config.client), ("--http", config.http)] {
        if let Some(addr) = addr.filter(|addr| !freed.contains(&addr.port())) {
            let advice = || format!("cannot listen on {addr}; choose another address with {flag}");
            TcpListener::bind(addr).with_context(advice)?;
        }
    }
    Ok(())
}

/// Returns the address at which other machines reach a node with these settings.
pub(super) fn reachable(config: &tidings::Config) -> SocketAddr {
    let mut listen = config.listen;
    if listen.ip().is_unspecified() {
        listen.set_ip(default_source().unwrap_or_else(first_interface));
    }
    config.advertise.unwrap_or(listen)
}

/// Returns the address of this machine on its default route.
pub(super) fn default_source() -> Option<IpAddr> {
    // These addresses are reserved for documentation, and nothing is sent to them.
    let source = |far: &str| SystemNet.source_addr(far.parse().ok()?).ok();
    source("192.0.2.1:1").or_else(|| source("[2001:db8::1]:1"))
}

/// Returns an address of a machine without a default route. IPv4 comes first and loopback last.
fn first_interface() -> IpAddr {
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|interface| !interface.is_loopback() && !interface.is_link_local());
    let best = interfaces
        .iter()
        .min_by_key(|interface| (!interface.is_oper_up(), interface.ip().is_ipv6()));
    best.map_or(Ipv4Addr::LOCALHOST.into(), if_addrs::Interface::ip)
}
