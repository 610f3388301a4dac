//! The task that keeps a channel to every live peer that has a link, unless it was built without jobs.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use tidings_membership::{Event, Membership};
use tidings_transport::Transport;
use tokio::time::{Instant, sleep, sleep_until};

use super::router::Router;
use super::service::TICK;

/// Does nothing until jobs are used. `joined` resolves when the node knows the peers that were there
/// at its start, or has waited briefly. Serial jobs also wait until the node `has_searched`.
pub(crate) async fn follow_peers(
    router: Arc<Router>,
    membership: Membership,
    transport: Option<Transport>,
    joined: impl Future<Output = ()>,
    has_searched: impl Fn() -> bool,
    expects_peers: impl Fn() -> bool,
) {
    router.is_used.wait().await;
    joined.await;
    let (_, mut watch) = membership.watch_nodes();
    let mut leases = router.quorum.leases();
    let began = Instant::now();
    let mut next_tick = began;
    loop {
        let has_searched = has_searched();
        let nodes = membership.view().nodes();
        let live = nodes
            .iter()
            .filter(|node| node.live && !node.is_self && !node.lacks("jobs"));
        let live =
            live.filter_map(|node| Some((&node.run, transport.as_ref()?.peer(&node.run.node))));
        let (linked, unlinked): (Vec<_>, Vec<_>) =
            live.partition(|(_, peer)| peer.is_linked() && peer.version() > 0);
        let reachable = linked
            .into_iter()
            .map(|(run, peer)| (run.node.clone(), (peer, run.incarnation)));
        router.follow_peers(reachable.collect(), &nodes);
        router.awaits_links.store(!unlinked.is_empty(), Relaxed);
        let staying = || {
            nodes
                .iter()
                .filter(|node| !node.left && !node.lacks("jobs"))
        };
        let without_jobs = nodes.iter().filter(|node| node.lacks("jobs"));
        *router.without_jobs.lock() =
            Arc::new(without_jobs.map(|node| node.run.node.clone()).collect());
        let is_stranded = nodes.len() == 1 && expects_peers();
        router
            .misses_node
            .store(staying().any(|node| !node.live), Relaxed);
        router.is_stranded.store(is_stranded, Relaxed);
        router.has_searched.fetch_or(has_searched, SeqCst);
        if unlinked.is_empty() || began.elapsed() >= LINKS_WAIT {
            let _ = router.is_ready.set(());
        }
        if next_tick <= Instant::now() {
            router.tick_workers();
            next_tick = Instant::now() + TICK;
        }
        let is_waiting = !router.is_ready.initialized() || !router.congested().is_empty();
        tokio::select! {
            Some(events) = watch.next() => for event in events {
                if let Event::Gap { from, to, .. } = event {
                    router.probe(if from == router.node { &to } else { &from });
                }
            },
            Ok(()) = leases.changed() => router.step_wanted.notify_one(),
            () = router.peers_changed.notified() => {}
            () = sleep(LOOK_AGAIN), if is_waiting => {}
            () = sleep_until(next_tick) => {}
        }
    }
}

/// How long the first jobs wait for links to the live peers, which may have their keys or take copies.
const LINKS_WAIT: Duration = Duration::from_secs(1);
/// How often to look whether a link has come up, or a full lane has room again.
const LOOK_AGAIN: Duration = Duration::from_millis(5);
