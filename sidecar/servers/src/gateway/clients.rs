//! The list of connected clients, and the addresses of other nodes that they can go to.
//!
//! It records, announces and drains. It never reads or writes a connection: each connection's task
//! looks here for news.

pub(super) mod connection_record;
mod lame_duck;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidings::gateway::{ClientAddr, ClientListeners};
use tidings::{Node, NodeId};
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;

use super::config::{Advertise, GatewayConfig};
use super::protocol::info::{Announcement, Info};
use super::transport::close_reason::CloseReason;
use crate::drains::call_drain::CallDrain;
use crate::drains::stream_drain::StreamDrain;
use connection_record::{ConnectionRecord, ConnectionSnapshot, Counts};

/// The clients of a gateway: their connections, their traffic,
/// and the nodes that they can go to. Cheap to clone.
///
/// It holds up to `sessions_max` connected clients, and a few facts about each of the last
/// 1,000 that disconnected. One more replaces the one that disconnected first. Its lock
/// is taken when a client connects or disconnects, when somebody asks for data, and when the
/// cluster changes, but never for a message.
#[derive(Debug, Clone)]
pub struct Clients {
    pub(super) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) node: Node,
    pub(super) config: Arc<GatewayConfig>,
    /// The address of the TCP listener, if there is one.
    listens: Option<SocketAddr>,
    pub(super) listeners: ClientListeners,
    http: OnceLock<SocketAddr>,
    /// The `client_id` in the latest `INFO`.
    last_id: AtomicU64,
    table: Mutex<ClientTable>,
    /// The number of connected clients.
    pub(super) connected: watch::Sender<usize>,
    /// Cancelled when the gateway stops accepting clients.
    pub(super) closing: CancellationToken,
    /// Cancelled when the node is about to stop.
    pub(super) stopping: CancellationToken,
    /// Cancelled when somebody asks the node to drain.
    pub(super) drain_asked: CancellationToken,
    pub(super) drained: OnceCell<()>,
    streams: StreamDrain,
    shared_calls: CallDrain,
}

/// The connected clients, and what is remembered of others.
#[derive(Debug, Default)]
struct ClientTable {
    open: BTreeMap<u64, Arc<ConnectionRecord>>,
    /// The clients that disconnected, most recent last.
    gone: VecDeque<ConnectionSnapshot>,
    totals: Totals,
    announcement: Arc<Announcement>,
}

/// Totals over all clients since the gateway started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) connections: u64,
    pub(crate) slow_consumers: u64,
    pub(crate) counts: Counts,
    pub(crate) subscriptions: usize,
}

impl Clients {
    /// Creates the list of clients, empty, for a gateway whose TCP listener has this address.
    pub fn new(node: &Node, config: GatewayConfig, listens: Option<SocketAddr>) -> Self {
        let addr = Advertise::known_addr(node);
        let listeners = listens.map(|listens| config.advertise.listeners(listens, addr));
        let inner = Inner {
            config: Arc::new(config),
            listens,
            listeners: listeners.unwrap_or_default(),
            http: OnceLock::new(),
            last_id: AtomicU64::new(0),
            table: Mutex::default(),
            connected: watch::Sender::new(0),
            closing: node.leaving().child_token(),
            stopping: node.leaving().child_token(),
            drain_asked: CancellationToken::new(),
            drained: OnceCell::new(),
            streams: StreamDrain::default(),
            shared_calls: CallDrain::default(),
            node: node.clone(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The number of connected clients.
    pub fn connected(&self) -> usize {
        *self.inner.connected.borrow()
    }

    /// Whether clients are being sent to other nodes because this one is about to leave.
    pub fn is_draining(&self) -> bool {
        self.inner.table.lock().announcement.is_draining
    }

    /// Tells clients the address of the node's HTTP listener.
    pub(crate) fn announce_http(&self, addr: SocketAddr) {
        let _ = self.inner.http.set(addr);
    }

    /// Returns the INFO for a client that has connected from `peer` to the address `local`.
    pub(super) fn info(
        &self,
        local: Option<SocketAddr>,
        peer: Option<SocketAddr>,
        client_id: u64,
    ) -> Info<'_> {
        let mut info = Info::new(&self.inner.node, local, peer, client_id);
        info.auth_required = self.config().identities.requires_credentials();
        info.tidings_admit = self.config().identities.is_open();
        info.tidings_http = self.inner.http.get().copied();
        info
    }

    pub(crate) fn config(&self) -> &GatewayConfig {
        &self.inner.config
    }

    pub(crate) fn listens(&self) -> Option<SocketAddr> {
        self.inner.listens
    }

    /// Returns the connected clients, in the order in which they connected.
    pub(crate) fn open(&self) -> Vec<Arc<ConnectionRecord>> {
        self.inner.table.lock().open.values().cloned().collect()
    }

    /// Returns the clients that disconnected last, most recent last.
    pub(crate) fn gone(&self) -> Vec<ConnectionSnapshot> {
        self.inner.table.lock().gone.iter().cloned().collect()
    }

    /// Returns the totals so far, connected clients included.
    pub(crate) fn totals(&self) -> Totals {
        let table = self.inner.table.lock();
        let mut totals = table.totals;
        for record in table.open.values() {
            totals.counts += record.counts();
            totals.subscriptions += record.subscriptions();
        }
        totals
    }

    /// The number of clients that were cut off because they read too slowly.
    pub(crate) fn slow_consumers(&self) -> u64 {
        self.inner.table.lock().totals.slow_consumers
    }

    /// Returns the `client_id` for the next client.
    pub(super) fn next_id(&self) -> u64 {
        self.inner.last_id.fetch_add(1, Relaxed) + 1
    }

    /// Adds a client until it [leaves](Self::leave).
    pub(super) fn enter(&self, peer: SocketAddr) -> Arc<ConnectionRecord> {
        let id = self.next_id();
        let record = Arc::new(ConnectionRecord::new(id, peer, self.inner.node.unix_time()));
        let mut table = self.inner.table.lock();
        table.open.insert(id, Arc::clone(&record));
        table.totals.connections += 1;
        self.inner.connected.send_replace(table.open.len());
        record
    }

    /// Removes a client and remembers why it left.
    pub(super) fn leave(&self, record: &ConnectionRecord, reason: &CloseReason) {
        record.set_busy(false);
        let snapshot = ConnectionSnapshot {
            stopped: Some(self.inner.node.unix_time()),
            reason: Some(reason.name()),
            pending_bytes: 0,
            ..record.snapshot()
        };
        let mut table = self.inner.table.lock();
        table.open.remove(&record.id);
        table.totals.counts += snapshot.counts;
        table.totals.slow_consumers += u64::from(reason.is_slow());
        if table.gone.len() == GONE_MAX {
            table.gone.pop_front();
        }
        table.gone.push_back(snapshot);
        self.inner.connected.send_replace(table.open.len());
    }

    /// Returns the nodes that clients can connect to.
    pub(crate) fn announcement(&self) -> Arc<Announcement> {
        Arc::clone(&self.inner.table.lock().announcement)
    }

    /// Updates the announcement whenever the client addresses in the cluster change. Never returns.
    pub(super) async fn follow(self) {
        let node = &self.inner.node;
        let mut watch = node.watch_listeners();
        let mut has_had_others = false;
        loop {
            let cluster = watch.next().await;
            let takes_clients = |(name, listeners): &(NodeId, Arc<ClientListeners>)| {
                name != node.name() && !listeners.is_draining() && !listeners.addrs().is_empty()
            };
            has_had_others |= cluster.iter().any(takes_clients);
            // As with the NATS server, the list is empty only until there is a second node. Clients
            // ignore an empty list, so they would keep the address of the last node that has gone.
            if has_had_others {
                self.announce(|announcement| {
                    announcement.connect_urls =
                        connect_urls(node.name(), &cluster, announcement.is_draining);
                });
            }
        }
    }

    /// Changes the announcement, and wakes all clients if that makes a difference.
    fn announce(&self, change: impl FnOnce(&mut Announcement)) {
        let mut table = self.inner.table.lock();
        let mut announcement = (*table.announcement).clone();
        change(&mut announcement);
        if *table.announcement != announcement {
            table.announcement = Arc::new(announcement);
            table.open.values().for_each(|record| record.wake());
        }
    }
}

/// Returns the addresses that clients of this node can go to, its own first.
fn connect_urls(
    this_node: &NodeId,
    cluster: &[(NodeId, Arc<ClientListeners>)],
    is_draining: bool,
) -> Vec<ClientAddr> {
    let open = cluster.iter().filter(|(node, listeners)| {
        !(listeners.is_draining() || (node == this_node && is_draining))
    });
    let mut seen = BTreeSet::new();
    let addrs = open.flat_map(|(_, listeners)| listeners.addrs());
    let distinct = addrs.filter(|addr| seen.insert(*addr));
    distinct.take(CONNECT_URLS_MAX).cloned().collect()
}

/// The number of disconnected clients that are remembered.
const GONE_MAX: usize = 1_000;

/// The maximum number of addresses in INFO. More are
/// of no use to clients, and every INFO repeats them.
const CONNECT_URLS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    fn listeners(addrs: &[&str], is_draining: bool) -> Arc<ClientListeners> {
        let addrs = addrs.iter().map(|addr| addr.parse().unwrap()).collect();
        Arc::new(ClientListeners::new(addrs, is_draining).unwrap())
    }

    #[test]
    fn clients_are_sent_to_nodes_that_take_them_and_to_no_other() {
        let name = |name: &str| -> NodeId { name.parse().unwrap() };
        let urls = |cluster: &[(&str, Arc<ClientListeners>)], is_draining| {
            let cluster: Vec<_> = cluster
                .iter()
                .map(|(node, listeners)| (name(node), Arc::clone(listeners)))
                .collect();
            let urls = connect_urls(&name("n1"), &cluster, is_draining);
            urls.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let this_node = ("n1", listeners(&["a:1"], false));
        let closed = ("n2", listeners(&[], false));
        assert_eq!(urls(&[this_node.clone(), closed.clone()], false), ["a:1"]);
        let other = ("n3", listeners(&["c:1", "a:1"], false));
        let all = [this_node.clone(), closed, other];
        assert_eq!(urls(&all, false), ["a:1", "c:1"]);
        assert_eq!(urls(&all, true), ["c:1", "a:1"]);
        let draining = ("n4", listeners(&["d:1"], true));
        assert_eq!(urls(&[this_node, draining], false), ["a:1"]);
    }
}
