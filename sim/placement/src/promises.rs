//! The promises that must hold in every state of the model.

use crate::cluster::Cluster;
use crate::jobs::placement::Knowledge;
use crate::node::Node;

/// Returns the first promise that this state breaks.
pub(crate) fn broken_by(cluster: &Cluster) -> Option<&'static str> {
    if let Some(rule) = cluster.nodes.iter().find_map(|node| node.broken_rule) {
        return Some(rule);
    }
    if cluster.is_restless {
        return Some("after each incident, the nodes come to rest");
    }
    let has_ended = cluster.results > 0 || cluster.is_deleted;
    if !cluster.has_job() && !has_ended && !cluster.is_loss_excused {
        return Some("only a fault that hits the last copy takes an unfinished job away");
    }
    let at_work = cluster
        .running()
        .filter(|(_, node)| node.disk.is_owned && is_open(node))
        .count();
    if at_work > 1 && !cluster.has_had_fault {
        return Some("without a fault, a job never has two owners");
    }
    if cluster.next_step().is_some() {
        return None;
    }
    if at_work > 0 && has_ended && !cluster.has_had_fault {
        return Some("without a fault, a job that has ended does not return");
    }
    cluster
        .sides()
        .iter()
        .find_map(|side| broken_at_rest(side, cluster.is_purged || cluster.is_deleted))
}

/// Whether the nodes stop sending if nothing else happens. It tries one order of their messages.
pub(crate) fn comes_to_rest(cluster: &Cluster) -> bool {
    const STEPS_MAX: usize = 500;
    let mut cluster = cluster.clone();
    (0..STEPS_MAX).any(|_| {
        cluster
            .next_step()
            .map(|step| cluster.apply(step))
            .is_none()
    })
}

/// Checks nodes that reach each other, and have nothing left to do.
fn broken_at_rest(side: &[&Node], is_forgotten: bool) -> Option<&'static str> {
    // A store that has forgotten the job may have been the only one that knew of a stale copy.
    let counts = |node: &Node| is_open(node) || node.status().is_some() && !is_forgotten;
    let holders: Vec<_> = side.iter().filter(|node| counts(node)).collect();
    if !holders.iter().any(|node| is_open(node)) {
        return None;
    }
    let owners: Vec<_> = holders.iter().filter(|node| node.disk.is_owned).collect();
    let [owner] = owners[..] else {
        return Some("at rest, an unfinished job has exactly one owner");
    };
    let status = owner.status()?;
    let is_current = |node: &Node| {
        node.status()
            .is_some_and(|copy| !copy.outranks(status) && !status.outranks(copy))
    };
    if !holders
        .iter()
        .all(|node| is_current(node) && status.holders.contains(node.me()))
    {
        return Some("at rest, the owner knows every copy, and every copy is current");
    }
    let has_taker = side
        .iter()
        .any(|node| node.status().is_none() && !node.is_full);
    (holders.len() < 2 && has_taker)
        .then_some("at rest, a job has two copies if a store can take one")
}

fn is_open(node: &Node) -> bool {
    node.status()
        .is_some_and(|status| !status.state.has_ended())
}
