//! The sessions of hosts that use a shared MCP server through its URL.
//!
//! Each [`session`] runs the same caller as `tidings mcp use`, over a [`link`] with the host's own
//! rights. Its [`switchboard`] assigns the server's messages to HTTP responses. A session never serves
//! two identities.

mod link;
mod session;
mod switchboard;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings::Scope;
use tidings::access::Access;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::error::Error;
use crate::callers::caller::Caller;
use crate::drains::call_drain::CallDrain;
use link::NodeLink;
use session::Session;
pub(super) use switchboard::{Input, Reply};

/// Holds up to [`SESSIONS_MAX`] sessions, and [`PER_IDENTITY_MAX`] of one identity. A further session
/// replaces an idle one, or is refused.
#[derive(Debug)]
pub(super) struct HostSessions {
    entries: Mutex<Vec<Entry>>,
    drain: CallDrain,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    /// The `Mcp-Session-Id` of a host that has made a handshake.
    Id(String),
    /// Stateless hosts have no ids, so those with the same label in their URL share a session.
    Label(String),
}

/// Dropping this ends the session.
#[derive(Debug)]
struct Entry {
    name: String,
    key: Key,
    access: Access,
    scope: Scope,
    /// Requests wait while the queue is full.
    inputs: mpsc::Sender<Input>,
    idle_since: Arc<Mutex<Option<Instant>>>,
}

impl HostSessions {
    pub(super) fn new(drain: CallDrain) -> Self {
        Self {
            entries: Mutex::default(),
            drain,
        }
    }

    pub(super) fn find(&self, host: &Caller, name: &str, key: &Key) -> Option<mpsc::Sender<Input>> {
        let entries = self.entries.lock();
        entries
            .iter()
            .find(|entry| entry.is(host, name, key))
            .map(Entry::touch)
    }

    pub(super) fn find_or_open(
        &self,
        host: &Caller,
        name: &str,
        key: Key,
    ) -> Result<mpsc::Sender<Input>, Error> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.iter().find(|entry| entry.is(host, name, &key)) {
            return Ok(entry.touch());
        }
        if self.drain.calls.is_closed() {
            return Err(Error::unavailable(
                "this node is leaving the cluster: connect to another one",
            ));
        }
        make_room(&mut entries, host)?;
        let link = NodeLink::open(host, name)?;
        let (inputs, received) = mpsc::channel(16);
        let session = Session::new(link, name, matches!(key, Key::Label(_)));
        entries.push(Entry {
            name: name.to_owned(),
            key,
            access: host.access.clone(),
            scope: host.home.clone(),
            inputs: inputs.clone(),
            idle_since: Arc::clone(&session.idle_since),
        });
        let running = session.run(received, self.drain.closing.clone());
        host.node.spawn(self.drain.sessions.track_future(running));
        Ok(inputs)
    }

    /// Returns whether the session has existed.
    pub(super) fn end(&self, host: &Caller, name: &str, key: &Key) -> bool {
        let mut entries = self.entries.lock();
        entries
            .extract_if(.., |entry| entry.is(host, name, key))
            .count()
            > 0
    }
}

impl Entry {
    fn is(&self, host: &Caller, name: &str, key: &Key) -> bool {
        self.key == *key
            && self.name == name
            && self.access.is_same(&host.access)
            && self.scope == host.home
            && !self.inputs.is_closed()
    }

    fn touch(&self) -> mpsc::Sender<Input> {
        *self.idle_since.lock() = None;
        self.inputs.clone()
    }
}

fn make_room(entries: &mut Vec<Entry>, host: &Caller) -> Result<(), Error> {
    entries.retain(|entry| !entry.inputs.is_closed());
    let is_own = |entry: &Entry| entry.access.name() == host.access.name();
    let own_count = entries.iter().filter(|entry| is_own(entry)).count();
    // Many hosts never end their sessions, which must not lock the identity's other clients out.
    let own_max = (host.access.sessions_max().unwrap_or(usize::MAX) / 2).clamp(1, PER_IDENTITY_MAX);
    let is_at_own_limit = !host.is_open_access && own_count >= own_max;
    if !is_at_own_limit && entries.len() < SESSIONS_MAX {
        return Ok(());
    }
    let replaceable = entries.iter().enumerate().filter_map(|(index, entry)| {
        let idle = entry.idle_since.lock().as_ref()?.elapsed();
        (is_own(entry) || !is_at_own_limit && idle >= PROTECTED_FOR).then_some((idle, index))
    });
    let (_, index) = replaceable.max().ok_or_else(|| {
        Error::unavailable(format!(
            "too many sessions with shared servers are in use: a node allows {SESSIONS_MAX}, and {own_max} for this identity"
        ))
    })?;
    entries.swap_remove(index);
    Ok(())
}

const SESSIONS_MAX: usize = 256;
const PER_IDENTITY_MAX: usize = 64;
/// How long an idle session cannot be replaced by one of another identity.
const PROTECTED_FOR: Duration = Duration::from_secs(600);
