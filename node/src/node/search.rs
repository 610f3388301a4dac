//! The search for the rest of the cluster: looks up the seeds, and knows whether the node is alone
//! and why.
//!
//! Nothing here dials. Gossip contacts the addresses that the search finds.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use tidings_membership::Membership;
use tidings_transport::{Net, Transport};
use tokio::net::lookup_host;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::seeds::Seed;

/// The search of one node. It goes on for as long as the node runs, because hosts can move.
#[derive(Debug)]
pub(crate) struct Search {
    has_seeds: bool,
    /// The seeds other than this node's own address.
    sought: Mutex<Vec<Sought>>,
    /// All addresses of the seeds.
    addrs: watch::Sender<Vec<SocketAddr>>,
    /// The addresses that the node listens on and announces.
    local_addrs: [SocketAddr; 2],
    net: Arc<dyn Net>,
    transport: Option<Transport>,
    began: Instant,
    is_over: AtomicBool,
    finished: Notify,
}

/// A seed and what its lookups have shown.
#[derive(Debug)]
struct Sought {
    seed: Seed,
    /// The addresses of other nodes from its last successful lookup. A failed lookup keeps them.
    /// Until then, a name that the proxy may resolve has a stand-in address.
    addrs: Vec<SocketAddr>,
    /// The problem with the last lookup.
    problem: Option<String>,
    is_looked_up: bool,
    /// Whether it is the address of a peer in an earlier run, and not from the settings.
    is_remembered: bool,
}

pub(crate) async fn follow(search: Arc<Search>, membership: Membership) {
    let look_up = |seed: Seed| async move { Ok(lookup_host(seed.as_str()).await?.collect()) };
    let has_peer = || membership.view().has_live_peer();
    search.run(has_peer, look_up).await;
}

impl Sought {
    /// Records the result of a lookup. Returns whether its problem has changed.
    fn update(&mut self, found: Result<Vec<SocketAddr>, String>) -> bool {
        let problem = match found {
            Ok(addrs) => {
                self.addrs = addrs;
                None
            }
            Err(problem) => Some(problem),
        };
        let is_news = self.problem != problem;
        self.problem = problem;
        self.is_looked_up = true;
        is_news
    }
}

impl Search {
    /// Begins the search of a node that listens on the first address and announces the second.
    pub(crate) fn new(
        seeds: &[Seed],
        remembered: &[SocketAddr],
        local_addrs: [SocketAddr; 2],
        net: Arc<dyn Net>,
        transport: Option<Transport>,
    ) -> Self {
        let search = Self {
            has_seeds: !seeds.is_empty() || !remembered.is_empty(),
            sought: Mutex::default(),
            addrs: watch::Sender::default(),
            local_addrs,
            net,
            transport,
            began: Instant::now(),
            is_over: AtomicBool::new(false),
            finished: Notify::new(),
        };
        let is_own = |seed: &Seed| seed.addr().is_some_and(|addr| search.is_own(addr));
        let remembered = remembered.iter().map(|addr| Seed::from(*addr));
        let all = seeds.iter().cloned().chain(remembered).enumerate();
        let others = all.filter(|(_, seed)| !is_own(seed));
        let sought = others.map(|(index, seed)| Sought {
            seed,
            is_looked_up: false,
            is_remembered: index >= seeds.len(),
            addrs: Vec::new(),
            problem: None,
        });
        *search.sought.lock() = sought.collect();
        for (index, seed) in search.seeds() {
            if let Some(addr) = seed.addr() {
                search.record(index, Ok(vec![addr]));
            }
        }
        search
    }

    /// Returns the addresses found so far, and later ones.
    pub(crate) fn addrs(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.addrs.subscribe()
    }

    /// Returns the addresses of a seed, or why it has none. A seed that leads only to this node has
    /// an empty list.
    pub(crate) fn addrs_of(&self, seed: &Seed) -> Result<Vec<SocketAddr>, String> {
        let all = self.sought.lock();
        let Some(sought) = all.iter().find(|sought| sought.seed == *seed) else {
            return Ok(Vec::new());
        };
        match &sought.problem {
            _ if !sought.addrs.is_empty() => Ok(sought.addrs.clone()),
            Some(problem) => Err(problem.clone()),
            None if sought.is_looked_up => Ok(Vec::new()),
            None => Err("the name server has not answered yet".to_owned()),
        }
    }

    /// Whether the node has seeds or remembered peers, apart from itself.
    pub(crate) fn expects_peers(&self) -> bool {
        !self.sought.lock().is_empty()
    }

    /// Whether a seed leads to another node, or may do so once its lookup has succeeded.
    pub(crate) fn may_find_peer(&self) -> bool {
        let is_own = |sought: &Sought| {
            sought.is_looked_up && sought.problem.is_none() && sought.addrs.is_empty()
        };
        !self.sought.lock().iter().all(is_own)
    }

    /// Returns whether the search has [finished](Self::finish), or has found no peer for long
    /// enough. Once it is over, it stays over: a node that loses its peers goes on serving.
    pub(crate) fn is_over(&self, has_peer: bool) -> bool {
        if !self.expects_peers() || (!has_peer && self.began.elapsed() >= SEARCH_MAX) {
            self.is_over.store(true, Relaxed);
        }
        self.is_over.load(Relaxed)
    }

    /// Waits until the search [is over](Self::is_over).
    pub(crate) async fn over(&self, has_peer: impl Fn() -> bool) {
        while !self.is_over(has_peer()) {
            let _ = timeout(OVER_CHECK, self.finished.notified()).await;
        }
    }

    /// Records that the node has found a peer, and has the cluster's state. Gossip knows the present
    /// addresses now, so the remembered ones are not tried any more.
    pub(crate) fn finish(&self) {
        self.is_over.store(true, Relaxed);
        self.finished.notify_one();
        let mut all = self.sought.lock();
        for remembered in all.iter_mut().filter(|sought| sought.is_remembered) {
            remembered.addrs.clear();
        }
        self.publish(&all);
    }

    /// Returns why a node without peers is alone, or `None` if it has no seeds.
    pub(crate) fn problem(&self) -> Option<String> {
        if !self.has_seeds {
            return None;
        }
        let listen = self.local_addrs[0];
        if !self.net.has_addr(listen) {
            let (ip, port) = (listen.ip(), listen.port());
            let everywhere = if listen.is_ipv4() { "0.0.0.0" } else { "[::]" };
            return Some(format!(
                "this machine no longer has the address {ip}: start the node again with --listen \
                 {everywhere}:{port}"
            ));
        }
        let mut links = self.transport.iter().flat_map(Transport::links);
        if let Some(link) = links.find(|link| link.up.is_some()) {
            return Some(format!(
                "it has a link to {}, and waits for its gossip",
                link.peer
            ));
        }
        let dial_failure = |addr: &SocketAddr| self.transport.as_ref()?.dial_failure(*addr);
        let sought = self.sought.lock();
        let problems = sought.iter().filter_map(|sought| {
            let problem = sought
                .addrs
                .iter()
                .find_map(dial_failure)
                .or_else(|| sought.problem.clone())?;
            Some(format!("{}: {problem}", sought.seed))
        });
        let problems: Vec<_> = problems.take(PROBLEMS_MAX).collect();
        Some(match problems.is_empty() {
            false => problems.join("; "),
            true if self.addrs.borrow().is_empty() => "the seeds lead to no other node".to_owned(),
            true => "no seed has answered yet".to_owned(),
        })
    }

    /// Looks up all names side by side, so that none delays another. Warns once a minute while the
    /// node is alone. Never returns.
    pub(crate) async fn run<F: Future<Output = io::Result<Vec<SocketAddr>>>>(
        &self,
        has_peer: impl Fn() -> bool,
        look_up: impl Fn(Seed) -> F,
    ) {
        let seeds = self.seeds().into_iter();
        let names = seeds.filter(|(_, seed)| seed.addr().is_none());
        let follow = |(index, seed): (usize, Seed)| {
            let (has_peer, look_up) = (&has_peer, &look_up);
            async move {
                loop {
                    let mut lookup = pin!(look_up(seed.clone()));
                    let found = if let Ok(found) = timeout(RETRY, &mut lookup).await {
                        found
                    } else {
                        self.record_delay(index);
                        lookup.await
                    };
                    self.record(index, found.map_err(|error| error.to_string()));
                    let looked_up = Instant::now();
                    sleep(RETRY).await;
                    while has_peer() && looked_up.elapsed() < REFRESH {
                        sleep(RETRY).await;
                    }
                }
            }
        };
        let warnings = async {
            let mut pause = SEARCH_MAX;
            loop {
                sleep(pause).await;
                pause = SEARCH_MAX;
                // A node whose only seed is itself expects no other.
                let is_alone = !has_peer() && !self.sought.lock().is_empty();
                if let Some(problem) = self.problem().filter(|_| is_alone) {
                    warn!(%problem, "this node is alone");
                    pause = WARN_INTERVAL;
                }
            }
        };
        join(join_all(names.map(follow)), warnings).await;
    }

    fn seeds(&self) -> Vec<(usize, Seed)> {
        let sought = self.sought.lock();
        let seeds = sought.iter().map(|sought| sought.seed.clone());
        seeds.enumerate().collect()
    }

    /// Records a lookup. Logs a problem once, and again when it changes.
    fn record(&self, index: usize, found: Result<Vec<SocketAddr>, String>) {
        let found = found.and_then(|found| self.select(found));
        let mut all = self.sought.lock();
        let sought = &mut all[index];
        let is_news = sought.update(found);
        self.tell_transport(sought);
        let Sought { seed, addrs, .. } = &*sought;
        match &sought.problem {
            Some(problem) if is_news && addrs.iter().any(|addr| addr.ip().is_unspecified()) => {
                info!(%seed, %problem, "the proxy has to resolve a seed");
            }
            Some(problem) if is_news => warn!(%seed, %problem, "cannot use a seed"),
            None if is_news => info!(%seed, ?addrs, "a seed can be used again"),
            _ => {}
        }
        self.publish(&all);
    }

    /// Records that a lookup is slow. Without outside DNS, it may take half a minute to fail.
    fn record_delay(&self, index: usize) {
        let mut all = self.sought.lock();
        self.tell_transport(&mut all[index]);
        self.publish(&all);
    }

    /// Gives the transport a seed's name for the proxy.
    fn tell_transport(&self, sought: &mut Sought) {
        if let Some(transport) = &self.transport
            && sought.seed.addr().is_none()
        {
            let stand_in = transport.name_seed(sought.seed.as_str(), &sought.addrs);
            let is_resolved = sought.is_looked_up && sought.problem.is_none();
            if !is_resolved && sought.addrs.is_empty() {
                sought.addrs.extend(stand_in);
            }
        }
    }

    fn publish(&self, all: &[Sought]) {
        let addrs: BTreeSet<_> = all.iter().flat_map(|sought| &sought.addrs).collect();
        let addrs: Vec<_> = addrs.into_iter().copied().collect();
        self.addrs.send_if_modified(|known| {
            let is_new = *known != addrs;
            *known = addrs;
            is_new
        });
    }

    /// Selects the addresses of other nodes that the node's socket can reach.
    fn select(&self, mut found: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, String> {
        let listen = self.local_addrs[0];
        let is_reached = |addr: &SocketAddr| match listen {
            SocketAddr::V4(_) => addr.is_ipv4(),
            SocketAddr::V6(listen) => addr.is_ipv6() || listen.ip().is_unspecified(),
        };
        if let Some(addr) = found.first()
            && !found.iter().any(is_reached)
        {
            return Err(format!(
                "a node that listens on {listen} cannot reach {addr}: listen on [::]:{} to use IPv4 \
                 and IPv6",
                listen.port()
            ));
        }
        found.retain(|addr| is_reached(addr) && !self.is_own(*addr));
        Ok(found)
    }

    /// Returns whether the address surely leads to this node itself. Another address that the
    /// machine can bind may still lead to a peer: hosts of load balancers can bind any address.
    fn is_own(&self, addr: SocketAddr) -> bool {
        let [listen, _] = self.local_addrs;
        let is_everywhere = listen.ip().is_unspecified() && listen.port() == addr.port();
        self.local_addrs.contains(&addr) || is_everywhere && addr.ip().is_loopback()
    }
}

/// How long a node looks for its cluster before it is ready without it.
///
/// Until then it is not ready, so that nobody gets a view without the other nodes where that can be
/// avoided. By default Kubernetes asks every 10 s whether a pod is ready. So a node that stays
/// alone, such as the first one of a set, is ready when it is asked for the second time.
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(8);
/// How often to check whether a search without a result is over.
const OVER_CHECK: Duration = Duration::from_millis(250);
/// The interval between two lookups of a name while the node has no peer.
const RETRY: Duration = Duration::from_secs(1);
/// The interval while it has one.
const REFRESH: Duration = Duration::from_secs(10);
/// The interval between two warnings that the node is alone.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The number of problems that one warning names.
const PROBLEMS_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tidings_transport::SystemNet;

    use super::*;

    fn search(listen: &str, seeds: &[&str]) -> Search {
        let seeds: Vec<Seed> = seeds.iter().map(|seed| seed.parse().unwrap()).collect();
        let addr = listen.parse().unwrap();
        Search::new(&seeds, &[], [addr; 2], Arc::new(SystemNet), None)
    }

    fn addrs(addrs: &[&str]) -> Vec<SocketAddr> {
        addrs.iter().map(|addr| addr.parse().unwrap()).collect()
    }

    /// Looks names up as if `late` were known from the fifth second on. Nothing is ever known of
    /// `hangs` and `missing`. `own` is this node itself.
    async fn look_up(seed: Seed, began: Instant) -> io::Result<Vec<SocketAddr>> {
        match seed.as_str() {
            "hangs:1" => pending().await,
            "own:1" => Ok(addrs(&["127.0.0.1:1"])),
            "late:1" if began.elapsed() >= Duration::from_secs(5) => Ok(addrs(&["127.0.0.2:1"])),
            _ => Err(io::Error::other("no such name")),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_found_within_a_second_whatever_the_other_names_do() {
        let search = search("127.0.0.1:1", &["hangs:1", "own:1", "missing:1", "late:1"]);
        let (mut found, began) = (search.addrs(), Instant::now());
        let running = search.run(|| false, |seed| look_up(seed, began));
        tokio::select! {
            () = running => unreachable!("it never ends"),
            found = found.wait_for(|found| !found.is_empty()) => {
                assert_eq!(*found.unwrap(), addrs(&["127.0.0.2:1"]));
            }
        }
        assert!(began.elapsed() < Duration::from_secs(6));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_with_peers_looks_names_up_less_often() {
        let search = search("127.0.0.1:1", &["late:1"]);
        let (count, began) = (Mutex::new(0), Instant::now());
        let running = search.run(
            || true,
            |seed| {
                *count.lock() += 1;
                look_up(seed, began)
            },
        );
        let _ = timeout(Duration::from_secs(59), running).await;
        assert_eq!(*count.lock(), 6);
    }

    #[test]
    fn a_problem_is_reported_once_and_again_when_it_changes() {
        let mut sought = Sought {
            seed: "n2:1".parse().unwrap(),
            is_looked_up: false,
            is_remembered: false,
            addrs: Vec::new(),
            problem: None,
        };
        let found = || Ok(addrs(&["127.0.0.2:1"]));
        let failed = |problem: &str| Err(problem.to_owned());
        assert!(!sought.update(found()));
        assert!(sought.update(failed("no such name")));
        assert!(!sought.update(failed("no such name")));
        assert!(sought.update(failed("no name server")));
        assert_eq!(sought.addrs, found().unwrap(), "they may still be right");
        assert!(sought.update(found()));
        assert!(!sought.update(found()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_ready_with_its_first_peer_or_after_a_bounded_search() {
        let seeds = ["127.0.0.1:1", "127.0.0.2:1"];
        let search_of = |seeds| search("127.0.0.1:1", seeds);
        let only_itself = search_of(&seeds[..1]);
        assert!(only_itself.is_over(false));
        let joins = search_of(&seeds);
        assert!(!joins.is_over(false));
        assert!(!joins.is_over(true), "it lacks the state of its peer");
        joins.finish();
        assert!(joins.is_over(false), "it has lost its peer and goes on");
        let first = search_of(&seeds);
        sleep(SEARCH_MAX - RETRY).await;
        assert!(!first.is_over(false));
        sleep(RETRY).await;
        assert!(first.is_over(false));
    }

    #[test]
    fn of_both_families_the_reachable_addresses_are_used() {
        let found = ["127.0.0.2:1", "[2001:db8::2]:1"];
        let used = |listen| search(listen, &[]).select(addrs(&found));
        assert_eq!(used("127.0.0.1:1"), Ok(addrs(&found[..1])));
        assert_eq!(used("0.0.0.0:2"), Ok(addrs(&found[..1])));
        assert_eq!(used("[::1]:1"), Ok(addrs(&found[1..])));
        assert_eq!(used("[::]:2"), Ok(addrs(&found)));
        let refused = search("127.0.0.1:1", &[]).select(addrs(&found[1..]));
        let problem = refused.unwrap_err();
        assert!(
            problem.contains("127.0.0.1:1") && problem.contains(found[1]),
            "{problem}"
        );
    }

    #[test]
    fn own_addresses_are_not_sought() {
        let used = |listen, seeds: &[&str]| search(listen, seeds).addrs().borrow().clone();
        let seeds = ["127.0.0.1:1", "127.0.0.1:2"];
        assert_eq!(used("127.0.0.1:1", &seeds), addrs(&seeds[1..]));
        // Loopback leads to a node that listens everywhere.
        assert_eq!(used("0.0.0.0:1", &seeds), addrs(&seeds[1..]));
    }

    #[test]
    fn an_address_that_the_machine_has_lost_is_the_reason_for_being_alone() {
        // This address is reserved for documentation, so no machine has it.
        let search = search("192.0.2.1:7946", &["192.0.2.2:7946"]);
        let problem = search.problem().unwrap();
        assert!(
            problem.contains("192.0.2.1") && problem.contains("0.0.0.0:7946"),
            "{problem}"
        );
    }

    #[test]
    fn a_seed_is_sought_even_if_this_machine_can_bind_its_address() {
        // Every machine can bind a multicast address, as some can bind all others.
        let seeds = ["224.0.0.1:1"];
        assert_eq!(*search("0.0.0.0:1", &seeds).addrs().borrow(), addrs(&seeds));
    }
}
