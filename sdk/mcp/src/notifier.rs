use std::sync::Arc;

use parking_lot::Mutex;
use tidings::config::{Count, MailboxConfig, Overflow, Time};
use tidings::errors::{BroadcastError, OpenError, SubscribeError};
use tidings::view::NotEverywhere;
use tidings::{AgentName, Node, Receipt, Scope, Session, SessionOptions};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::change_receiver::{ChangeReceiver, NotifierState};
use crate::hub::{Bounds, Full, Hub, ListenerId, NotifierStats};
#[cfg(feature = "rmcp")]
use crate::sdk_clients::{LegacySessions, PromisedListeners};
use crate::{Change, ServerName, Uri, UriError};

/// Notifies the clients of one replica of an MCP server of changes at all replicas.
///
/// A client whose `subscriptions/listen` was acknowledged gets a notification after each later
/// change on any node, as long as its stream lasts. Nodes deliver messages at most once, so one may
/// be lost: a link breaks, a node stands still or is taken for dead, the network is partitioned, or
/// a mailbox is full. Then the replica asks all nodes for the changes published since, and notifies
/// its clients of those.
///
/// Sometimes no node knows the lost changes: a node was killed and runs again, or is away for
/// longer than [`absence_max`](NotifierOptions::absence_max). Then clients get a notification
/// for everything that they listen for. So a client may be notified twice, but never keeps
/// stale data unknowingly.
///
/// There is no replay for clients that did not listen, and no order between two resources. The
/// number of notifications may differ from the number of changes. A burst on one resource causes
/// one notification at once, and then at most one in each [pause](NotifierOptions::pause). A client
/// that does not read delays nobody, and gets each notification once when it reads again.
///
/// Cheap to clone; all clones are the same replica. It runs until it is [closed](Self::close), the
/// node leaves, or the last clone is dropped. Then all listeners get their final result. The
/// [crate] shows how a server uses it.
#[derive(Debug, Clone)]
pub struct Notifier {
    pub(crate) replica: Arc<Replica>,
}

/// The settings of a [`Notifier`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NotifierOptions {
    /// The scope in which changes are published. Default: the default scope.
    pub scope: Scope,
    /// How long [`start`](Notifier::start_with) waits until all live nodes know this
    /// replica. Default 10 s, 1 ms to 10 min. A long time also covers an unreachable node
    /// until it is taken for dead.
    pub everywhere_within: Time<1, 600_000>,
    /// The number of clients that may listen. Default 10,000, 1 to 10 million. Further clients are
    /// refused with an error.
    pub listeners_max: Count<1, 10_000_000>,
    /// The number of URIs that one client may listen for. Default 1,000, 1 to 1 million. If a
    /// client asks for more, the first ones are accepted, as the acknowledgement shows.
    pub uris_per_listener_max: Count<1, 1_000_000>,
    /// The memory for everything that clients listen for, in bytes. Each URI of each client
    /// counts as 128 and its length. Default 64 MiB, at least 1. A client that would exceed it is
    /// refused with an error.
    pub listening_bytes_max: Count<1, { isize::MAX as usize }>,
    /// The shortest time between two notifications of the same change. Default 20 ms, 1 ms to 10 s.
    /// A longer pause saves notifications of frequent changes, but delays the last one.
    pub pause: Time<1, 10_000>,
    /// How long to wait for an unreachable node, which may return with its changes. After that,
    /// clients are notified of everything that they listen for. Default 30 s, 1 ms to 1 day.
    pub absence_max: Time<1, 86_400_000>,
}

impl Default for NotifierOptions {
    fn default() -> Self {
        Self {
            scope: Scope::default(),
            everywhere_within: Time::of_ms::<10_000>(),
            listeners_max: Count::of::<10_000>(),
            uris_per_listener_max: Count::of::<1_000>(),
            listening_bytes_max: Count::of::<{ 64 << 20 }>(),
            pause: Time::of_ms::<20>(),
            absence_max: Time::of_ms::<30_000>(),
        }
    }
}

/// A notifier could not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node does not open the session.
    #[error("the notifier cannot open a session on the node")]
    Open(#[from] OpenError),
    /// The node does not accept the subscription.
    #[error("the notifier cannot subscribe to the server's changes")]
    Subscribe(#[from] SubscribeError),
    /// Some live nodes do not know this replica in time, so it could miss changes that
    /// are published there.
    #[error("not all nodes know this replica of the MCP server")]
    NotEverywhere(#[from] NotEverywhere),
}

/// A change was not published. No replica has received it, not even this one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotifyError {
    /// The URI is empty or too long.
    #[error(transparent)]
    Uri(#[from] UriError),
    /// The message was not published.
    #[error("the change was not published")]
    Publish(#[from] BroadcastError),
}

/// The state that the clones of a notifier share.
#[derive(Debug)]
pub(crate) struct Replica {
    server: ServerName,
    session: Arc<Session>,
    pub(crate) state: Arc<NotifierState>,
    /// The clients that the SDK has acknowledged and that do not listen yet, by the
    /// task that serves them.
    #[cfg(feature = "rmcp")]
    pub(crate) promised: Mutex<PromisedListeners<tokio::task::Id>>,
    #[cfg(feature = "rmcp")]
    pub(crate) sessions: Mutex<LegacySessions>,
    #[cfg(feature = "rmcp")]
    pub(crate) uris_per_listener_max: usize,
    /// Ends the task when the last clone is dropped.
    _ends: tokio_util::sync::DropGuard,
}

/// A client that listens. Dropping it ends that.
#[derive(Debug)]
pub struct Listener {
    pub(crate) id: ListenerId,
    wake: Arc<Notify>,
    state: Arc<NotifierState>,
}

/// The time from which on a client must not miss a change.
#[derive(Debug, Clone, Copy)]
pub struct Promise(pub(crate) Instant);

/// There is no room for another listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct ListenError(Full);

impl Notifier {
    /// Makes this node a replica of the MCP server `server`.
    ///
    /// When it returns, every live node knows the replica. From then on the replica receives each
    /// published change or notices the loss.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(node: &Node, server: ServerName) -> Result<Self, StartError> {
        Self::start_with(node, server, NotifierOptions::default()).await
    }

    /// [Starts](Self::start) with these options.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_with(
        node: &Node,
        server: ServerName,
        options: NotifierOptions,
    ) -> Result<Self, StartError> {
        // The watch begins before the subscription, so that it reports every gap.
        let (_, watch) = node.watch_nodes();
        let (session, inbox) = node.session(SessionOptions {
            scope: options.scope,
            agent: AgentName::parse(&format!("mcp/{server}")).ok(),
            mailbox: MailboxConfig {
                overflow: Overflow::DropOldest,
                ..MailboxConfig::default()
            },
            ..SessionOptions::default()
        })?;
        session.subscribe(&Change::pattern(&server))?;
        session.everywhere(options.everywhere_within.get()).await?;
        let state = Arc::new(NotifierState {
            hub: Mutex::new(Hub::new(Bounds {
                listeners_max: options.listeners_max.get(),
                bytes_max: options.listening_bytes_max.get(),
                recent_max: RECENT_MAX,
                pause: options.pause.get(),
            })),
            closed: CancellationToken::new(),
        });
        let session = Arc::new(session);
        let mut receiver = ChangeReceiver::new(
            node,
            &server,
            Arc::clone(&session),
            inbox,
            watch,
            &state,
            options.absence_max.get(),
        );
        let limit = options.everywhere_within.get();
        receiver.find_position(limit).await;
        let ends = state.closed.clone().drop_guard();
        node.spawn_draining(receiver.run());
        Ok(Self {
            replica: Arc::new(Replica {
                server,
                session,
                state,
                #[cfg(feature = "rmcp")]
                promised: Mutex::new(PromisedListeners::new(PROMISED_MAX)),
                #[cfg(feature = "rmcp")]
                sessions: Mutex::default(),
                #[cfg(feature = "rmcp")]
                uris_per_listener_max: options.uris_per_listener_max.get(),
                _ends: ends,
            }),
        })
    }

    /// Returns a promise that begins now, for a client that [listens](Self::listener) later.
    pub fn promise(&self) -> Promise {
        Promise(Instant::now())
    }

    /// Begins to listen for these changes on behalf of a client.
    ///
    /// The listener first reports the changes since the promise. Without a promise it first reports
    /// all of `changes`, because any of them may have occurred.
    ///
    /// # Errors
    /// When the limit for clients or for memory is reached.
    pub fn listener(
        &self,
        changes: impl IntoIterator<Item = Change>,
        since: Option<Promise>,
    ) -> Result<Listener, ListenError> {
        let state = Arc::clone(&self.replica.state);
        let since = since.map(|Promise(since)| since);
        let begun = state.hub.lock().listen(changes, since);
        let (id, wake) = begun.map_err(|full| {
            state.hub.lock().counters.refused += 1;
            ListenError(full)
        })?;
        Ok(Listener { id, wake, state })
    }

    /// Publishes that a resource has changed. Call it when clients can already
    /// read the new content.
    ///
    /// # Errors
    /// See [`NotifyError`].
    pub fn resource_updated(&self, uri: &str) -> Result<Receipt, NotifyError> {
        self.publish(&Change::Resource(Uri::parse(uri)?))
    }

    /// Publishes that the list of tools has changed.
    ///
    /// # Errors
    /// See [`NotifyError`].
    pub fn tools_changed(&self) -> Result<Receipt, NotifyError> {
        self.publish(&Change::Tools)
    }

    /// Publishes that the list of prompts has changed.
    ///
    /// # Errors
    /// See [`NotifyError`].
    pub fn prompts_changed(&self) -> Result<Receipt, NotifyError> {
        self.publish(&Change::Prompts)
    }

    /// Publishes that the list of resources has changed.
    ///
    /// # Errors
    /// See [`NotifyError`].
    pub fn resources_changed(&self) -> Result<Receipt, NotifyError> {
        self.publish(&Change::Resources)
    }

    /// Returns the counters.
    pub fn stats(&self) -> NotifierStats {
        self.replica.state.hub.lock().stats()
    }

    /// Ends all listeners with their final result, so that their clients listen at another replica.
    ///
    /// Call it before you stop the server, and let its streams end.
    pub fn close(&self) {
        self.replica.state.closed.cancel();
    }

    fn publish(&self, change: &Change) -> Result<Receipt, NotifyError> {
        let message = change.message(&self.replica.server);
        Ok(self.replica.session.broadcast(message)?)
    }
}

impl Listener {
    /// Waits for the next change to report. Returns `None` when the notifier is closed.
    ///
    /// Changes between two calls are kept, each once. Cancelling the call loses nothing.
    pub async fn next(&mut self) -> Option<Change> {
        loop {
            if self.state.closed.is_cancelled() {
                return None;
            }
            let next = self.state.hub.lock().take(self.id);
            if next.is_some() {
                return next;
            }
            tokio::select! {
                () = self.wake.notified() => {}
                () = self.state.closed.cancelled() => {}
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.state.hub.lock().leave(self.id);
    }
}

/// The number of changes that are remembered for clients that are about to listen.
const RECENT_MAX: usize = 4_096;
/// The number of promises to clients that do not listen yet. If there are more, the oldest client
/// is notified of everything that it listens for.
#[cfg(feature = "rmcp")]
const PROMISED_MAX: usize = 1_024;
