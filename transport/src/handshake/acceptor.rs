use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use quinn::Incoming;
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::debug;

use crate::CloseCode;
use crate::dialling::want::TcpUse;
use crate::handshake::Handshake;
use crate::handshake::admission::{Admission, HandshakeSlots, SlotGuard};
use crate::net::canonical;
use crate::socket::route::Route;

/// Accepts the connections that peers dial, until the endpoint is closed.
///
/// Up to 1,024 first packets wait here, with 1 MiB of what follows them. A further one is ignored,
/// and the dialler sends it again.
pub(crate) async fn accept_connections(handshake: Arc<Handshake>) {
    let links = &handshake.links;
    let slots = Arc::<Mutex<HandshakeSlots>>::default();
    while let Some(incoming) = links.endpoint.accept().await {
        if links.tcp_use() == TcpUse::Only && Route::of(incoming.remote_address()).is_none() {
            // The peer would otherwise move the link to UDP.
            incoming.ignore();
            consume_budget().await;
            continue;
        }
        let is_validated = incoming.remote_address_validated();
        let admission = slots.lock().admit(incoming.remote_address(), is_validated);
        let count = match admission {
            Admission::Admitted(slot) => {
                let task = accept(handshake.clone(), incoming, SlotGuard::new(slot, &slots));
                links.tasks.spawn(task);
                &links.counters.handshakes_admitted
            }
            Admission::Retry => {
                // A Retry fails only for a sender that has proven its address, and this
                // one has not.
                let _ = incoming.retry();
                &links.counters.handshakes_retried
            }
            Admission::Ignored => {
                incoming.ignore();
                &links.counters.handshakes_ignored
            }
        };
        count.fetch_add(1, Relaxed);
        // In a flood `accept` is always ready, and this loop would never yield. Other tasks on
        // this thread, such as the handshakes that it has just begun, must run too.
        consume_budget().await;
    }
}

/// Performs one handshake, which holds its slot until it is over.
async fn accept(handshake: Arc<Handshake>, incoming: Incoming, _slot: SlotGuard) {
    let began = Instant::now();
    let deadline = began + handshake.links.config.handshake_timeout.get();
    let remote = incoming.remote_address();
    let links = &handshake.links;
    links.dialling(|dialling, now| dialling.answering(canonical(remote), now));
    let mut server = handshake.links.credentials.server();
    server.transport_config(handshake.limits_for(remote));
    let connecting = async { incoming.accept_with(Arc::new(server))?.await };
    let connected = timeout_at(deadline, connecting).await;
    // A dialler that gives up first closes the connection, so an error counts too.
    if !matches!(connected, Ok(Ok(_))) {
        handshake.record_unfinished(remote);
    }
    let connection = match connected {
        Ok(Ok(connection)) => connection,
        Ok(Err(reason)) => {
            handshake.handle_lost(remote, &reason);
            // The failed handshake keeps its slot until then. The `admission` module explains why.
            return sleep_until(deadline).await;
        }
        Err(_) => return debug!(%remote, "an incoming handshake took too long"),
    };
    let step_max = links.dialling(|dialling, now| dialling.pace.hellos_max(now - began, now));
    match timeout(step_max, handshake.respond(&connection)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            handshake.close_failed(&connection, &error);
        }
        Err(_) => {
            debug!(%remote, "an incoming handshake took too long");
            CloseCode::HandshakeTimeout.close(&connection);
        }
    }
}
