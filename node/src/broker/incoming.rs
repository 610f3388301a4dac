use std::collections::HashMap;
use std::pin::Pin;
use std::slice::Iter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tidings_identity::Incarnation;
use tidings_membership::Scope;
use tidings_transport::{Answering, Credit, Peer, Receive, Violation};

use super::Broker;
use super::batch_limit::BatchLimit;
use super::envelope::{self, Envelope, Origin, Recipients};
use crate::assured::control::AssuredControl;
use crate::batch::{BATCH_DELIVERIES_MAX, Batch};
use crate::changes;
use crate::last_values::life::Life;
use crate::last_values::map::Merged;
use crate::last_values::value::Value;
use crate::mailbox::local_delivery::{Arrival, ignore};
use crate::mailbox::publisher_id::PublisherId;
use crate::mailbox::{PushOutcome, Subscriber};
use crate::questions::question_server::PeerQuestion;
use crate::routing::inbox_locations::InboxLocation;
use crate::routing::peer_handle::PeerHandle;
use crate::routing::routes::Matching;
use crate::session::receipt::{Dispatch, Receipt};
use crate::session::registry::SessionId;

/// How many times nodes without a member of the queue group may pass a message on.
const PASSED_MAX: u8 = 3;

impl Receive for Broker {
    fn frame(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frame: Bytes,
    ) -> Result<(), Violation> {
        self.frames(from, incarnation, &mut [frame].iter())
    }

    /// Ends the link at the first malformed frame. A peer that sends one is broken or of another
    /// version, and would go on sending them.
    fn frames(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frames: &mut Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        let (mut deliveries, mut last_scope) = (0, None);
        while deliveries < BATCH_DELIVERIES_MAX
            && let Some(frame) = frames.next()
        {
            let receipt = self.receive(from, incarnation, frame, frames, &mut last_scope)?;
            deliveries += receipt.local + receipt.dropped;
        }
        Ok(())
    }

    fn room(&self, from: &Arc<Peer>) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        Some(Box::pin(self.credit_gate.room(from.name())?))
    }

    fn credit(&self, from: &Arc<Peer>, _: Incarnation, credit: Credit) {
        let publisher = SessionId::new(credit.publisher);
        if let Some(remote) = self.routed_peer(from.name())
            && let Some(window) = remote.windows.pin().get(&publisher)
        {
            window.credit(credit.position);
        }
    }

    fn question(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        question: Bytes,
        answering: Answering,
    ) {
        // Fails only when the node has stopped.
        let _ = self.questions.send(PeerQuestion {
            node: from.name().clone(),
            incarnation,
            question,
            answering,
        });
    }

    fn assurance(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        message: Bytes,
    ) -> Result<(), Violation> {
        let received = || self.assured_receiver.of_peer(from);
        match AssuredControl::decode(&message).map_err(Violation::new)? {
            AssuredControl::Ask { number, members } => {
                received().answer(incarnation, number, members);
            }
            AssuredControl::Settled { number } => received().settled(incarnation, number),
            report => self
                .assured_tracker
                .handle((from.name(), incarnation), &report),
        }
        Ok(())
    }
}

impl Broker {
    /// Delivers a frame, in one batch with the next frames that have the same header.
    fn receive(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frame: &Bytes,
        next: &mut Iter<'_, Bytes>,
        last_scope: &mut Option<Scope>,
    ) -> Result<Receipt, Violation> {
        let received = &self.counters.traffic().received;
        received.add(1);
        let shown = self.shows_senders().then(|| from.name());
        let mut envelope = envelope::decode(frame, shown, last_scope).map_err(|error| {
            self.counters.dropped_malformed.fetch_add(1, Relaxed);
            Violation::new(error)
        })?;
        let mut life = None;
        if !envelope.message.headers.is_empty() {
            life = Life::of(&envelope.message.headers);
            envelope.message.headers.remove_claims();
        }
        changes::check_number(&mut envelope.message, from.name(), incarnation);
        self.learn_inbox_location(from, &mut envelope);
        let is_assured = matches!(envelope.recipients, Recipients::Assured { .. });
        let (scope, message) = (envelope.scope, &mut envelope.message);
        let mut kept = life.map(|_| self.last_values.kept.write());
        // A scope that is not known has no subscribers here.
        let matching = self.scopes.matching(scope, &message.topic);
        let matching = matching.filter(|_| !life.is_some_and(Life::is_clear));
        let matching = matching.unwrap_or_default();
        // The first session to ask for senders may have subscribed just now, or will do so later.
        if shown.is_none()
            && (self.shows_senders() || kept.is_some())
            && let Ok(again) = envelope::decode(frame, Some(from.name()), &mut None)
        {
            message.extras = again.message.extras;
        }
        let stale = kept.as_mut().zip(life).is_some_and(|(map, life)| {
            self.merge_kept(map, Value::of(scope, message, from.name(), life)) == Merged::Stale
        });
        let stale = stale.then(|| (scope.clone(), message.topic.clone()));
        let tracer = self.tracer.get();
        let span = tracer.and_then(|tracer| tracer.link(scope, message, from.name()));
        let is_single = is_assured || kept.is_some() || span.is_some();

        let header = &frame[..frame.len() - message.payload.len()];
        let mut alike = next
            .clone()
            .map_while(|frame| frame.strip_prefix(header))
            .peekable();
        let more = match alike.peek() {
            Some(_) if !is_single => BatchLimit::of_peer(&matching).take(message, alike),
            _ => Vec::new(),
        };
        *next = next.as_slice()[more.len()..].iter();
        received.add(more.len() as u64);

        let mut dispatch = Dispatch::default();
        let Origin {
            publisher,
            credit_request,
        } = envelope.origin;
        self.deliver(
            from,
            incarnation,
            (envelope, &more),
            &matching,
            &mut dispatch,
        );
        if let (Some(map), Some((scope, topic))) = (kept, stale) {
            self.deliver_last(&map, &scope, &topic);
        }
        if !dispatch.full_queues.is_empty() || credit_request.is_some() {
            self.credit_gate
                .received(from, publisher, dispatch.full_queues, credit_request);
        }
        Ok(dispatch.receipt)
    }

    /// Records the node that the sender names for the message's reply topic.
    fn learn_inbox_location(&self, from: &Arc<Peer>, envelope: &mut Envelope<'_>) {
        let Some(reply_to) = &envelope.message.reply_to else {
            return;
        };
        if envelope.inbox_location == InboxLocation::Sender {
            envelope.inbox_location = InboxLocation::Node(from.name().clone());
            let askers = self.askers.pin();
            if !askers.contains_key(from.name()) {
                askers.insert(from.name().clone(), Arc::clone(from));
            }
        }
        if let InboxLocation::Node(node) = &envelope.inbox_location
            && *node != self.node
        {
            self.inbox_locations.learn(envelope.scope, reply_to, node);
        }
    }

    /// Delivers a peer's message, and more with these payloads, to their members on this node.
    fn deliver(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        (envelope, more): (Envelope<'_>, &[&[u8]]),
        matching: &Matching,
        dispatch: &mut Dispatch,
    ) {
        let Envelope {
            origin,
            recipients,
            scope,
            inbox_location,
            mut message,
        } = envelope;
        let source = PublisherId::remote(from, origin.publisher);
        let mailboxes = &self.mailboxes;
        if let Recipients::Assured { header, chosen } = &recipients {
            let is_chosen = |own: &&Arc<Subscriber>| match own.queue {
                None => true,
                Some(_) => chosen.contains(&own.member),
            };
            let deliver = |ticket, pushed: &mut dyn FnMut(&Arc<Subscriber>, PushOutcome)| {
                message.set_ticket(ticket);
                let messages = [Arc::new(message)];
                let here = matching.all_local().filter(is_chosen);
                mailboxes.deliver(&Arrival::remote(source, &messages), here, pushed, dispatch);
            };
            let received = self.assured_receiver.of_peer(from);
            received.receive(incarnation, header, deliver);
            return;
        }
        let message = Arc::new(message);
        let batch = Batch::new(&message, more);
        let arrival = Arrival::remote(source, batch.messages());
        if let Recipients::Member(member) = &recipients {
            let here = matching.all_local().filter(|own| own.member == *member);
            return mailboxes.deliver(&arrival, here, ignore, dispatch);
        }
        let is_for_node = recipients == Recipients::Node;
        let (queues, times) = match recipients {
            Recipients::Queues(mut queues) => {
                // A queue group gets the message once, even if the peer names it twice.
                queues.sort_unstable();
                queues.dedup();
                (queues, None)
            }
            Recipients::Passed { queue, times } => (vec![queue], Some(times)),
            _ => (Vec::new(), None),
        };
        if times.is_none() {
            mailboxes.deliver(&arrival, matching.local(), ignore, dispatch);
        }
        if queues.is_empty() && !is_for_node {
            return;
        }
        let groups = matching.groups();
        if is_for_node {
            for group in &groups {
                self.deliver_to_group(group, &arrival, |_| true, dispatch);
            }
            return;
        }
        let by_name: HashMap<_, _> = groups.iter().map(|group| (group.name, group)).collect();
        for queue in queues {
            let group = by_name.get(&queue).copied();
            let left = match group {
                Some(group) => self.deliver_to_group(group, &arrival, |_| true, dispatch),
                None => arrival.messages.to_vec(),
            };
            let times = times.unwrap_or(0);
            let passed = Recipients::Passed {
                queue,
                times: times.saturating_add(1),
            };
            for message in left {
                let others = |remote: &PeerHandle| remote.node != *from.name();
                let peer = group.and_then(|group| group.peer(0, others));
                let Some(remote) = peer.filter(|_| times < PASSED_MAX) else {
                    self.counters.dropped_queue_empty.fetch_add(1, Relaxed);
                    continue;
                };
                // The transport counts the message if its lane has no room.
                let publisher = origin.publisher;
                self.pass_on(remote, publisher, &passed, scope, &inbox_location, &message);
                self.counters.passed_on.fetch_add(1, Relaxed);
            }
        }
    }
}
