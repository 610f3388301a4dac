//! Judges the tests of a node's seeds and lost peers.

use std::net::SocketAddr;

use tidings::monitoring::{Diagnosis, TestedSeed, Verdict};
use tidings_servers::api::CheckupAnswer;

use super::finding::{Finding, Severity, fine};

/// Machines come and go, so one that does not answer is only a problem if this node may be cut off:
/// it has no live peer, reaches no seed, or misses its first seed, through which it has joined.
pub(super) fn reachability(checkup: &CheckupAnswer) -> Vec<Finding> {
    let seeds = &checkup.reachability.seeds;
    let has_peer = checkup.nodes.iter().any(|node| node.live && !node.is_self);
    let has_seed = seeds
        .iter()
        .any(|seed| seed.diagnosis.verdict == Verdict::Reachable);
    // `tidings join` lists the address after the name, and the name may not work in every network.
    let is_address = |tested: &TestedSeed| tested.seed.as_str().parse::<SocketAddr>().is_ok();
    let hub = seeds.iter().take(2).position(is_address).unwrap_or(0);
    let mut findings = Vec::new();
    for (index, tested) in seeds.iter().enumerate() {
        let Diagnosis {
            verdict, detail, ..
        } = &tested.diagnosis;
        let finding = fine("seed", format!("{}: {detail}.", tested.seed));
        let is_needed = !has_peer || !has_seed || index == hub;
        findings.push(match verdict {
            Verdict::Reachable => finding,
            _ if is_needed => finding.fail(remedy(*verdict)),
            _ => finding.advise(remedy(*verdict)),
        });
    }
    for peer in &checkup.reachability.lost_peers {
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
            false => "Check `seeds`. If this network needs a proxy, set `links.proxy`.",
        };
        findings.push(fine("paths", format!("The node is alone: {reason}")).fail(remedy));
    }
    findings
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
             no proxy inspects TLS."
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
             need for `links.proxy`, and run `tidings doctor` there too."
        }
        Verdict::RelayLost => "The peer itself may be fine. Restore the link to the relay.",
        Verdict::Unresolved => {
            "The name does not resolve to a usable address. Check `seeds` and DNS, or set \
             `links.proxy` if only a proxy resolves outside names."
        }
        _ => "Run the command again.",
    }
}
