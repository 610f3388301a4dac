use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_bounds::accounts::Charge;
use tidings_identity::NodeId;
use tidings_membership::{MemberId, Scope};
use tidings_transport::Budget;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::node_delivery::NodeDelivery;
use super::outcome::{Outcomes, WaitFor};
use super::outcome_tracker::OutcomeTracker;
use crate::core::broker::Broker;
use crate::core::broker::envelope::{AssuredHeader, Origin, Recipients, encode_header};
use crate::core::broker::publisher::Publisher;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::InboxLocation;
use crate::core::routing::peer_handle::PeerHandle;

/// An assured message whose outcome is not yet known for every member.
#[derive(Debug)]
pub(crate) struct PendingAssured {
    pub(crate) assured: AssuredMessage,
    pub(crate) wait_for: WaitFor,
    pub(crate) deadline: Instant,
    pub(crate) outcomes: OutcomeTracker,
    /// One for each node of the outcomes; none for a node that is gone.
    pub(crate) deliveries: Vec<Option<NodeDelivery>>,
    pub(crate) done: oneshot::Sender<Outcomes>,
}

/// A message with everything that is needed to send it again.
#[derive(Debug)]
pub(crate) struct AssuredMessage {
    pub(crate) publisher: Publisher,
    pub(crate) scope: Scope,
    /// The node that has the message's reply inbox.
    pub(crate) inbox_location: InboxLocation,
    pub(crate) message: Arc<Message>,
    /// The members that were chosen to receive it, one of each queue group.
    pub(crate) chosen: Vec<(NodeId, MemberId)>,
    /// Counts it among the open messages of the publisher's account.
    pub(crate) _charge: Charge,
    /// The publisher's access to the memory budget.
    pub(crate) budget: Arc<Budget>,
}

/// The outcome of one pass for the publisher's previous message to the same node.
pub(crate) struct Predecessor {
    number: u64,
    /// It was sent again in this pass, so the messages after it are sent again too.
    is_repeated: bool,
    /// When it is due, if it was not sent. The messages after it wait for the same time.
    put_off: Option<Instant>,
}

impl PendingAssured {
    /// Sends the message to a node that has not seen it, if it is due or the previous
    /// one was sent again.
    pub(crate) fn send_again(
        &self,
        delivery: &mut NodeDelivery,
        remote: &PeerHandle,
        previous: Option<&Predecessor>,
        now: Instant,
        broker: &Broker,
    ) -> Predecessor {
        let number = delivery.number;
        let put_off = previous.and_then(|previous| previous.put_off);
        if let Some(until) = put_off {
            delivery.put_off(until);
        }
        let is_due = delivery.due().is_some_and(|due| due <= now);
        let is_repeated = is_due || previous.is_some_and(|previous| previous.is_repeated);
        if put_off.is_none() && is_repeated {
            let assured = &self.assured;
            let publisher = assured.publisher.session.number();
            let origin = Origin {
                publisher,
                credit_request: None,
            };
            let after = previous.map(|previous| previous.number);
            let recipients = self.recipients(&remote.node, self.header(number, after, now));
            let (scope, location) = (&assured.scope, &assured.inbox_location);
            let message = &assured.message;
            let header = encode_header(
                origin,
                message.sender(),
                &recipients,
                scope,
                location,
                message,
            );
            let link = remote.peer.carrier(publisher);
            remote
                .peer
                .order_after(publisher, assured.publisher.last_change);
            let sent = remote.peer.send(publisher, &header, &message.payload);
            delivery.sent(sent.is_ok(), link, now);
            broker.counters.traffic().sent_remote.add(1);
            broker.counters.assured_repeated.fetch_add(1, Relaxed);
        }
        Predecessor {
            number,
            is_repeated,
            put_off: delivery.due(),
        }
    }

    /// Returns the header for a node at which the message has this number.
    pub(crate) fn header(&self, number: u64, after: Option<u64>, now: Instant) -> AssuredHeader {
        let acknowledged = self.wait_for == WaitFor::Acknowledged;
        AssuredHeader::new(number, after, acknowledged, self.deadline - now)
    }

    /// Returns the members that the message is for on this node.
    pub(crate) fn recipients(&self, node: &NodeId, header: AssuredHeader) -> Recipients {
        let chosen = self.assured.chosen.iter().filter(|(host, _)| host == node);
        Recipients::Assured {
            header,
            chosen: chosen.map(|(_, member)| *member).collect(),
        }
    }

    /// Returns the bytes that the message counts for in the node's budget.
    pub(crate) fn cost(&self) -> usize {
        self.assured.message.size_bytes() + MESSAGE_BYTES + self.outcomes.len() * MEMBER_BYTES
    }
}

/// Bytes that a message counts for in addition to its payload and headers, and bytes of
/// each member.
const MESSAGE_BYTES: usize = 512;
const MEMBER_BYTES: usize = 128;
