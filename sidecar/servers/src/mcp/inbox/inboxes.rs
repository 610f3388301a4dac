use std::collections::HashMap;
use std::sync::Arc;

use derive_more::Deref;
use parking_lot::Mutex;
use tidings::gateway::{Capacity, Charge, Refusal};
use tidings::monitoring::{ExplainedResource, Resource};
use tidings::view::{Event, Watch};
use tidings::{AgentName, Inbox, Node, Scope, Session, SessionOptions, Topic};
use tokio::time::{Instant, interval};

use super::agent_inbox::AgentInbox;
use super::inbox_handle::InboxHandle;
use super::last_message::LastMessage;
use super::owner::Owner;
use crate::callers::caller::Caller;
use crate::mcp::config::McpConfig;
use crate::mcp::format::tool_error::InboxError;

/// The inboxes of agents, by handle.
///
/// An MCP request belongs to no session, and an agent may send several at once.
/// So the node keeps the inboxes. A caller needs both the handle and the rights of the inbox's
/// [owner](Owner). For other callers the inbox does not exist.
/// Other nodes may ask for an inbox on behalf of an agent that has come to them.
///
/// The node has at most `mcp.inboxes_max` of them, and each identity at most
/// `mcp.inboxes_per_identity_max`. One more is refused. When an inbox is full
/// (`mcp.mailbox`), its oldest messages are dropped and reported as missed.
#[derive(Debug)]
pub(crate) struct Inboxes {
    node: Node,
    config: McpConfig,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    /// The inboxes by the secrets in their handles.
    agents: HashMap<String, Charged<AgentInbox>>,
    last: Vec<Charged<LastMessage>>,
}

/// An inbox that counts towards the limits while it is listed.
#[derive(Debug, Deref)]
struct Charged<T> {
    #[deref]
    inbox: Arc<T>,
    _charge: Charge,
}

impl Inboxes {
    pub(crate) fn new(node: &Node, config: McpConfig) -> Arc<Self> {
        let inboxes = Arc::new(Self {
            node: node.clone(),
            config,
            open: Mutex::default(),
        });
        node.spawn(Arc::clone(&inboxes).expire());
        let (_, watch) = node.watch_nodes();
        node.spawn(Arc::clone(&inboxes).report_gaps(watch));
        inboxes
    }

    /// Opens an inbox without subscriptions, and returns its handle, too.
    pub(crate) fn open(
        &self,
        caller: &Caller,
        scope: Scope,
        agent: Option<AgentName>,
    ) -> Result<(InboxHandle, Arc<AgentInbox>), InboxError> {
        let options = SessionOptions {
            scope,
            agent,
            mailbox: self.config.mailbox.clone(),
            ..SessionOptions::default()
        };
        let mut open = self.open.lock();
        let ((session, inbox), charge) = self.open_session(&mut open, caller, options)?;
        let inbox = Arc::new(AgentInbox::new(session, inbox, Owner::of(caller)));
        let handle = InboxHandle::new(&self.node);
        open.agents.insert(
            handle.secret.clone(),
            Charged {
                inbox: Arc::clone(&inbox),
                _charge: charge,
            },
        );
        Ok((handle, inbox))
    }

    /// Finds the inbox with this secret, for a caller of this node or of another.
    pub(crate) fn find(&self, secret: &str, caller: &Owner) -> Option<Arc<AgentInbox>> {
        let inbox = self
            .open
            .lock()
            .agents
            .get(secret)
            .map(|inbox| Arc::clone(inbox));
        inbox.filter(|inbox| inbox.owner == *caller && !inbox.session.access().is_withdrawn())
    }

    /// Ends the inbox with this secret, and gives its jobs and claims back.
    pub(crate) fn end(&self, secret: &str) {
        let ended = self.open.lock().agents.remove(secret);
        // Ending subscriptions takes time, so the lock is free again.
        if let Some(inbox) = ended {
            inbox.jobs.end();
            inbox.claims.end();
        }
    }

    /// Returns the last message of a topic. The first call subscribes
    /// to the topic. The subscription lasts as long as a client
    /// listens to it, and then until it expires like an inbox.
    pub(crate) fn last_message(
        &self,
        caller: &Caller,
        scope: &Scope,
        topic: &Topic,
    ) -> Result<Arc<LastMessage>, InboxError> {
        let access = &caller.access;
        let mut open = self.open.lock();
        open.last
            .retain(|last| !last.has_ended() && !last.take_refusal());
        let is_wanted = |last: &&Charged<LastMessage>| last.is_of(access, scope, topic);
        if let Some(last) = open.last.iter().find(is_wanted) {
            last.touch();
            return Ok(Arc::clone(last));
        }
        let options = LastMessage::session_options(scope);
        let (opened, charge) = self.open_session(&mut open, caller, options)?;
        let last = Arc::new(LastMessage::follow(&self.node, opened, topic)?);
        open.last.push(Charged {
            inbox: Arc::clone(&last),
            _charge: charge,
        });
        Ok(last)
    }

    /// Opens the session of another inbox, if the limits allow one.
    fn open_session(
        &self,
        open: &mut Open,
        caller: &Caller,
        options: SessionOptions,
    ) -> Result<((Session, Inbox), Charge), InboxError> {
        open.agents
            .retain(|_, inbox| !inbox.session.access().is_withdrawn() && !inbox.is_used_up());
        let max = self.config.inboxes_max.get();
        let own_max = self.config.inboxes_per_identity_max.get();
        let capacity = match caller.is_open_access {
            // All callers have the same account, so nobody could use a reserve.
            true => Capacity::with_reserve(max, 0),
            false => Capacity::of(max).for_account(own_max),
        };
        let charge = self
            .node
            .account(&caller.access)
            .charge(INBOXES, 1, capacity);
        let charge = charge.map_err(|refusal| match refusal {
            Refusal::OwnLimit if own_max < max => InboxError::TooManyOfIdentity { max: own_max },
            _ => InboxError::TooMany { max },
        })?;
        let access = caller.access.clone();
        let (session, inbox) = self.node.session(SessionOptions { access, ..options })?;
        session.show_senders();
        Ok(((session, inbox), charge))
    }

    /// Reports each gap towards this node to all agents, because a gap does not name its topics.
    async fn report_gaps(self: Arc<Self>, mut watch: Watch) {
        let is_inbound = |event| matches!(event, Event::Gap { to, .. } if to == *self.node.name());
        while let Some(events) = watch.next().await {
            if events.into_iter().any(is_inbound) {
                for inbox in self.open.lock().agents.values() {
                    inbox.report_gap();
                }
            }
        }
    }

    /// Ends unused inboxes until the node stops.
    async fn expire(self: Arc<Self>) {
        let expiry = self.config.inbox_expiry.get();
        let mut looks = interval(expiry / 4);
        loop {
            looks.tick().await;
            let Some(since) = Instant::now().checked_sub(expiry) else {
                continue;
            };
            let mut open = self.open.lock();
            let is_unused = |_: &String, inbox: &mut Charged<AgentInbox>| {
                inbox.attachment.get().is_none() && !inbox.is_used_since(since)
            };
            let agents: Vec<_> = open.agents.extract_if(is_unused).collect();
            let last = open.last.extract_if(.., |last| {
                Arc::strong_count(last) == 1 && !last.is_used_since(since)
            });
            let last: Vec<_> = last.collect();
            // Ending subscriptions takes time, so release the lock first.
            drop(open);
            drop((agents, last));
        }
    }
}

const INBOXES: ExplainedResource = Resource::Inboxes.explained(
    "further MCP inboxes",
    "raise mcp.inboxes_max, or lower mcp.inbox_expiry",
);
