use tidings::monitoring::LinkPath;

use crate::journal::TraceEvent;
use crate::name;
use crate::simulation::Simulation;

impl Simulation {
    /// Tells the oracles which paths work.
    pub(super) fn record_paths(&self) {
        let network = &self.env.network;
        self.env.journal.record(TraceEvent::Paths {
            impaired: network.impaired_paths(&self.env.plan.network),
            without_udp: network.hosts_without_udp(),
        });
    }

    /// Describes two running nodes that have no link, or not the best one: UDP, then TCP, then a relay.
    pub(super) fn find_wrong_path(&self) -> Option<String> {
        let running = self
            .hosts
            .iter()
            .filter_map(|host| Some((host.number, host.instance()?)));
        running.clone().find_map(|(host, instance)| {
            let links = instance.node.links();
            let mut others = running.clone().filter(|(other, _)| *other != host);
            others.find_map(|(other, _)| {
                let peer = name::of(other);
                let link = links.iter().find(|link| link.peer == peer);
                let topology = &self.env.plan.topology;
                let is_best = |path: &LinkPath| match path {
                    LinkPath::Direct => true,
                    _ if topology.allows_direct(host, other) => false,
                    LinkPath::Tcp => true,
                    _ => !topology.allows_dial(host, other),
                };
                match link.and_then(|link| link.up.as_ref()) {
                    None => Some(format!("host {host} has no link to host {other}")),
                    Some(up) if !is_best(&up.path) => Some(format!(
                        "host {host} still reaches host {other} {}",
                        up.path
                    )),
                    Some(_) => None,
                }
            })
        })
    }
}
