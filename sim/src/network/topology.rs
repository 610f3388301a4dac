use serde::{Deserialize, Serialize};

/// The limits of a network that last for a whole run: NATs, blocked UDP, and pairs of hosts without a path.
///
/// Host 0 is the *hub*: every other host can dial it. So each two hosts have a path of one hop, and
/// the oracles owe delivery as in a whole network.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Topology {
    /// The hosts behind a NAT that keeps their port. Two such hosts can open a direct path together.
    pub behind_nat: Vec<usize>,
    /// The hosts behind a NAT that chooses another port for each destination.
    pub behind_symmetric_nat: Vec<usize>,
    /// Whether all hosts behind NATs have the same private address, as in containers.
    pub twins: bool,
    /// The pairs of hosts in which no packet gets from the first to the second.
    pub missing: Vec<[usize; 2]>,
    /// The hosts that can neither send nor receive UDP. The plan needs `tcp` for them.
    pub without_udp: Vec<usize>,
}

impl Topology {
    /// The host that all others can dial.
    pub const HUB: usize = 0;

    /// Returns whether every host can dial every other.
    pub fn is_whole(&self) -> bool {
        self.hosts().next().is_none()
    }

    /// Returns the hosts that it limits.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = usize> {
        let hidden = self.behind_nat.iter().chain(&self.behind_symmetric_nat);
        hidden
            .chain(&self.without_udp)
            .chain(self.missing.as_flattened())
            .copied()
    }

    /// Removes the limits of a host.
    pub(crate) fn remove(&mut self, host: usize) {
        self.behind_nat.retain(|other| *other != host);
        self.behind_symmetric_nat.retain(|other| *other != host);
        self.without_udp.retain(|other| *other != host);
        self.missing.retain(|pair| !pair.contains(&host));
    }

    pub(crate) fn is_hidden(&self, host: usize) -> bool {
        self.behind_nat.contains(&host) || self.behind_symmetric_nat.contains(&host)
    }

    /// Returns whether one of two hosts can dial the other, at least over TCP.
    pub(crate) fn allows_dial(&self, a: usize, b: usize) -> bool {
        let is_missing = self.missing.contains(&[a, b]) || self.missing.contains(&[b, a]);
        !(is_missing || self.is_hidden(a) && self.is_hidden(b))
    }

    /// Returns whether two hosts can have a direct link over UDP.
    pub(crate) fn allows_direct(&self, a: usize, b: usize) -> bool {
        let blocks = |a, b| {
            self.missing.contains(&[a, b])
                || self.without_udp.contains(&a)
                || self.behind_symmetric_nat.contains(&a) && self.is_hidden(b)
        };
        !blocks(a, b) && !blocks(b, a)
    }
}
