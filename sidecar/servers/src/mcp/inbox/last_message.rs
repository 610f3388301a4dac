use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use tidings::access::Access;
use tidings::config::{Count, MailboxConfig, Overflow};
use tidings::errors::SubscribeError;
use tidings::gateway::BudgetShare;
use tidings::{AgentName, Delivery, Inbox, Message, Node, Scope, Session, SessionOptions, Topic};
use tokio::sync::watch;
use tokio::time::Instant;

/// The last message on a topic, since a client first asked for it.
///
/// The node subscribes to the topic to receive messages from other nodes, so the topic
/// has a member for it. Messages from before the first request are not available.
#[derive(Debug)]
pub(crate) struct LastMessage {
    topic: Topic,
    /// Dropping the session ends the subscription.
    pub(crate) session: Session,
    /// Holds the present state. A clone reports each change.
    pub(crate) seen: watch::Receiver<Seen>,
    used: Mutex<Instant>,
}

/// The messages on a topic so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    /// The last message. `None` if none has arrived, or if the memory budget had no room for it.
    pub(crate) message: Option<Arc<Message>>,
    /// How many messages have arrived, including those
    /// that newer ones replaced before they were read.
    pub(crate) count: u64,
}

impl LastMessage {
    /// The options of a session for a last message in this scope.
    pub(crate) fn session_options(scope: &Scope) -> SessionOptions {
        SessionOptions {
            scope: scope.clone(),
            agent: AgentName::nearest(AGENT),
            mailbox: MailboxConfig {
                messages_max: Count::of::<1>(),
                overflow: Overflow::DropOldest,
                ..MailboxConfig::default()
            },
            ..SessionOptions::default()
        }
    }

    /// Subscribes this session to the topic.
    pub(crate) fn follow(
        node: &Node,
        (session, inbox): (Session, Inbox),
        topic: &Topic,
    ) -> Result<Self, SubscribeError> {
        session.unlist();
        session.subscribe(&topic.into())?;
        let (sender, seen) = watch::channel(Seen::default());
        node.spawn(take(inbox, session.hold(), sender));
        Ok(Self {
            topic: topic.clone(),
            session,
            seen,
            used: Mutex::new(Instant::now()),
        })
    }

    /// Whether this is the last message of this topic, with this access.
    pub(crate) fn is_of(&self, access: &Access, scope: &Scope, topic: &Topic) -> bool {
        self.topic == *topic
            && self.session.scope() == scope
            && self.session.access().is_same(access)
    }

    /// Whether no more messages will come, because the access was withdrawn or the node stops.
    pub(crate) fn has_ended(&self) -> bool {
        self.seen.has_changed().is_err()
    }

    /// Returns true, once, if a change of the role has ended the subscription.
    pub(crate) fn take_refusal(&self) -> bool {
        let ended = self.session.disallowed().now_or_never();
        ended.is_some_and(|ended| !ended.is_empty())
    }

    /// Restarts the expiry, because a client asked for the message.
    pub(crate) fn touch(&self) {
        *self.used.lock() = Instant::now();
    }

    /// Whether a client has asked for it since then.
    pub(crate) fn is_used_since(&self, since: Instant) -> bool {
        *self.used.lock() >= since
    }
}

/// Stores each new message, as far as the node's memory budget allows.
async fn take(mut inbox: Inbox, mut held: BudgetShare, sender: watch::Sender<Seen>) {
    while let Ok(delivery) = inbox.recv().await {
        sender.send_modify(|seen| match delivery {
            Delivery::Missed(count) => seen.count += count,
            Delivery::Message { message, .. } => {
                seen.count += 1;
                held.set(0);
                let bytes = message.size_bytes();
                seen.message = held.admits(bytes).then_some(message);
                held.set(seen.message.as_ref().map_or(0, |_| bytes));
            }
        });
    }
}

/// The agent name of these subscriptions in lists of members.
const AGENT: &str = "mcp/last-message";
