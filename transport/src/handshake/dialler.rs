use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::RngExt;
use tidings_identity::NodeId;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::auth::tls;
use crate::handshake::Handshake;
use crate::handshake::dial_pacer::Turn;
use crate::handshake::fallback::{self, ConnectError};
use crate::link::connector::endpoint_on_another_port;
use crate::link::links::{DialRequest, Links};
use crate::link::refusal::Refusal;
use crate::mesh::{DialOutcome, DialStep, Target};
use crate::socket::route::Route;
use crate::{CloseCode, Config};

/// A node that answered at an address, but with which there can be no link now: a peer suspended
/// for a violation, or this node itself. It is not dialled there again before `until`.
#[derive(Debug)]
struct AvoidedNode {
    node: NodeId,
    until: Instant,
}

impl AvoidedNode {
    /// Returns whether a dial for this target would only find the avoided node again.
    fn answers(&self, target: &Target, now: Instant) -> bool {
        let is_meant = match target {
            Target::Peer(peer) => *peer == self.node,
            Target::Anyone => true,
        };
        is_meant && now < self.until
    }
}

/// Dials the requested addresses, with a task for each.
pub(crate) async fn dial_requested(
    handshake: Arc<Handshake>,
    mut requests: mpsc::Receiver<DialRequest>,
) {
    while let Some((addr, wake)) = requests.recv().await {
        let task = dial(handshake.clone(), addr, wake);
        handshake.links.tasks.spawn_dial(task);
    }
}

/// Dials an address for as long as something needs it.
async fn dial(handshake: Arc<Handshake>, addr: SocketAddr, wake: Arc<Notify>) {
    let links = &handshake.links;
    let mut avoided: Option<AvoidedNode> = None;
    let (mut next_turn, mut has_failed) = (None, false);
    loop {
        let turn: Option<Turn<'_>> = next_turn.take();
        let step = links.next_dial(addr);
        let turn = turn.filter(|_| matches!(step, DialStep::Attempt { .. }));
        match step {
            DialStep::Backoff { failures } => sleep(backoff(&links.config, failures)).await,
            DialStep::Attempt { target, redial } => {
                if let Target::Peer(peer) = &target
                    && let Some(left) = links.suspended_for(peer)
                {
                    drop(turn);
                    let _ = timeout(left, wake.notified()).await;
                    continue;
                }
                let now = Instant::now();
                let is_avoided = |node: &AvoidedNode| node.answers(&target, now);
                let outcome = if avoided.as_ref().is_some_and(is_avoided) {
                    // Another handshake would cost both sides signatures, and end like the
                    // last one.
                    DialOutcome::Failed
                } else if let Some(turn) = turn {
                    links.counters.redials.fetch_add(redial.into(), Relaxed);
                    let tries_tcp = links.config.tcp && (has_failed || expects_blocked_udp(links));
                    // Boxed, because hundreds of these tasks may wait for their turn.
                    let attempt =
                        Box::pin(attempt(&handshake, addr, target, tries_tcp, &mut avoided));
                    turn.run(attempt).await
                } else {
                    let is_down = |peer| links.peer(peer).path().is_down();
                    let is_doubtful =
                        has_failed || matches!(&target, Target::Peer(peer) if is_down(peer));
                    let urgent = live_peer_missing(links, addr, &wake);
                    next_turn = Some(handshake.dial_pacer.turn(is_doubtful, urgent).await);
                    handshake.dial_pacer.give_way_to(addr).await;
                    // The peer may have dialled this node meanwhile.
                    continue;
                };
                if has_failed && matches!(outcome, DialOutcome::Failed) {
                    handshake.dial_pacer.record_repeated_failure();
                }
                has_failed = matches!(outcome, DialOutcome::Failed | DialOutcome::Elsewhere(_));
                links.decide(|mesh| mesh.dial_ended(addr, outcome));
                if has_failed {
                    links.searches.dial_failed(addr);
                }
            }
            DialStep::Linger => {
                if timeout(LINGER, wake.notified()).await.is_err() {
                    links.decide(|mesh| mesh.lingered(addr));
                }
            }
            DialStep::End => return,
        }
    }
}

/// Waits until a live peer at this address has no link. Behind hundreds of other dials, that peer
/// would be called down before its turn came.
async fn live_peer_missing(links: &Links, addr: SocketAddr, wake: &Notify) {
    let is_live =
        |target| matches!(target, Target::Peer(peer) if !links.peer(&peer).path().is_down());
    while !links.decide(|mesh| mesh.target(addr)).is_some_and(is_live) {
        wake.notified().await;
    }
}

/// Makes one attempt. Sets `avoided` if there can be no link with the node that answered.
async fn attempt(
    handshake: &Handshake,
    addr: SocketAddr,
    target: Target,
    tries_tcp: bool,
    avoided: &mut Option<AvoidedNode>,
) -> DialOutcome {
    let links = &handshake.links;
    let began = Instant::now();
    let cluster = &links.credentials.cluster;
    let server_name = match &target {
        Target::Peer(peer) => cluster.node(peer),
        Target::Anyone => cluster.any_node(),
    };
    let no_link = |reason: &dyn Display| {
        debug!(%addr, ?target, %reason, "dial failed");
        *links.dial_failure.lock() = Some(format!("{addr}: {reason}"));
        if let Target::Peer(peer) = &target {
            let refusal = Some(reason.to_string()).filter(|reason| reason != NO_ANSWER);
            links.peer(peer).path().record_dial_failure(refusal);
        }
        DialOutcome::Failed
    };
    let failed = |reason: &dyn Display| {
        links.counters.dials_failed.fetch_add(1, Relaxed);
        no_link(reason)
    };
    let found_self = avoided
        .as_ref()
        .is_some_and(|found| found.node == links.run.node);
    // Balancers send all packets from one port to the same node. So an address that has led to this
    // node itself would lead here again, for as long as the node keeps trying from its usual port.
    let endpoint = match found_self {
        true => endpoint_on_another_port(links),
        false => Ok(links.endpoint.clone()),
    };
    let endpoint = match endpoint {
        Ok(endpoint) => endpoint,
        Err(error) => return failed(&error),
    };
    let connect = |addr| {
        let mut client = links.credentials.client();
        client.transport_config(handshake.limits_for(addr));
        endpoint.connect_with(client, addr, &server_name)
    };
    let head_start = (tries_tcp && !found_self).then(|| handshake.head_start());
    let connection = match fallback::connect(links, addr, head_start, connect).await {
        Ok(connection) => connection,
        Err(ConnectError::Local(error)) => return failed(&error),
        Err(ConnectError::Lost(reason)) => {
            handshake.handle_lost(addr, &reason);
            let outcome = match Refusal::from_error(&reason) {
                Some(refusal) => failed(&refusal),
                None => failed(&reason),
            };
            return match &target {
                Target::Peer(peer) if Refusal::is_wrong_name(&reason) => {
                    DialOutcome::Elsewhere(peer.clone())
                }
                _ => outcome,
            };
        }
        // A refused or unanswered TCP connection says no more than the silence over UDP.
        Err(ConnectError::Silent(Some(cause))) if cause.get_ref().is_some() => {
            return failed(&format_args!("no answer over UDP, and over TCP: {cause}"));
        }
        Err(ConnectError::Silent(_)) => return failed(&NO_ANSWER),
    };
    let step_max = handshake.step_max(began.elapsed());
    let code = match timeout(step_max, handshake.initiate(&connection, Some(addr))).await {
        // A link over TCP has waited for head starts, which say nothing about the load.
        Ok(Ok(())) if Route::of(connection.remote_address()).is_some() => return DialOutcome::Up,
        Ok(Ok(())) => {
            handshake.dial_pacer.record(began.elapsed());
            return DialOutcome::Up;
        }
        Ok(Err(error)) => handshake.close_failed(&connection, &error),
        Err(_) => {
            CloseCode::HandshakeTimeout.close(&connection);
            Some(CloseCode::HandshakeTimeout)
        }
    };
    let peer = tls::peer(&connection).map(|(peer, _)| peer);
    *avoided = peer.clone().and_then(|node| {
        let left = match code {
            Some(CloseCode::SelfDial) => AVOIDED_MAX,
            _ => handshake.suspended_for(&connection, &node)?,
        };
        let until = Instant::now() + left.min(AVOIDED_MAX);
        Some(AvoidedNode { node, until })
    });
    match (code, peer) {
        (Some(CloseCode::SelfDial), _) => no_link(&"the address leads to this node itself"),
        (Some(CloseCode::Duplicate | CloseCode::Abandoned | CloseCode::Replaced), Some(peer)) => {
            DialOutcome::Superseded(peer)
        }
        (Some(code), _) => failed(&code),
        (None, _) => failed(&"the connection broke"),
    }
}

fn expects_blocked_udp(links: &Links) -> bool {
    links.config.proxy.is_some() || !links.socket.tunnels.is_empty()
}

/// Returns the wait after this many failures in a row: a random 50 to 100 % of the longest.
fn backoff(config: &Config, failures: u32) -> Duration {
    longest_backoff(config, failures).mul_f64(rand::rng().random_range(0.5..=1.0))
}

fn longest_backoff(config: &Config, failures: u32) -> Duration {
    let doubled = 1 << failures.saturating_sub(1).min(31);
    let longest = config.redial_min.get().saturating_mul(doubled);
    longest.min(config.redial_max.get())
}

const NO_ANSWER: &str = "no answer; check that the node runs, and that no firewall blocks its port";
/// How long the node remembers a failed address after its last use. Without that, frequent requests
/// for the address would get around the backoff.
const LINGER: Duration = Duration::from_secs(10);
/// The longest time for which an avoided node keeps its address from being dialled. Behind a load
/// balancer another node may answer there next time.
const AVOIDED_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use tidings_bounds::Time;

    use super::*;

    #[test]
    fn a_peer_in_a_pause_is_not_dialled_again_but_others_at_its_address_are() {
        let (bad, good): (NodeId, NodeId) = ("bad".parse().unwrap(), "good".parse().unwrap());
        let (now, left) = (Instant::now(), Duration::from_secs(1));
        let avoided = AvoidedNode {
            node: bad.clone(),
            until: now + left,
        };
        assert!(avoided.answers(&Target::Anyone, now));
        assert!(avoided.answers(&Target::Peer(bad), now));
        assert!(!avoided.answers(&Target::Peer(good), now));
        assert!(!avoided.answers(&Target::Anyone, now + left));
    }

    #[test]
    fn redial_pause_doubles_from_its_minimum_to_its_maximum() {
        let ms = Duration::from_millis;
        let config = Config {
            redial_min: Time::of_ms::<50>(),
            redial_max: Time::of_ms::<300>(),
            ..Config::default()
        };
        let longest: Vec<_> = (0..6).map(|n| longest_backoff(&config, n)).collect();
        let expected = [50, 50, 100, 200, 300, 300].map(ms);
        assert_eq!(longest, expected);
        assert_eq!(longest_backoff(&config, u32::MAX), ms(300));
        for failures in 0..9 {
            let wait = backoff(&config, failures);
            let longest = longest_backoff(&config, failures);
            assert!(longest / 2 <= wait && wait <= longest, "{wait:?}");
        }
    }
}
