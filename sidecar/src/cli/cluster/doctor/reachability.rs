//! Judges the tests of a node's seeds and lost peers.

use std::net::SocketAddr;

use tidings::monitoring::{Diagnosis, TestedSeed, Verdict};
use tidings_servers::api::{CheckupAnswer, NodeAnswer};

use super::finding::{Finding, Severity, fine};

/// Machines come and go, so one that does not answer is only a problem if this node may be cut off:
/// it has no live peer, reaches no seed, or misses its first seed, through which it has joined.
pub(super) fn reachability(checkup: &CheckupAnswer) -> Vec<Finding> {
    let seeds = &checkup.reachability.seeds;
    let lost = &checkup.reachability.lost_peers;
    let has_peer = has_peer(checkup);
    let has_seed = seeds.iter().any(answers);
    let is_inside = is_inside(checkup);
    let mut findings = Vec::from_iter(isolation(checkup));
    for (index, tested) in seeds.iter().enumerate() {
        let Diagnosis {
            verdict, detail, ..
        } = &tested.diagnosis;
        let finding = fine("seed", format!("{}: {detail}.", tested.seed));
        let is_needed = !is_inside && (!has_peer || !has_seed || index == 0);
        let is_lost = lost.iter().any(|peer| Some(peer.addr) == addr(tested));
        findings.push(match verdict {
            Verdict::Reachable => finding,
            Verdict::Silent | Verdict::Closed | Verdict::Foreign if is_inside && !is_lost => finding.advise(
                "The node is in its cluster without this seed. If that machine has moved or is gone, \
                 remove it from `seeds`. Otherwise check its node and the firewalls.",
            ),
            _ if is_needed => finding.fail(remedy(*verdict)),
            _ => finding.advise(remedy(*verdict)),
        });
    }
    for peer in lost {
        let Diagnosis {
            verdict, detail, ..
        } = &peer.diagnosis;
        let finding = fine(
            "lost peer",
            format!("{} at {}: {detail}.", peer.node, peer.addr),
        );
        findings.push(match has_peer || *verdict == Verdict::PeerRevoked {
            true => finding.advise(remedy(*verdict)),
            false => finding.fail(remedy(*verdict)),
        });
    }
    if let Some(reason) = checkup.nodes.iter().find_map(|node| node.alone.as_ref()) {
        let remedy = match findings
            .iter()
            .any(|finding| finding.severity == Severity::Problem)
        {
            true => "Begin with the first problem above.",
            false if has_seed => {
                "A seed answers, so read this node's log. If the machine is a copy of another, run \
                 `tidings leave` here, and join under a new name."
            }
            false => "Check `seeds`. If this network needs a proxy, set `links.proxy`.",
        };
        findings.push(fine("paths", format!("The node is alone: {reason}")).fail(remedy));
    }
    findings
}

fn has_peer(checkup: &CheckupAnswer) -> bool {
    checkup.nodes.iter().any(|node| node.live && !node.is_self)
}

/// Whether the node is surely in its cluster, because it reaches the issuer or its first seed.
fn is_inside(checkup: &CheckupAnswer) -> bool {
    let has_first_seed = match &checkup.reachability.seeds[..] {
        [first, ..] if answers(first) => true,
        // Settings may list the address after a name that does not work in every network.
        [name, next, ..] if checkup.renewal.is_none() => {
            addr(name).is_none() && addr(next).is_some() && answers(next)
        }
        _ => false,
    };
    let has_issuer = issuer(checkup).is_some_and(|node| node.live && !node.is_self);
    has_issuer || has_first_seed && has_peer(checkup)
}

/// Names the cause if the node cannot even look for its peers.
fn isolation(checkup: &CheckupAnswer) -> Option<Finding> {
    let tested = &checkup.reachability;
    let is_searching = !tested.seeds.is_empty()
        || !tested.lost_peers.is_empty()
        || checkup.nodes.iter().any(|node| node.alone.is_some());
    if checkup.lacks_seeds {
        let fact = "The node has joined a cluster, but its settings have no seeds, so it is alone.";
        let remedy =
            "The settings may be those of an earlier cluster. Run `tidings join` here again.";
        Some(fine("seed", fact).fail(remedy))
    } else if tested.offline && is_searching {
        let fact = "This machine is offline: it has no route to a seed, and no default route.";
        let remedy =
            "The node serves its own clients, and joins its cluster when a network appears.";
        Some(fine("network", fact).fail(remedy))
    } else if !is_searching
        && checkup.nodes.len() == 1
        && issuer(checkup).is_some_and(|node| node.is_self)
    {
        let remedy = "`tidings token` adds machines. If the node is restored from a backup, add a peer \
                      to `seeds`, and check that the backup is newer than the last rotation.";
        Some(fine("paths", "This first node knows no other node.").advise(remedy))
    } else {
        None
    }
}

fn issuer(checkup: &CheckupAnswer) -> Option<&NodeAnswer> {
    let name = checkup.renewal.as_ref()?.issuer.as_ref()?;
    checkup.nodes.iter().find(|node| node.node == *name)
}

fn answers(tested: &TestedSeed) -> bool {
    tested.diagnosis.verdict == Verdict::Reachable
}

fn addr(tested: &TestedSeed) -> Option<SocketAddr> {
    tested.seed.as_str().parse().ok()
}

/// A node that was away or cut off at once has not got the list that revokes it.
pub(super) fn is_refused_as_revoked(checkup: &CheckupAnswer) -> bool {
    let seeds = checkup
        .reachability
        .seeds
        .iter()
        .map(|seed| &seed.diagnosis);
    let peers = checkup
        .reachability
        .lost_peers
        .iter()
        .map(|peer| &peer.diagnosis);
    seeds
        .chain(peers)
        .any(|diagnosis| diagnosis.verdict == Verdict::Revoked)
}

fn remedy(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Reachable => "It should be back in a moment. If not, read the logs of both nodes.",
        Verdict::Revoked => "This node needs a new certificate.",
        Verdict::PeerRevoked => "That node needs a new certificate if it should return.",
        Verdict::Foreign => {
            "Check the address, that both nodes have the same ca.pem and cluster name, and that \
             no proxy inspects TLS. A node that has missed a rotation, or has the seeds of an \
             earlier cluster, must join again with a new token. A restored first node needs a backup \
             from after the rotation."
        }
        Verdict::Refused => "Check the clocks, certificates and logs of both nodes.",
        Verdict::Unresponsive => {
            "Check the address, and that the node there runs and is not frozen."
        }
        Verdict::Proxy => {
            "Check the proxy in `links.proxy` or HTTPS_PROXY. It must allow CONNECT to this host \
             and port."
        }
        Verdict::Closed => "Start the node there. If it runs, check the port and the firewall.",
        Verdict::Silent => {
            "This node is cut off from that machine, or the machine is down. Check firewalls and the \
             need for `links.proxy`, and run `tidings doctor` there too. If the machine has moved, run \
             `tidings join` here with its new address."
        }
        Verdict::RelayLost => "The peer itself may be fine. Restore the link to the relay.",
        Verdict::Unresolved => {
            "The name does not resolve to a usable address. Check `seeds` and DNS, or set \
             `links.proxy` if only a proxy resolves outside names."
        }
        _ => "Run the command again.",
    }
}
