use tidings::monitoring::LinkPath;

use crate::name;
use crate::simulation::Simulation;

impl Simulation {
    /// Describes two running nodes that have no link, or a relayed one where a direct one is possible.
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
                let allows_direct = self.env.plan.topology.allows_direct(host, other);
                match link.and_then(|link| link.up.as_ref()) {
                    None => Some(format!("host {host} has no link to host {other}")),
                    Some(up) if allows_direct && up.path != LinkPath::Direct => Some(format!(
                        "host {host} still reaches host {other} {}",
                        up.path
                    )),
                    Some(_) => None,
                }
            })
        })
    }
}
