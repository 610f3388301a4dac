use std::net::{Ipv4Addr, SocketAddr};

use parking_lot::Mutex;
use tidings_identity::NodeId;

use crate::{Proxy, TcpPath};

/// The host names of the seeds, one entry for each. The transport dials addresses, but many proxies
/// connect only to names.
#[derive(Debug, Default)]
pub(crate) struct SeedNames(Mutex<Vec<SeedName>>);

#[derive(Debug, Clone)]
struct SeedName {
    name: String,
    addrs: Vec<SocketAddr>,
    /// An unspecified address that stands for the name. QUIC refuses it, so no packet goes there.
    stand_in: SocketAddr,
    /// The node that answered last. It may advertise an address that the name does not resolve to.
    node: Option<NodeId>,
}

impl SeedName {
    fn has(&self, addr: SocketAddr) -> bool {
        self.stand_in == addr || self.addrs.contains(&addr)
    }
}

impl SeedNames {
    /// Records the addresses of a name, and returns its stand-in.
    pub(crate) fn record(&self, name: &str, addrs: &[SocketAddr]) -> Option<SocketAddr> {
        let mut seeds = self.0.lock();
        if let Some(seed) = seeds.iter_mut().find(|seed| seed.name == name) {
            seed.addrs = addrs.to_vec();
            return Some(seed.stand_in);
        }
        let stand_in = (Ipv4Addr::UNSPECIFIED, u16::try_from(seeds.len() + 1).ok()?).into();
        seeds.push(SeedName {
            name: name.to_owned(),
            addrs: addrs.to_vec(),
            stand_in,
            node: None,
        });
        Some(stand_in)
    }

    pub(crate) fn record_answer(&self, addr: SocketAddr, node: &NodeId) {
        for seed in self.0.lock().iter_mut().filter(|seed| seed.has(addr)) {
            seed.node = Some(node.clone());
        }
    }

    /// Returns the TCP paths to an address. `advertised` returns the address of a peer.
    pub(crate) fn paths(
        &self,
        addr: SocketAddr,
        proxy: Option<&Proxy>,
        advertised: impl Fn(&NodeId) -> Option<SocketAddr>,
    ) -> Vec<TcpPath> {
        let seeds = self.0.lock().clone();
        let resolved = seeds.iter().find(|seed| seed.has(addr));
        let has_led_there =
            |seed: &&SeedName| seed.node.as_ref().and_then(&advertised) == Some(addr);
        let seed = resolved.or_else(|| seeds.iter().find(has_led_there));
        let mut paths = TcpPath::all(addr, seed.map(|seed| &*seed.name), proxy);
        // A name that may lead to another node comes last.
        if resolved.is_none_or(|seed| seed.addrs.len() > 1) {
            paths.sort_by_key(|path| path.proxy.as_ref().is_some_and(Proxy::asks_for_name));
        }
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_redialled_by_the_name_under_which_it_has_answered() {
        let names = SeedNames::default();
        let proxy: Proxy = "proxy:1".parse().unwrap();
        let private = "10.0.0.1:7946".parse().unwrap();
        let last = |addr| {
            names
                .paths(addr, Some(&proxy), |_| Some(private))
                .pop()
                .unwrap()
                .proxy
        };
        names.record("other:443", &[]);
        let stand_in = names.record("hub:443", &[]).unwrap();
        assert_eq!(last(stand_in), Some(proxy.asking_for("hub:443")));
        assert_eq!(last(private), None);
        names.record_answer(stand_in, &"n1".parse().unwrap());
        assert_eq!(last(private), last(stand_in));
    }
}
