//! The receive path: everything that the transport hands to the node.

use std::pin::Pin;
use std::slice::Iter;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeRun};
use tidings_membership::Scope;
use tidings_transport::{
    Answering, ChangeSink, ChangeSource, Credit, Peer, Pending, Receive, Violation,
};
use tokio::sync::{SetOnce, mpsc};

use super::answering::PeerQuestion;
use super::change_streams::{IncomingChanges, OutgoingChanges};
use crate::core::broker::Broker;
use crate::core::broker::envelope::Recipients;
use crate::core::broker::parcels::Burst;
use crate::core::broker::receipt::{Dispatch, Receipt};
use crate::core::message::batch::BATCH_DELIVERIES_MAX;
use crate::core::routing::routes::Routes;
use crate::features::history::recording::recorded_as;
use crate::features::last_values::life::Life;
use crate::features::{Features, frame_marks, mcp_changes};
use crate::session::Sessions;

/// Passes the frames, credit and questions of peers to the parts that handle them.
#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) broker: Arc<Broker>,
    pub(super) features: Arc<Features>,
    /// Each peer may have 32 open questions, and loses its link if it asks more.
    pub(super) questions: mpsc::UnboundedSender<PeerQuestion>,
    /// Set once the node has started, which may be after its first link has come up.
    pub(super) sessions: SetOnce<Weak<Sessions>>,
}

impl Receiver {
    /// Receives a frame, in one batch with those of the `next` frames that have the same header.
    fn receive(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frame: &Bytes,
        next: &mut Iter<'_, Bytes>,
        (last_scope, last_routes): &mut (Option<Scope>, Option<Arc<Routes>>),
    ) -> Result<Receipt, Violation> {
        let (broker, features) = (&*self.broker, &*self.features);

        // 1. Decode.
        let mut incoming = broker.decode(from, frame, features.shows_senders(), last_scope)?;
        let (scope, origin) = (incoming.envelope.scope, incoming.envelope.origin);

        // 2. Verify: remove the headers that the publisher or its node may not set.
        let message = &mut incoming.envelope.message;
        let life = Life::of(&message.headers);
        let recorded_as = recorded_as(&message.headers, from, incarnation);
        message.headers.remove_forged();
        mcp_changes::check_number(message, from.name(), incarnation);

        // 3. Store. The map of kept messages stays locked until the subscribers have the message.
        let stored = life.map(|life| features.kept.store(&mut incoming, life));

        // 4. Route. The message that clears a topic goes to nobody.
        if stored.is_some() || last_routes.as_ref().is_none_or(|last| last.scope != *scope) {
            *last_routes = broker.scopes.get(scope);
        }
        let routes = last_routes
            .as_deref()
            .filter(|_| !life.is_some_and(Life::is_clear));
        let reader = routes.map(Routes::read);
        let matching = reader
            .as_ref()
            .map(|reader| reader.matching(&incoming.envelope.message.topic));
        let matching = matching.unwrap_or_default();

        // 5. Annotate. A subscriber in the routes may have asked for senders only just now.
        if features.shows_senders() {
            incoming.add_sender();
        }
        let message = &mut incoming.envelope.message;
        if let Some((log, number)) = recorded_as {
            message.set_recorded_as(log, number);
        }
        let tracer = features.tracer.get();
        let span = tracer.and_then(|tracer| tracer.link(scope, message, from.name()));

        // 6. Dispatch.
        let mut dispatch = Dispatch::default();
        if matches!(incoming.envelope.recipients, Recipients::Assured { .. }) {
            let assured = &features.assured;
            assured.receive(incoming, incarnation, &matching, &mut dispatch);
        } else {
            let mut more = Vec::new();
            if stored.is_none() && span.is_none() && recorded_as.is_none() {
                more = incoming.take_batch(&matching, next);
                incoming.may_gather = true;
            }
            broker.receive(incoming, &more, &matching, &mut dispatch);
        }
        if let Some(stored) = stored {
            stored.finish();
        }

        // 7. Settle.
        Ok(broker.give_credit(from, origin, dispatch))
    }
}

impl Receive for Receiver {
    /// Ends the link at the first malformed frame. A peer that sends one is broken or of another
    /// version, and would go on sending them.
    fn frames(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frames: &mut Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        let _burst = Burst::begin();
        let (mut deliveries, mut last_scope) = (0, (None, None));
        while deliveries < BATCH_DELIVERIES_MAX
            && let Some(frame) = frames.next()
        {
            if frame.starts_with(&frame_marks::JOBS) {
                // Peers send no such frame to a node without jobs.
                #[cfg(feature = "jobs")]
                self.features.jobs.receive(from, incarnation, frame)?;
                deliveries += JOB_FRAME_DELIVERIES;
                continue;
            }
            if frame.starts_with(&frame_marks::STREAMS) {
                self.features.feeds.receive(from, incarnation, frame)?;
                deliveries += 1;
                continue;
            }
            if frame.starts_with(&frame_marks::HISTORY) {
                self.features.histories.receive(from, incarnation, frame)?;
                deliveries += 1;
                continue;
            }
            let receipt = self.receive(from, incarnation, frame, frames, &mut last_scope)?;
            deliveries += receipt.local + receipt.dropped;
        }
        Ok(())
    }

    fn room(&self, from: &Arc<Peer>) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        Some(Box::pin(self.broker.credit_gate.room(from.name())?))
    }

    fn credit(&self, from: &Arc<Peer>, _: Incarnation, credit: Credit) {
        self.broker.take_credit(from, credit);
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
        self.features.assured.control(from, incarnation, &message)
    }

    fn change_sink<'a>(&'a self, from: &'a NodeRun) -> Pending<'a, Option<Box<dyn ChangeSink>>> {
        Box::pin(async {
            let reader = self
                .sessions
                .wait()
                .await
                .upgrade()?
                .membership
                .change_reader(from.clone());
            Some(Box::new(IncomingChanges(reader.await)) as _)
        })
    }

    fn change_source(&self, after: u64) -> Pending<'_, Option<Box<dyn ChangeSource>>> {
        Box::pin(async move {
            let writer = self
                .sessions
                .wait()
                .await
                .upgrade()?
                .membership
                .change_writer(after);
            Some(Box::new(OutgoingChanges(writer)) as _)
        })
    }
}

/// A frame about jobs takes about as long as this many deliveries.
const JOB_FRAME_DELIVERIES: usize = 1_024;
