//! Judges the results of a node's checkup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tidings::claims::WaitCode;
use tidings::monitoring::{LinkPath, OpenPorts, SOCKET_BUFFER_BYTES};
use tidings_servers::api::{CertificateAnswer, CheckupAnswer, KeySetAnswer, WaitingClaimAnswer};

use super::finding::{Finding, fine, list};
use super::reachability::{is_refused_as_revoked, reachability};
use super::storage::storage;

pub(super) fn findings(checkup: &CheckupAnswer) -> Vec<Finding> {
    let this = checkup.nodes.iter().find(|node| node.is_self);
    let (Some(addr), Some(certificate)) = (this.and_then(|node| node.addr), checkup.certificate)
    else {
        let remedy = "To form a cluster, run `tidings init` here and `tidings join` elsewhere.";
        let alone = fine("certificate", "The node has none, so it runs alone.").advise(remedy);
        let others = limits(checkup)
            .chain(client_certificate(checkup))
            .chain(settings(checkup))
            .chain(checkup.faulty_key_sets.iter().flat_map(key_set))
            .chain(storage(checkup))
            .chain(claims(checkup));
        return [alone].into_iter().chain(others).collect();
    };
    // A limit comes first, because it can be the cause of a lost peer.
    let mut findings: Vec<_> = limits(checkup).collect();
    findings.extend(ports(checkup, addr));
    findings.extend(reachability(checkup));
    findings.extend(paths(checkup));
    findings.extend(mtu(checkup));
    findings.extend(checkup.socket_buffer_bytes.map(buffers));
    findings.extend(clock(checkup));
    findings.extend(pause(checkup));
    findings.push(validity(certificate, checkup));
    findings.extend(renewal(certificate, checkup));
    findings.extend(authority(checkup));
    findings.extend(client_certificate(checkup));
    findings.extend(settings(checkup));
    findings.extend(policy(checkup));
    findings.extend(checkup.faulty_key_sets.iter().flat_map(key_set));
    findings.extend(storage(checkup));
    findings.extend(job_copies(checkup.jobs_lacking_copies));
    findings.extend(checkup.majority_problem.as_deref().map(majority));
    findings.extend(claims(checkup));
    findings
}

fn majority(problem: &str) -> Finding {
    fine("voters", format!("The {problem}.")).fail("`tidings voters` lists the voters.")
}

fn ports(checkup: &CheckupAnswer, addr: SocketAddr) -> Vec<Finding> {
    let seen = checkup.peers.iter().filter_map(|peer| peer.seen_as);
    let seen = seen.map(|seen| SocketAddr::new(seen.ip().to_canonical(), seen.port()));
    let translated: BTreeSet<_> = seen.filter(|seen| *seen != addr).collect();
    if addr.ip().is_loopback() && translated.iter().any(|seen| !seen.ip().is_loopback()) {
        let fact =
            format!("The node advertises {addr}, as it does after a start without a network.");
        let remedy =
            "If others should dial this node, restart it, without loopback in `advertise`.";
        return vec![fine("address", fact).advise(remedy)];
    }
    let mut findings = Vec::new();
    if !translated.is_empty() {
        let fact = format!(
            "The node advertises {addr}, and peers see it as {}.",
            list(&translated)
        );
        findings.push(fine("address", fact));
    }
    let port = addr.port();
    let tested = |protocol, is_open: fn(OpenPorts) -> bool| {
        let tested = checkup
            .peers
            .iter()
            .filter_map(|peer| Some((&peer.peer, peer.open_ports?)));
        let (open, closed): (Vec<_>, Vec<_>) = tested.partition(|(_, ports)| is_open(*ports));
        let names = |peers: &[(_, _)]| list(peers.iter().map(|(name, _)| name));
        let remedy = match translated.is_empty() {
            true => format!(
                "If others should dial this node, let {protocol} port {port} through the firewall."
            ),
            false => format!(
                "If others should dial this node, forward {protocol} port {port} to it, and set \
                 `advertise` to the public address. If the machine has a new address, restart the node instead."
            ),
        };
        match (open.is_empty(), closed.is_empty()) {
            (true, true) => None,
            (false, true) => Some(fine(
                "ports",
                format!("{protocol} {addr} answers {}.", names(&open)),
            )),
            (false, false) => {
                let fact = format!(
                    "{protocol} {addr} does not answer {}, but answers {}.",
                    names(&closed),
                    names(&open)
                );
                let remedy = format!(
                    "The port is open, so check the network and the firewalls on the way from {}.",
                    names(&closed)
                );
                Some(fine("ports", fact).advise(remedy))
            }
            (true, false) => {
                let fact = format!("{protocol} {addr} does not answer {}.", names(&closed));
                Some(fine("ports", fact).advise(remedy))
            }
        }
    };
    findings.extend(tested("UDP", |ports| ports.udp).filter(|_| !checkup.udp_off));
    if checkup.listens_on_tcp {
        findings.extend(tested("TCP", |ports| ports.tcp));
    } else {
        let remedy =
            format!("For peers without UDP, free TCP port {port} and leave `links.tcp` on.");
        findings.push(fine("ports", "The node does not listen on TCP.").advise(remedy));
    }
    findings
}

fn paths(checkup: &CheckupAnswer) -> Vec<Finding> {
    let (mut findings, mut by_path) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for node in &checkup.nodes {
        let Some(link) = &node.link else { continue };
        if let Some(missing) = &link.missing {
            let fact = format!(
                "No link to {} for {} s: {}",
                node.node, missing.seconds, missing.cause
            );
            let remedy = "Both nodes need a link to a third one whose \
                          `links.relay_bytes_per_second_max` is above 0, or one needs an open port \
                          with no firewall between them in either direction.";
            findings.push(fine("paths", fact).fail(remedy));
        } else if let Some(path) = &link.path {
            by_path.entry(path).or_default().push(&node.node);
        }
    }
    for (path, peers) in by_path {
        let finding = fine("paths", format!("{path}: {}.", list(peers)));
        findings.push(
            if checkup.udp_off || *path == LinkPath::Direct.to_string() {
                finding
            } else if *path == LinkPath::Tcp.to_string() {
                finding.advise(
                    "UDP is blocked or off, and TCP is slower. Let UDP through on both sides.",
                )
            } else {
                finding.advise("For a direct link, open the UDP port of one of the two nodes.")
            },
        );
    }
    findings
}

fn mtu(checkup: &CheckupAnswer) -> Option<Finding> {
    let smallest = checkup
        .peers
        .iter()
        .min_by_key(|peer| peer.packet_bytes_max)?;
    let (bytes, peer) = (smallest.packet_bytes_max, &smallest.peer);
    let finding = fine(
        "MTU",
        format!("Packets carry at least {bytes} bytes; the path to {peer} is the narrowest."),
    );
    Some(match bytes < PACKET_BYTES_MIN {
        true => finding.advise(
            "Small packets cost speed. Check the MTU of the VPNs and tunnels on that path.",
        ),
        false => finding,
    })
}

fn buffers(bytes: usize) -> Finding {
    let finding = fine(
        "buffers",
        format!("The system grants {} KiB for a socket.", bytes >> 10),
    );
    match bytes < SOCKET_BUFFER_BYTES {
        true => finding.advise(format!(
            "Bursts lose packets. On Linux: sysctl -w net.core.rmem_max={SOCKET_BUFFER_BYTES} \
             net.core.wmem_max={SOCKET_BUFFER_BYTES}, and restart the node."
        )),
        false => finding,
    }
}

fn clock(checkup: &CheckupAnswer) -> Option<Finding> {
    let offsets = checkup
        .peers
        .iter()
        .filter_map(|peer| Some((peer.clock_ahead_ms?, &peer.peer)));
    let (ahead, peer) = offsets.max_by_key(|(ahead, _)| ahead.unsigned_abs())?;
    let ms = ahead.unsigned_abs();
    if ms <= CLOCK_OFF_MS {
        return Some(fine("clock", "It agrees with the clocks of all peers."));
    }
    let direction = if ahead > 0 { "behind" } else { "ahead of" };
    let finding = fine(
        "clock",
        format!("It is {} s {direction} the clock of {peer}.", ms / 1_000),
    );
    let remedy = "Certificates and deadlines depend on it. Run NTP on both machines.";
    Some(match ms <= CLOCK_FAR_OFF_MS {
        true => finding.advise(remedy),
        false => finding.fail(remedy),
    })
}

fn pause(checkup: &CheckupAnswer) -> Option<Finding> {
    let pause = checkup.last_pause?;
    let (length, ago) = (pause.length_ms as f64 / 1e3, pause.seconds_ago);
    let fact =
        format!("The node was paused or had no processor time for {length:.1} s, {ago} s ago.");
    let remedy = "Peers may have called it down. If this recurs, give it more processor time, or raise \
                  `gossip.silence_min` on all nodes.";
    (ago < RECENT_SECONDS).then(|| fine("pauses", fact).advise(remedy))
}

fn limits(checkup: &CheckupAnswer) -> impl Iterator<Item = Finding> {
    let sentence = |text: &str| {
        let (first, rest) = text.split_at(text.ceil_char_boundary(1));
        format!("{}{rest}.", first.to_uppercase())
    };
    let reached = checkup.reached_limits.iter();
    reached.map(move |it| {
        fine(
            "limits",
            format!("Seen in the last five minutes: {}.", it.problem),
        )
        .fail(sentence(&it.remedy))
    })
}

fn validity(certificate: CertificateAnswer, checkup: &CheckupAnswer) -> Finding {
    const RENEW: &str = "Get a new one with `tidings join` or `tidings tls cert create`.";
    let (start, end) = (certificate.not_before_unix, certificate.not_after_unix);
    let now = checkup.now_unix;
    let left = end.saturating_sub(now);
    let finding = |fact: &str| fine("certificate", fact);
    let lasting = format!("It is valid for another {}.", period(left));
    if certificate.revoked || is_refused_as_revoked(checkup) {
        finding("It is revoked.").fail(RENEW)
    } else if now < start {
        finding("It is not valid yet.").fail("Set the clock of this machine.")
    } else if left == 0 {
        finding("It has expired.").fail(RENEW)
    } else if checkup.renewal.is_none() && expires_soon(certificate, now) {
        let remedy =
            format!("If it should renew itself, check the link to the issuing node. {RENEW}");
        finding(&lasting).advise(remedy)
    } else {
        finding(&lasting)
    }
}

fn expires_soon(certificate: CertificateAnswer, now_unix: u64) -> bool {
    let end = certificate.not_after_unix;
    let lifetime = end.saturating_sub(certificate.not_before_unix);
    end.saturating_sub(now_unix) < (lifetime / 4).min(30 * DAY_SECONDS)
}

fn client_certificate(checkup: &CheckupAnswer) -> Option<Finding> {
    const RENEW: &str = "Renew the files of `gateway.tls`. The node loads them within seconds.";
    let certificate = checkup.client_certificate?;
    let now = checkup.now_unix;
    let left = certificate.not_after_unix.saturating_sub(now);
    let finding = |fact: &str| fine("client TLS", format!("The certificate for clients {fact}."));
    let lasting = finding(&format!("is valid for another {}", period(left)));
    Some(if now < certificate.not_before_unix {
        finding("is not valid yet").fail("Check the clock of this machine.")
    } else if left == 0 {
        finding("has expired").fail(RENEW)
    } else if expires_soon(certificate, now) {
        lasting.advise(RENEW)
    } else {
        lasting
    })
}

fn settings(checkup: &CheckupAnswer) -> Option<Finding> {
    if !checkup.failed_reloads.is_empty() {
        let fact = format!(
            "The node cannot load its changed {}, so a restart may fail.",
            list(&checkup.failed_reloads)
        );
        return Some(
            fine("settings", fact)
                .fail("Correct the files, and run `tidings reload`, which names the problem."),
        );
    }
    let keys = &checkup.settings_needing_restart;
    let fact = format!("These have changed, but are not in force: {}.", list(keys));
    (!keys.is_empty()).then(|| fine("settings", fact).advise("Restart the node to apply them."))
}

fn policy(checkup: &CheckupAnswer) -> Option<Finding> {
    let fact = "An earlier release has signed the policy, so the keys that its roles omit still grant rights.";
    let advice = "List in each role what it needs, and run `tidings policy sign` again. \
                  `tidings policy show` prints the rights in force.";
    (checkup.policy_outdated).then(|| fine("policy", fact.to_owned()).advise(advice))
}

fn key_set(set: &KeySetAnswer) -> Vec<Finding> {
    let finding = |fact: &str| fine("token keys", format!("The key {:?} {fact}.", set.name));
    let mut findings = Vec::new();
    if let Some(problem) = &set.fetch_problem {
        let consequence = match set.usable_keys {
            0 => "Its users cannot log in.",
            _ => "The known keys stay in force, but the node misses a rotation.",
        };
        findings.push(finding(&format!("cannot fetch its key set: {problem}")).fail(format!(
            "{consequence} Check `jwks_url`, the provider, and this machine's proxy and root certificates."
        )));
    } else if set.usable_keys == 0 {
        findings.push(
            finding("admits nobody, because it has no usable public key")
                .fail("Check its `algorithm`, and that it names the issuer's keys for signatures."),
        );
    }
    if !set.unreadable_keys.is_empty() {
        let names = list(set.unreadable_keys.iter().map(|name| format!("{name:?}")));
        findings.push(finding(&format!("cannot read these keys of its set: {names}")).advise(
            "Their tokens are refused. Nodes read public keys for Ed25519, P-256, P-384, and RSA \
             with 2,048 to 8,192 bits.",
        ));
    }
    findings
}

/// A failure is only advice at first, because the authority's key may be offline on purpose.
fn renewal(certificate: CertificateAnswer, checkup: &CheckupAnswer) -> Option<Finding> {
    // No issuer answers a revoked node, and another finding says what to do about that.
    if certificate.revoked || is_refused_as_revoked(checkup) {
        return None;
    }
    let renewal = checkup.renewal.as_ref()?;
    let Some(problem) = &renewal.problem else {
        let fact = format!("{} renews the certificate.", renewal.issuer.as_ref()?);
        return Some(fine("renewal", fact));
    };
    let left = certificate.not_after_unix.saturating_sub(checkup.now_unix);
    let finding = fine("renewal", format!("It fails: {problem}."));
    let is_alone = checkup.lacks_seeds || checkup.nodes.iter().any(|node| node.alone.is_some());
    let remedy = match is_alone {
        true => "Renewal needs a link, so begin with the problems above.",
        false => {
            "The node loses its links when its certificate expires. Start the node on which \
             `tidings init` ran, with the ca-key.pem of its ca.pem, or restore it from a backup."
        }
    };
    Some(match left < 90 * DAY_SECONDS {
        true => finding.fail(remedy),
        false => finding.advise(remedy),
    })
}

fn authority(checkup: &CheckupAnswer) -> Option<Finding> {
    let authority = checkup.authority?;
    if authority.rotating {
        let finding = fine(
            "authority",
            "The old authority is still trusted beside the new one.",
        );
        return Some(finding.advise(
            "`tidings tls ca status` on the first node shows for which nodes the rotation waits.",
        ));
    }
    let fact = match authority.not_after_unix.saturating_sub(checkup.now_unix) {
        0 => "Its certificate has expired.".to_owned(),
        left if left < 30 * DAY_SECONDS => format!("Its certificate expires in {}.", period(left)),
        _ => return None,
    };
    let finding = fine("authority", fact);
    Some(match authority.intermediate {
        true => {
            finding.fail("Peers refuse an expired intermediate. Put a new chain into node.pem.")
        }
        false => {
            finding.advise("Nodes keep trusting it. Replace it if other software checks its dates.")
        }
    })
}

fn period(seconds: u64) -> String {
    match seconds / DAY_SECONDS {
        0 | 1 => format!("{} minutes", seconds / 60),
        days => format!("{days} days"),
    }
}

/// It is only advice, because every new job lacks its copy for a moment.
fn job_copies(lacking: u64) -> Option<Finding> {
    let fact = format!("Unfinished jobs without a second copy on a reachable node: {lacking}.");
    let remedy = "If this lasts, start another node, or check the limits and `takes_copies` in \
                  `[jobs]` on the others. Keep this node and its data until then.";
    (lacking > 0).then(|| fine("jobs", fact).advise(remedy))
}

fn claims(checkup: &CheckupAnswer) -> impl Iterator<Item = Finding> {
    checkup.waiting_claims.iter().map(|claim| {
        let WaitingClaimAnswer {
            scope, topic, wait, ..
        } = claim;
        let reason = wait.describe(checkup.now_unix.saturating_mul(1_000));
        let remedy = match wait.code {
            WaitCode::HolderDown => {
                "If that claimant has certainly stopped, `tidings claims --release` ends the wait."
            }
            WaitCode::Starting | WaitCode::NewNodes => "The wait ends by itself.",
            _ => "Look for missing nodes and links with `tidings nodes` on the standby's node.",
        };
        fine(
            "claims",
            format!("{topic} in the scope {scope} has no holder: {reason}."),
        )
        .advise(remedy)
    })
}

/// Ethernet carries 1,472 bytes, and usual VPNs more than this.
const PACKET_BYTES_MIN: u16 = 1_300;
const CLOCK_OFF_MS: u64 = 2_000;
const CLOCK_FAR_OFF_MS: u64 = 60_000;
const RECENT_SECONDS: u64 = 600;
const DAY_SECONDS: u64 = 86_400;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::finding::Severity;
    use super::*;

    /// Returns the findings that are not fine, after one value of a healthy checkup has changed.
    fn complaints(pointer: &str, value: Value) -> Vec<(Severity, String)> {
        let link = json!({
            "up": true, "path": "direct", "missing": null, "queued_frames": 0, "queued_bytes": 0,
            "dropped_frames": 0, "lost_frames": 0, "dropped_frames_there": 0, "lost_frames_there": 0,
            "unknown_gaps": 0, "held": false,
        });
        let node = |name, is_self, link| json!({ "node": name, "incarnation": 1, "addr": "10.0.0.1:7946", "live": true, "self": is_self, "link": link, "clients": [], "draining": false });
        let mut checkup = json!({
            "nodes": [node("n1", true, Value::Null), node("n2", false, link)],
            "certificate": { "not_before_unix": 1_000, "not_after_unix": 9_000, "revoked": false },
            "now_unix": 2_000, "listens_on_tcp": true, "socket_buffer_bytes": SOCKET_BUFFER_BYTES,
            "jobs_lacking_copies": 0, "renewal": null, "authority": null, "last_pause": null,
            "udp_off": false, "lacks_seeds": false, "reachability": CheckupAnswer::default().reachability,
            "job_store_damaged": false, "job_store_failing": false, "job_disk_full": false,
            "peers": [{
                "node": "n2", "packet_bytes_max": 1_452, "seen_as": "10.0.0.1:7946", "clock_ahead_ms": 0,
                "open_ports": { "udp": true, "tcp": true },
            }],
        });
        *checkup.pointer_mut(pointer).unwrap() = value;
        let findings = findings(&serde_json::from_value(checkup).unwrap()).into_iter();
        let complaints = findings.filter(|finding| finding.severity != Severity::Fine);
        complaints
            .map(|finding| (finding.severity, finding.fact))
            .collect()
    }

    #[test]
    fn only_a_recent_pause_is_named() {
        let found = |ago| {
            complaints(
                "/last_pause",
                json!({ "length_ms": 2_500, "seconds_ago": ago }),
            )
        };
        let fact = "The node was paused or had no processor time for 2.5 s, 40 s ago.";
        assert_eq!(found(40), [(Severity::Advice, fact.to_owned())]);
        assert_eq!(found(RECENT_SECONDS), []);
    }

    #[test]
    fn port_that_only_one_peer_misses_is_not_called_closed() {
        let peer = |name, udp| json!({ "node": name, "packet_bytes_max": 1_452, "open_ports": { "udp": udp, "tcp": true } });
        let found = complaints("/peers", json!([peer("n2", true), peer("office", false)]));
        let fact = "UDP 10.0.0.1:7946 does not answer office, but answers n2.";
        assert_eq!(found, [(Severity::Advice, fact.to_owned())]);
    }

    #[test]
    fn each_fault_gives_one_finding() {
        use Severity::{Advice, Problem};
        assert_eq!(complaints("/now_unix", json!(3_000)), []);
        let missing = json!({ "seconds": 9, "cause": "silence" });
        let authority = |intermediate| json!({ "not_after_unix": 9, "intermediate": intermediate, "rotating": false });
        for (pointer, value, severity, fact) in [
            (
                "/peers/0/open_ports/udp",
                json!(false),
                Advice,
                "UDP 10.0.0.1:7946 does not answer n2",
            ),
            (
                "/peers/0/open_ports/tcp",
                json!(false),
                Advice,
                "TCP 10.0.0.1:7946 does not answer n2",
            ),
            (
                "/listens_on_tcp",
                json!(false),
                Advice,
                "does not listen on TCP",
            ),
            ("/nodes/1/link/path", json!("via n3"), Advice, "via n3: n2"),
            (
                "/nodes/1/link/missing",
                missing,
                Problem,
                "No link to n2 for 9 s",
            ),
            (
                "/peers/0/packet_bytes_max",
                json!(1_200),
                Advice,
                "1200 bytes",
            ),
            ("/socket_buffer_bytes", json!(212_992), Advice, "208 KiB"),
            (
                "/peers/0/clock_ahead_ms",
                json!(-5_000),
                Advice,
                "5 s ahead of the clock of n2",
            ),
            (
                "/peers/0/clock_ahead_ms",
                json!(90_000),
                Problem,
                "90 s behind",
            ),
            (
                "/jobs_lacking_copies",
                json!(7),
                Advice,
                "reachable node: 7",
            ),
            ("/now_unix", json!(500), Problem, "not valid yet"),
            ("/now_unix", json!(8_400), Advice, "another 10 minutes"),
            ("/now_unix", json!(9_000), Problem, "expired"),
            ("/renewal", json!({ "problem": "x" }), Problem, "fails: x"),
            ("/authority", authority(false), Advice, "expired"),
            ("/authority", authority(true), Problem, "expired"),
            ("/certificate/revoked", json!(true), Problem, "revoked"),
            ("/certificate", Value::Null, Advice, "runs alone"),
        ] {
            let found = complaints(pointer, value);
            let is_expected =
                matches!(&found[..], [(of, text)] if *of == severity && text.contains(fact));
            assert!(is_expected, "{pointer}: {found:?}");
        }
    }
}
