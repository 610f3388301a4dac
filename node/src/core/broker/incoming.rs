//! Messages that arrive from peers: the steps from a frame to the mailboxes of this node.

use std::collections::HashMap;
use std::slice::Iter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tidings_membership::{QueueGroup, Scope};
use tidings_transport::{Credit, Peer, Violation};

use super::batch_limit::BatchLimit;
use super::envelope::{Envelope, Origin, Recipients};
use super::mailboxes::{Arrival, ignore};
use super::receipt::{Dispatch, Receipt};
use super::{Broker, envelope};
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::message::batch::Batch;
use crate::core::registry::SessionId;
use crate::core::routing::routes::Matching;

/// The message in a frame of a peer.
pub(crate) struct Incoming<'a> {
    pub(crate) from: &'a Arc<Peer>,
    pub(crate) envelope: Envelope<'a>,
    /// Whether the message may wait in a [parcel](super::parcels).
    pub(crate) may_gather: bool,
    frame: &'a Bytes,
    has_sender: bool,
}

impl Incoming<'_> {
    /// Adds the sender to a message that was decoded without it.
    #[inline]
    pub(crate) fn add_sender(&mut self) {
        if !std::mem::replace(&mut self.has_sender, true)
            && let Ok(again) = envelope::decode(self.frame, Some(self.from.name()), &mut None)
        {
            self.envelope.message.extras = again.message.extras;
        }
    }

    /// Takes the `next` frames that have the same header, as many as may form a batch with this
    /// message. Returns their payloads.
    #[inline]
    pub(crate) fn take_batch<'f>(
        &self,
        matching: &Matching<'_>,
        next: &mut Iter<'f, Bytes>,
    ) -> Vec<&'f [u8]> {
        let message = &self.envelope.message;
        let header = &self.frame[..self.frame.len() - message.payload.len()];
        let mut payloads = next
            .clone()
            .map_while(|frame| frame.strip_prefix(header))
            .peekable();
        if payloads.peek().is_none() {
            return Vec::new();
        }
        let more = BatchLimit::of_peer(matching).take(message, payloads);
        *next = next.as_slice()[more.len()..].iter();
        more
    }
}

impl Broker {
    /// Decodes a frame, and records where answers to its message go. The sender costs an allocation,
    /// so the message gets it only `with_sender`.
    #[inline]
    pub(crate) fn decode<'a>(
        &self,
        from: &'a Arc<Peer>,
        frame: &'a Bytes,
        with_sender: bool,
        last_scope: &'a mut Option<Scope>,
    ) -> Result<Incoming<'a>, Violation> {
        self.counters.traffic().received.add(1);
        let sender_node = with_sender.then(|| from.name());
        let mut envelope = envelope::decode(frame, sender_node, last_scope).map_err(|error| {
            self.counters.dropped_malformed.fetch_add(1, Relaxed);
            Violation::new(error)
        })?;
        self.learn_inbox_location(from, &mut envelope);
        Ok(Incoming {
            from,
            envelope,
            may_gather: false,
            frame,
            has_sender: with_sender,
        })
    }

    /// Puts a peer's message, and more with these payloads, into the mailboxes of their recipients.
    pub(crate) fn receive(
        &self,
        Incoming {
            from,
            mut envelope,
            may_gather,
            ..
        }: Incoming<'_>,
        more: &[&[u8]],
        matching: &Matching<'_>,
        dispatch: &mut Dispatch,
    ) {
        self.counters.traffic().received.add(more.len() as u64);
        let publisher = envelope.origin.publisher;
        if matches!(envelope.recipients, Recipients::Queues(_)) && from.has_ordered_frames() {
            envelope.message.set_returns_to(from.name().clone());
        }
        let message = Arc::new(envelope.message);
        let batch = Batch::new(&message, more);
        let source = PublisherId::remote(from, publisher);
        let mut arrival = Arrival::remote(source, batch.messages()).for_all(matching);
        arrival.may_gather = may_gather;
        let mailboxes = &self.mailboxes;
        let (queues, times) = match envelope.recipients {
            Recipients::Topic | Recipients::Assured { .. } => {
                return mailboxes.push(&arrival, matching.local(), ignore, dispatch);
            }
            Recipients::Member(member) => {
                return mailboxes.push(&arrival, matching.member(member), ignore, dispatch);
            }
            Recipients::Node => {
                mailboxes.push(&arrival, matching.local(), ignore, dispatch);
                for group in &matching.groups() {
                    self.serve_group(group, &arrival, |_| true, dispatch);
                }
                return;
            }
            Recipients::Queues(mut queues) => {
                mailboxes.push(&arrival, matching.local(), ignore, dispatch);
                // A queue group gets the message once, even if the peer names it twice.
                queues.sort_unstable();
                queues.dedup();
                (queues, 0)
            }
            Recipients::Passed { queue, times } => (vec![queue], times),
        };
        let groups = matching.groups();
        let by_name: HashMap<&QueueGroup, _> =
            groups.iter().map(|group| (group.name, group)).collect();
        for queue in queues {
            let group = by_name.get(&queue).copied();
            let left = match group {
                Some(group) => self.serve_group(group, &arrival, |_| true, dispatch),
                None => arrival.messages.to_vec(),
            };
            let passed = Recipients::Passed {
                queue,
                times: times.saturating_add(1),
            };
            for message in left {
                let peer = group.and_then(|group| self.next_peer(group, &message, from.name()));
                let Some(remote) = peer.filter(|_| times < PASSED_MAX) else {
                    self.counters.dropped_queue_empty.fetch_add(1, Relaxed);
                    continue;
                };
                // The transport counts the message if its lane has no room.
                let (scope, inbox_location) = (envelope.scope, &envelope.inbox_location);
                self.pass_on(&remote, publisher, &passed, scope, inbox_location, &message);
                self.counters.passed_on.fetch_add(1, Relaxed);
            }
        }
    }

    /// Returns credit to the publisher of a received message if it has asked for it, or withholds
    /// credit while the mailboxes that the message has filled have no room.
    #[inline]
    pub(crate) fn give_credit(
        &self,
        to: &Arc<Peer>,
        origin: Origin,
        dispatch: Dispatch,
    ) -> Receipt {
        let (full_queues, request) = (dispatch.full_queues, origin.credit_request);
        if !full_queues.is_empty() || request.is_some() {
            self.credit_gate
                .received(to, origin.publisher, full_queues, request);
        }
        dispatch.receipt
    }

    /// Adds a peer's credit to the window of a publisher on this node.
    pub(crate) fn take_credit(&self, from: &Peer, credit: Credit) {
        if let Some(remote) = self.routed_peer(from.name()) {
            remote.credit(SessionId::new(credit.publisher), credit.position);
        }
    }
}

/// How many times nodes without a member of the queue group may pass a message on.
const PASSED_MAX: u8 = 3;
