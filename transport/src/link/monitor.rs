//! The two tasks that inspect all peers several times a second: their paths and their certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::task::consume_budget;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tracing::warn;

use crate::link::Link;
use crate::link::links::Links;
use crate::peer::path::Findings;
use crate::{CloseCode, LinkPath, Path, PathState, Peer};

/// Keeps each peer's [`Path`] up to date, keeps idle links alive, closes silent ones, reports those
/// that need a better path, and warns of missing links. Runs until the transport ends.
///
/// Busy peers are inspected in every period. The others are inspected and kept alive more rarely the
/// more peers there are, so that the cost of an idle node does not grow with its cluster.
pub(crate) async fn monitor_paths(links: Arc<Links>) {
    let mut warned_at = BTreeMap::new();
    let mut keep_alive = links.config.keep_alive.get();
    let mut next_of_all = 0;
    let mut ticks = every(&links, Path::INSPECTION_PERIOD);
    for inspection in 1..u64::MAX {
        ticks.tick().await;
        let peers = if inspection < next_of_all {
            links.busy_peers()
        } else {
            links.drop_departed(Instant::now());
            warned_at.retain(|_, at: &mut Instant| at.elapsed() < WARNING_INTERVAL);
            let all = links.peers();
            links.dialling(|dialling, _| dialling.pace.peers = all.len());
            keep_alive = stretched(links.config.keep_alive.get(), all.len());
            let periods = keep_alive.div_duration_f64(Path::INSPECTION_PERIOD) as u64;
            next_of_all = inspection + periods / INSPECTIONS_PER_KEEP_ALIVE;
            all
        };
        for (peer, link) in &peers {
            links.busy.begin_inspection(peer);
            let counts = link.as_deref().map(Link::measure);
            let findings = peer.path().inspect(counts, inspection, Instant::now());
            match findings.is_idle {
                true => links.busy.remove_unless_added(peer),
                false => links.busy.add(peer),
            }
            match link {
                Some(link) if link.is_dormant() => close_if_needed(link),
                Some(link) => tend_link(&links, link, findings, keep_alive),
                None => warn_if_missing(peer, &mut warned_at),
            }
            // Many links must not hold up other tasks on this thread.
            consume_budget().await;
        }
        links.review(peers.iter().map(|(peer, _)| peer.name()));
    }
}

/// Returns the interval of keep-alives for a node with this many peers.
fn stretched(keep_alive: Duration, peers: usize) -> Duration {
    let stretched = keep_alive.mul_f64(peers as f64 / UNSTRETCHED_PEERS_MAX);
    stretched.min(STRETCHED_MAX).max(keep_alive)
}

/// Asks a silent peer for a sign of life, and closes the link if none comes.
fn tend_link(links: &Links, link: &Link, findings: Findings, keep_alive: Duration) {
    let idle_timeout = links.config.idle_timeout.get();
    let usual = idle_timeout - links.config.keep_alive.get();
    let grace = || links.dialling(|dialling, _| dialling.pace.grace());
    match findings.awaited {
        Some(waited)
            if findings.silent >= idle_timeout
                && waited >= usual.max(GRACES_PER_ANSWER * grace()) =>
        {
            CloseCode::Silent.close(&link.connection);
        }
        // The unanswered packet may be a probe of the MTU, which a working path can drop. QUIC would find
        // that out only after seconds if the round trip has varied much.
        Some(Duration::ZERO) => link.peer.ping(),
        // The last packet may have come a whole period before an inspection found it.
        None if findings.silent + Path::INSPECTION_PERIOD >= keep_alive => {
            links.await_answer(link);
            link.peer.ping();
        }
        _ => {}
    }
    if let (LinkPath::Relay(relay), Some(_)) = (&link.path, findings.awaited) {
        check_relay(links, link, relay);
    }
    link.confirmations.flush();
    if !findings.is_idle && link.peer.has_backlog() {
        let (peer, rate) = (link.peer.name(), link.rate());
        links
            .socket
            .hops
            .lock()
            .give_way(peer, rate, Instant::now());
    }
}

/// Closes a dormant link once frames wait for its peer, which needs a new link for them.
fn close_if_needed(dormant: &Link) {
    if dormant.has_frames() {
        CloseCode::Silent.close(&dormant.connection);
    }
}

/// Finds out whether a relayed link is silent because of its relay. That is not held against the peer
/// at first, so that the link has time to move.
///
/// The excuse ends once the relay is unreachable or has no link. Witnesses may keep such a relay up for
/// any length of time, and it must not hide the peer's death meanwhile.
fn check_relay(links: &Links, link: &Link, relay: &NodeId) {
    let now = Instant::now();
    let is_reachable = |hop: &Arc<Link>| hop.peer.path().state() != PathState::Unreachable;
    let Some(hop) = links.link(relay).filter(is_reachable) else {
        return;
    };
    match hop.peer.path().silent_from(Some(hop.measure())) {
        // An acknowledgement that is only just overdue is ordinary jitter. Excusing the peer for that would
        // start its silence again, and delay the news of its death by seconds.
        Some(since) if since + Path::INSPECTION_PERIOD / 2 < now => {
            link.peer.path().excuse_silence(now)
        }
        Some(_) => {}
        None => {
            links.await_answer(&hop);
            hop.peer.ping();
        }
    }
}

fn warn_if_missing(peer: &Peer, warned_at: &mut BTreeMap<NodeId, Instant>) {
    if !warned_at.contains_key(peer.name())
        && let Some(missing) = peer.path().missing_link()
    {
        warn!(
            peer = %peer.name(), seconds = missing.duration.as_secs(), cause = %missing.cause,
            "no link to a live peer, so messages for it wait"
        );
        warned_at.insert(peer.name().clone(), Instant::now());
    }
}

/// Ends links to peers that the node would no longer accept: their certificate has expired, is
/// revoked, or comes from an authority that is no longer trusted. Inspects the links until the
/// transport ends.
pub(crate) async fn monitor_certificates(links: Arc<Links>) {
    let credentials = &links.credentials;
    let mut revocations = credentials.revocations.watch();
    // The number of links that had been opened at the last check, and the first expiry among them.
    let (mut checked, mut expiry) = (0, Duration::MAX);
    let mut ticks = every(&links, CERTIFICATE_CHECK_INTERVAL);
    let opened = || links.counters.links_opened.load(Relaxed);
    let mut renewed_at = None;
    loop {
        tokio::select! {
            // The wall clock may jump, so a timer for a certificate's expiry would not be reliable.
            _ = ticks.tick() => {
                if opened() == checked && links.tasks.net().unix_time() < expiry {
                    continue;
                }
            }
            () = revocations.changed() => {}
            () = credentials.renewed.notified() => renewed_at = Some(Instant::now()),
        }
        // A handshake that began before the renewal has used the former authorities.
        let is_renewed = renewed_at.is_some_and(|at| at.elapsed() < HANDSHAKE_AGE_MAX);
        (checked, expiry) = (opened(), Duration::MAX);
        for link in links.links_up() {
            expiry = expiry.min(link.validity.not_after());
            let rejection = if is_renewed {
                credentials.full_rejection(&link.connection)
            } else {
                credentials.rejection(link.peer.name(), link.validity)
            };
            // The list may still contain a link that is already closed.
            if let Some(code) = rejection
                && link.connection.close_reason().is_none()
            {
                warn!(
                    peer = %link.run.node, addr = %link.run.addr, reason = %code,
                    "closing the link: the peer's certificate is no longer valid"
                );
                code.close(&link.connection);
            }
            // Many links must not hold up other tasks on this thread.
            consume_budget().await;
        }
    }
}

/// Returns a timer that keeps its phase, so that both monitors share their wake-ups.
fn every(links: &Links, period: Duration) -> Interval {
    let mut ticks = interval_at(links.started_at + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// With more peers than this, the interval of keep-alives grows in proportion. Membership does not need
/// keep-alives to notice a death, because it sends probes.
const UNSTRETCHED_PEERS_MAX: f64 = 2.0;
/// Many routers forget an idle UDP flow after 30 s.
const STRETCHED_MAX: Duration = Duration::from_secs(25);
/// Longer than membership waits in an overloaded cluster, so that idle links can lie dormant.
const GRACES_PER_ANSWER: u32 = 5;
/// How often an idle peer is inspected within the interval of keep-alives, unless that is short.
const INSPECTIONS_PER_KEEP_ALIVE: u64 = 8;
/// Short enough to end a link within a second of its certificate's expiry.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Twice the largest `handshake_timeout`.
const HANDSHAKE_AGE_MAX: Duration = Duration::from_secs(120);
/// The least time between two warnings about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_alives_are_never_stretched_beyond_what_a_nat_remembers() {
        let seconds = |set, peers| stretched(Duration::from_secs(set), peers).as_secs();
        assert_eq!([1, 4, 200].map(|peers| seconds(2, peers)), [2, 4, 25]);
        assert_eq!(seconds(60, 200), 60);
    }
}
