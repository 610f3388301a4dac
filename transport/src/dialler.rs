//! Makes the attempts and inquiries that `dialling` asks for, and reports how they end. Nothing here
//! decides whom to try, or when.
//!
//! A connection on a better path becomes a new link, and the lanes continue on it as after any broken link.

mod connect;
mod inquirer;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quinn::{Connection, ConnectionError};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use crate::CloseCode;
use crate::auth::tls;
use crate::dialling::want::{Attempt, Need, Outcome, Plan};
use crate::handshake::{HANDSHAKE_ROUND_TRIPS, Handshake};
use crate::link::Link;
use crate::link::links::{ConnectionId, Links};
use crate::link::refusal::Refusal;
use connect::Failure;
use inquirer::Inquirer;

/// Sleeps for as long as nothing is wanted. Never returns.
pub(crate) async fn run(handshake: Arc<Handshake>) {
    let links = &handshake.links;
    let inquirer = Arc::new(Inquirer::new(links.clone()));
    loop {
        let changed = links.dialling_changed.notified();
        let tcp = links.tcp_use();
        let steps = links.dialling(|dialling, now| dialling.poll(tcp, now));
        for attempt in steps.attempts {
            links.tasks.spawn_dial(make(handshake.clone(), attempt));
        }
        if !steps.inquiry.is_empty() {
            links
                .tasks
                .spawn_dial(inquirer.clone().inquire(steps.inquiry));
        }
        match steps.poll_at {
            Some(at) => drop(timeout_at(at, changed).await),
            None => changed.await,
        }
    }
}

async fn make(handshake: Arc<Handshake>, attempt: Attempt) {
    let links = &handshake.links;
    let result = try_for_link(&handshake, &attempt).await;
    match (&result, &attempt.plan) {
        _ if attempt.want.need == Need::Detour => {}
        (_, Plan::Address { .. }) if attempt.want.need.has_link_in_use() => {}
        (Err(failure), Plan::Address { .. }) => report(links, &attempt, failure),
        (Err(_), _) => links.decide(|mesh| mesh.searched(&attempt.target, false)),
        (Ok(()), _) => {}
    }
    let outcome = result.map_or_else(|failure| failure.outcome, |()| Outcome::Done);
    links.dialling(|dialling, now| dialling.ended(&attempt, outcome, now));
    links.dialling_changed.notify_waiters();
}

async fn try_for_link(handshake: &Handshake, attempt: &Attempt) -> Result<(), Failure> {
    let links = &handshake.links;
    let began = Instant::now();
    let peer = attempt
        .target
        .peer()
        .filter(|_| attempt.want.need != Need::Missing);
    let old = peer.and_then(|peer| links.any_link(peer));
    let acknowledged = || {
        old.as_ref()
            .map(|(_, link)| link.measure().acknowledgements)
    };
    let acknowledged_before = acknowledged();
    let connection = match &attempt.plan {
        Plan::Address { over, is_redial } => {
            links
                .counters
                .redials
                .fetch_add((*is_redial).into(), Relaxed);
            connect::address(handshake, attempt, *over).await?
        }
        Plan::Race(paths) => {
            let race = connect::race(handshake, attempt, paths);
            match while_needed(links, attempt, race).await {
                Some(connected) => connected?,
                None => return Ok(()),
            }
        }
        Plan::Ping(patience) => {
            old.inspect(|(_, link)| link.peer.ping());
            while_needed(links, attempt, sleep(*patience)).await;
            return Ok(());
        }
    };
    if let Some((id, link)) = &old {
        let has_recovered =
            attempt.want.need != Need::Detour && acknowledged() != acknowledged_before;
        if has_recovered {
            CloseCode::Abandoned.close(&connection);
            return Ok(());
        }
        replace(links, attempt, (*id, link), &connection).await;
    }
    exchange_hellos(handshake, attempt, &connection, began).await
}

async fn while_needed<T>(
    links: &Links,
    attempt: &Attempt,
    work: impl Future<Output = T>,
) -> Option<T> {
    let needless = async {
        loop {
            let changed = links.dialling_changed.notified();
            if !links.dialling(|dialling, _| dialling.needs(attempt)) {
                return;
            }
            changed.await;
        }
    };
    tokio::select! {
        biased;
        () = needless => None,
        done = work => Some(done),
    }
}

/// Closes a link in favour of a connection that has passed TLS.
async fn replace(
    links: &Links,
    attempt: &Attempt,
    (id, link): (ConnectionId, &Link),
    new: &Connection,
) {
    if attempt.want.need == Need::Detour {
        // Unlike frames, questions are lost with their link. The peer waits for Hello meanwhile.
        let patience = links.dialling(|dialling, _| dialling.pace.delay_max());
        let _ = timeout(patience, link.questions.idle()).await;
    }
    if new.close_reason().is_none() {
        links.replace(&link.run.node, id);
    }
}

async fn exchange_hellos(
    handshake: &Handshake,
    attempt: &Attempt,
    connection: &Connection,
    began: Instant,
) -> Result<(), Failure> {
    let links = &handshake.links;
    let connected_at = Instant::now();
    let dialled = matches!(attempt.plan, Plan::Address { .. }).then_some(attempt.want.addr);
    let taken = dialled.map_or(connection.rtt(), |_| connected_at - began);
    let patience = links.dialling(|dialling, now| dialling.pace.hellos_max(taken, now));
    let peer = || tls::peer(connection).map(|(peer, _)| peer);
    match timeout(patience, handshake.initiate(connection, dialled)).await {
        Ok(Ok(())) => links.dialling(|dialling, now| {
            // TLS may have waited for a head start or the end of an outage, which says nothing about load.
            let plausible = (now - connected_at) * HANDSHAKE_ROUND_TRIPS;
            dialling
                .pace
                .record_handshake(plausible.min(now - began), now);
        }),
        Ok(Err(error)) => match handshake.close_failed(connection, &error) {
            Some(CloseCode::Duplicate | CloseCode::Abandoned | CloseCode::Replaced) => {}
            Some(CloseCode::SelfDial) => {
                return Err(Failure::new(
                    Outcome::FoundSelf,
                    &"the address leads to this node itself",
                ));
            }
            Some(code) => {
                let left = peer().and_then(|peer| handshake.suspended_for(connection, &peer));
                return Err(Failure::new(
                    left.map_or(Outcome::Failed, Outcome::Suspended),
                    &code,
                ));
            }
            // The mesh has chosen another connection.
            None if connection.close_reason() == Some(ConnectionError::LocallyClosed) => {}
            None => {
                // TLS refuses a client's certificate only after the client has finished its part.
                let refusal = connection
                    .close_reason()
                    .as_ref()
                    .and_then(Refusal::from_error);
                return Err(refusal.map_or_else(|| "the connection broke".into(), Failure::refused));
            }
        },
        Err(_) => {
            CloseCode::HandshakeTimeout.close(connection);
            return Err(CloseCode::HandshakeTimeout.into());
        }
    }
    if let Some((addr, peer)) = dialled.zip(peer()) {
        links.decide(|mesh| mesh.found(&attempt.target, addr, &peer));
    }
    Ok(())
}

/// Records the failed dial of an address.
fn report(links: &Links, attempt: &Attempt, failure: &Failure) {
    let Attempt { target, want, .. } = attempt;
    let reason = failure.cause.as_deref().unwrap_or(NO_ANSWER);
    debug!(addr = %want.addr, ?target, %reason, "dial failed");
    links.failures.record(want.addr, reason.into());
    if failure.outcome != Outcome::FoundSelf {
        links.counters.dials_failed.fetch_add(1, Relaxed);
    }
    if let Some(peer) = connect::expected_peer(links, attempt) {
        links
            .peer(peer)
            .path()
            .record_dial_failure(failure.cause.clone());
    }
    links.decide(|mesh| mesh.end_dial(target, want.addr, None));
}

const NO_ANSWER: &str = "no answer; check that the node runs, and that no firewall blocks its port";
