//! Chooses the addresses that a node binds and advertises.
//!
//! The advertised address is fixed for an incarnation, so a node that starts without a network has
//! to guess it. After a wrong guess, peers reach the node as they reach one behind NAT.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use tidings_transport::Net;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tracing::warn;

use super::config::{Config, PORT};
use super::data_dir;

/// The address to bind, and the one to advertise if it is another.
pub(super) type OwnAddrs = (SocketAddr, Option<SocketAddr>);

/// Chooses the addresses. `remembered` lists the peers that an earlier run has stored.
pub(super) async fn choose(config: &Config, remembered: &[SocketAddr], net: &dyn Net) -> OwnAddrs {
    let mut listen = config.listen;
    if !listen.ip().is_unspecified() {
        return (listen, config.advertise);
    }
    let seeds = join_all(config.seeds.iter().map(|seed| look_up(seed.as_str(), net))).await;
    let seeds: Vec<_> = seeds.into_iter().flatten().collect();
    let advertise = match config.advertise {
        Some(given) => given,
        None => (own_ip(config, &seeds, remembered, net).await, listen.port()).into(),
    };
    // A socket for IPv4 does not reach IPv6, but one for `::` reaches both.
    let has_ipv6 = net.has_addr((Ipv6Addr::UNSPECIFIED, 0).into());
    if advertise.is_ipv6() || has_ipv6 && seeds.iter().any(SocketAddr::is_ipv6) {
        listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    (listen, Some(advertise))
}

async fn own_ip(
    config: &Config,
    seeds: &[SocketAddr],
    remembered: &[SocketAddr],
    net: &dyn Net,
) -> IpAddr {
    let mut found = source(&[seeds, &FAR_AWAY].concat(), net);
    // A closed network may have routes only to its proxy, or to peers.
    if found.is_none()
        && let Some(proxy) = &config.links.proxy
    {
        let addr = look_up(&proxy.host_and_port(), net).await;
        found = source(addr.as_slice(), net);
    }
    let to_peers = || source(remembered, net).filter(|ip| !ip.is_loopback());
    found.or_else(to_peers).unwrap_or_else(|| {
        let last = config.data_dir.as_deref().and_then(load);
        let assumed = last.unwrap_or(Ipv4Addr::LOCALHOST.into());
        warn!(
            %assumed,
            "no route shows this machine's address; the node joins its cluster when a network \
             appears. If the machine is online, set `advertise` (--advertise)"
        );
        assumed
    })
}

/// Returns whether the machine has neither a default route nor a route to any of these addresses.
pub(super) fn is_offline(targets: &[SocketAddr], net: &dyn Net) -> bool {
    source(&[targets, &FAR_AWAY].concat(), net).is_none()
}

/// Returns this machine's address on the route to the first target that has one. Loopback comes
/// last, because it is right only for a cluster on one machine.
fn source(targets: &[SocketAddr], net: &dyn Net) -> Option<IpAddr> {
    let sources = targets.iter().filter_map(|to| net.source_addr(*to).ok());
    sources.min_by_key(IpAddr::is_loopback)
}

/// Returns one address of a host: if possible one with a route, and IPv4.
async fn look_up(host: &str, net: &dyn Net) -> Option<SocketAddr> {
    let addrs = timeout(STARTUP_LOOKUP_MAX, lookup_host(host))
        .await
        .ok()?
        .ok()?;
    addrs.min_by_key(|addr| (net.source_addr(*addr).is_err(), addr.is_ipv6()))
}

/// Remembers the advertised address for a later start without a network.
pub(super) async fn store(data_dir: PathBuf, ip: IpAddr) {
    if load(&data_dir) != Some(ip) {
        data_dir::store(&data_dir.join(FILE), format!("{ip}\n").into()).await;
    }
}

fn load(data_dir: &Path) -> Option<IpAddr> {
    let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
    text.trim().parse().ok()
}

const FILE: &str = "address";
/// How long a slow name server may delay the start.
const STARTUP_LOOKUP_MAX: Duration = Duration::from_secs(1);
/// Addresses for documentation (RFC 5737, RFC 3849), which no machine has. They are reached through
/// the default route. Nothing is ever sent there.
const FAR_AWAY: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), PORT),
    SocketAddr::new(
        IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
        PORT,
    ),
];

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use quinn::{AsyncUdpSocket, Runtime};

    use super::*;

    /// A machine with these addresses, and a default route for each that is not loopback.
    #[derive(Debug)]
    struct Machine(&'static [&'static str]);

    impl Net for Machine {
        fn source_addr(&self, target: SocketAddr) -> io::Result<IpAddr> {
            let kind = |ip: IpAddr| (ip.is_ipv4(), ip.is_loopback());
            let mut ips = self.0.iter().map(|ip| ip.parse().unwrap());
            let source = ips.find(|ip| kind(*ip) == kind(target.ip()));
            source.ok_or(io::ErrorKind::NetworkUnreachable.into())
        }

        fn open(&self, _: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
            unreachable!()
        }

        fn runtime(&self) -> Arc<dyn Runtime> {
            unreachable!()
        }

        fn unix_time(&self) -> Duration {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn node_that_listens_everywhere_announces_the_address_that_leads_out() {
        const ALL: &[&str] = &["127.0.0.1", "10.0.0.5", "::1", "2001:db8::5"];
        for (ips, seed, expected) in [
            (ALL, None, ["0.0.0.0", "10.0.0.5"]),
            (ALL, Some("[2001:db8::2]:1"), ["::", "2001:db8::5"]),
            (&ALL[2..], None, ["::", "2001:db8::5"]),
            (ALL, Some("127.0.0.2:1"), ["0.0.0.0", "10.0.0.5"]),
            (&ALL[..1], Some("127.0.0.2:1"), ["0.0.0.0", "127.0.0.1"]),
            (&ALL[..1], Some("10.0.0.2:1"), ["0.0.0.0", "127.0.0.1"]),
        ] {
            let config = Config {
                seeds: seed.iter().map(|seed| seed.parse().unwrap()).collect(),
                ..Config::default()
            };
            let (listen, advertise) = choose(&config, &[], &Machine(ips)).await;
            let chosen = [listen, advertise.unwrap()].map(|addr| addr.ip().to_string());
            assert_eq!(chosen, expected, "{ips:?} {seed:?}");
        }
    }
}
