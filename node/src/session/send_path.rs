//! The send path: the stages that a published message passes until the broker has it.
//!
//! A single message is a batch of one. Messages after the first share its topic and headers, so they
//! pass only the rules for payloads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use tidings_bounds::accounts::{Capacity, ExplainedResource, Resource};
use tidings_identity::NodeId;
use tidings_membership::{MemberId, Pattern};

use super::SessionState;
use super::audience::{Audience, BroadcastOptions};
use super::errors::BroadcastError;
use crate::core::broker::Reach;
use crate::core::broker::batch_limit::BatchLimit;
use crate::core::broker::envelope::Recipients;
use crate::core::broker::publisher::Publisher;
use crate::core::broker::receipt::{Dispatch, Receipt};
use crate::core::flow::congestion::Congestion;
use crate::core::mailbox::Subscriber;
use crate::core::message::Message;
use crate::core::message::batch::Batch;
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::assured::Assured;
use crate::features::assured::outcome::{AssuredOptions, WaitFor};
use crate::features::assured::quorum;
use crate::features::assured::receiver::RECORDS_MAX;
use crate::features::history::recording::Recording;
#[cfg(feature = "jobs")]
use crate::features::jobs::{
    error::JobError,
    options::{JobOptions, PARENT_HEADER},
    submitting::Submitted,
};
use crate::features::kept::file::PendingWrite;
use crate::features::kept::pending_receipt::PendingReceipt;
use crate::features::kept::request::Keep;
use crate::features::mcp_changes::is_change;
use crate::features::spans::OpenSpan;

/// The result of annotating a message.
struct Annotations<'a> {
    /// Ends when the broker has the message.
    _span: Option<OpenSpan<'a>>,
    /// Whether the next message needs annotations of its own, so that no batch is possible.
    is_single: bool,
}

impl SessionState {
    /// Publishes a message, and as many copies with `more` payloads as may form a batch with it.
    /// Returns the receipt of all, and the number of copies.
    #[inline(always)]
    pub(super) fn publish<'a>(
        &self,
        mut first: Message,
        more: impl Iterator<Item = &'a [u8]>,
        options: &BroadcastOptions,
    ) -> Result<(PendingReceipt, usize), BroadcastError> {
        let is_for_all = options.to == Audience::Everyone;

        // 1. Admit: permissions, limits, schemas and rates.
        let admission = self.admit(&mut first, is_for_all)?;
        let is_recorded =
            is_for_all && admission.keep != Some(Keep::Clear) && self.has_history(&first);
        self.check_peers(&first, &options.to, is_recorded || admission.keep.is_some())?;

        // 2. Annotate: the span, and the number of an MCP change.
        let annotations = self.annotate(&mut first, is_for_all);

        // 3. Route and dispatch. The sender is added after the lookup of the routes.
        let publisher = self.publisher(&first, options.skip_own);
        let may_batch = is_for_all && !admission.is_single && !annotations.is_single;
        let more = more.take_while(|_| may_batch);
        let mut dispatch = Dispatch::default();
        let mut copies = 0;
        let mut write = None;
        match (&options.to, admission.keep) {
            (_, keep) if is_recorded => (dispatch, write) = self.record(first, publisher, keep)?,
            (_, Some(keep)) => (dispatch, write) = self.keep(first, publisher, keep)?,
            (Audience::Member(member), _) => {
                dispatch = self.send_to_member(first, publisher, *member)?;
            }
            (Audience::Node(node), _) if *node != self.node.broker.node => {
                dispatch = self.send_to_node(first, publisher, node)?;
            }
            (to, _) => {
                let reach = match to {
                    Audience::Everyone => Reach::Everywhere,
                    _ => Reach::ThisNode,
                };
                let publisher = Publisher {
                    may_gather: publisher.congestion == Congestion::Ask,
                    ..publisher
                };
                copies = self.broadcast(first, more, publisher, reach, &mut dispatch);
            }
        }

        // 4. Settle: remember the queues for which the publisher should wait.
        Ok((PendingReceipt::new(self.settle(dispatch), write), copies))
    }

    /// Publishes an assured message, through the same stages.
    pub(super) fn publish_assured(
        &self,
        mut message: Message,
        options: AssuredOptions,
        skips_itself: bool,
    ) -> Result<Assured, BroadcastError> {
        let own_max = self.access.pending_max();
        let capacity = Capacity::of(RECORDS_MAX).for_account(own_max);
        let charge = self.account().charge(ASSURED_MESSAGES, 1, capacity);
        let charge = charge.map_err(|_| BroadcastError::TooManyAssured {
            max: own_max.min(RECORDS_MAX),
        })?;
        self.admit(&mut message, false)?;
        let is_recorded = self.has_history(&message);
        self.check_peers(&message, &Audience::Everyone, is_recorded)?;
        let view = self.node.membership.view();
        let topic = Pattern::from(&message.topic);
        let mut members = view.members(&self.routes.scope, &topic);
        let held = view.held_members(&self.routes.scope, &topic);
        if skips_itself {
            let subscriptions = self.subscriptions.lock();
            members.retain(|listed| !subscriptions.made.contains_key(&listed.member));
        }
        // Without a live member, the result still says what happened if it lists held members, the
        // copies in the history, or the answers to a question.
        let needs_member = held.is_empty() && !is_recorded && message.reply_to.is_none();
        quorum::check(&message, &members, needs_member)?;
        let _annotations = self.annotate(&mut message, true);
        self.stamp(&mut message);
        let publisher = Publisher {
            congestion: Congestion::Ask,
            ..self.publisher(&message, skips_itself)
        };
        let awaits_acks = options.wait_for == WaitFor::Acknowledged;
        let recording =
            is_recorded.then(|| self.begin_recording(&mut message, publisher, awaits_acks));
        let assured = &self.node.features.assured;
        let message = Arc::new(message);
        let (accepted, mut dispatch) = assured.publish(
            &self.routes,
            (publisher, charge, Arc::clone(&self.budget)),
            &message,
            options,
            (members, held),
            &view,
        )?;
        let safety = recording.map(|recording| {
            let safety = recording.safety();
            recording.commit(&mut dispatch);
            safety
        });
        self.settle(dispatch);
        let tracker = Arc::clone(&assured.tracker);
        Ok(Assured::new(tracker, accepted, options, safety))
    }

    /// Submits a job, through the same stages. Its receipt comes once it is stored.
    #[cfg(feature = "jobs")]
    pub(super) fn submit(
        &self,
        mut message: Message,
        options: &JobOptions,
    ) -> Result<Submitted, JobError> {
        if is_inbox(&message.topic) {
            return Err(JobError::Invalid("a reply inbox takes no jobs"));
        }
        if let Some(grant) = &self.grant {
            grant.submit(&message.topic)?;
            if options.due.is_some() || options.schedule.is_some() {
                grant.store(&message.topic)?;
            }
        }
        if let Some(parent) = options.parent.filter(|_| options.schedule.is_none()) {
            message.headers.set(PARENT_HEADER, &parent.to_string());
        }
        let jobs = &self.node.features.jobs;
        let room = jobs.make_room(self.account(), &message, options, self.node.clock.unix())?;
        self.require_publish(&message.topic)?;
        self.admit(&mut message, false)?;
        let _annotations = self.annotate(&mut message, false);
        message.headers.remove_forged_by_client();
        let sender = self.sender.load();
        let submitter = (self.id.number(), &self.routes.scope, &**sender);

        let of_user = self.access.user().zip(options.serial.as_ref());
        let of_user = of_user.map(|(user, key)| JobOptions {
            serial: Some(user.serial_key(key)),
            ..options.clone()
        });
        let options = of_user.as_ref().unwrap_or(options);
        Ok(jobs.submit(submitter, message, options, room))
    }

    /// Broadcasts a message that the node itself makes for the session. The caller has checked it.
    pub(super) fn broadcast_unchecked(&self, message: Message, reach: Reach) -> Receipt {
        let publisher = self.publisher(&message, false);
        let mut dispatch = Dispatch::default();
        self.broadcast(message, std::iter::empty(), publisher, reach, &mut dispatch);
        self.settle(dispatch)
    }

    /// Like [`broadcast_unchecked`](Self::broadcast_unchecked), for the chosen subscribers on this node.
    pub(super) fn send_unchecked(
        &self,
        message: Message,
        is_chosen: impl Fn(&Subscriber) -> bool,
    ) -> Receipt {
        let publisher = self.publisher(&message, false);
        let broker = &self.node.broker;
        self.settle(broker.send_to_chosen(&self.routes, publisher, is_chosen, &Arc::new(message)))
    }

    /// Adds the headers of the features. Only a message that `is_for_all` gets a change number.
    #[inline(always)]
    fn annotate(&self, message: &mut Message, is_for_all: bool) -> Annotations<'_> {
        message.clear_delivery();
        let (features, scope) = (&self.node.features, &self.routes.scope);
        let tracer = features.tracer.get();
        let tracer = tracer.filter(|tracer| tracer.may_trace(message));
        let sender = || self.sender.load_full();
        let span = tracer.and_then(|tracer| tracer.publish(scope, message, sender));
        let is_numbered = is_for_all && is_change(&message.topic);
        if is_numbered {
            features.mcp_changes.number(scope, message);
        }
        Annotations {
            _span: span,
            is_single: tracer.is_some() || is_numbered,
        }
    }

    /// Hands a batch to all subscribers within reach. Returns how many payloads of `more` it has.
    #[inline(always)]
    fn broadcast<'a>(
        &self,
        mut first: Message,
        more: impl Iterator<Item = &'a [u8]>,
        publisher: Publisher,
        reach: Reach,
        dispatch: &mut Dispatch,
    ) -> usize {
        let reader = self.routes.read();
        let matching = reader.matching(&first.topic);
        // After the lookup, so that every subscriber in the routes has had time to ask for senders.
        self.stamp_if_asked(&mut first);
        let first = Arc::new(first);
        let more = more.take_while(|payload| {
            self.fits_all_peers(&first, payload) && self.check(&first, payload).is_ok()
        });
        let mut more = more.peekable();
        let more = match more.peek() {
            Some(_) => BatchLimit::of_publisher(&matching, publisher, &first).take(&first, more),
            None => Vec::new(),
        };
        let batch = Batch::new(&first, &more).sent_by(self.named_sender());
        if !more.is_empty() {
            let bytes = || batch.size_bytes() - first.size_bytes();
            self.count_usage(&first.topic, more.len(), bytes);
        }
        let routes = (&*self.routes, &matching);
        self.node
            .broker
            .broadcast(routes, publisher, reach, &batch, dispatch);
        more.len()
    }

    #[inline(always)]
    fn has_history(&self, message: &Message) -> bool {
        self.node
            .features
            .histories
            .covers(&self.routes.scope, &message.topic)
    }

    /// Broadcasts a message, and adds it to the history of its topic.
    #[inline(never)]
    fn record(
        &self,
        mut message: Message,
        publisher: Publisher,
        keep: Option<Keep>,
    ) -> Result<(Dispatch, Option<Box<PendingWrite>>), BroadcastError> {
        self.stamp(&mut message);
        let recording = self.begin_recording(&mut message, publisher, false);
        let mut dispatch = Dispatch::default();
        let mut write = None;
        match keep {
            Some(keep) => (dispatch, write) = self.keep(message, publisher, keep)?,
            None => {
                _ = self.broadcast(
                    message,
                    std::iter::empty(),
                    publisher,
                    Reach::Everywhere,
                    &mut dispatch,
                )
            }
        }
        recording.commit(&mut dispatch);
        Ok((dispatch, write))
    }

    fn begin_recording(
        &self,
        message: &mut Message,
        publisher: Publisher,
        awaits_acks: bool,
    ) -> Recording<'_> {
        let skips = publisher.skips_itself.then(|| self.agent_number());
        self.node
            .features
            .histories
            .begin(&self.routes.scope, message, skips, awaits_acks)
    }

    #[cold]
    fn keep(
        &self,
        message: Message,
        publisher: Publisher,
        keep: Keep,
    ) -> Result<(Dispatch, Option<Box<PendingWrite>>), BroadcastError> {
        let mut message = match keep {
            Keep::Clear => Message::new(message.topic, ""),
            _ => message,
        };
        self.stamp(&mut message);
        let kept = &self.node.features.kept;
        let (dispatch, write) =
            kept.publish(&self.routes, (publisher, self.account()), message, keep)?;
        Ok((dispatch, write.map(Box::new)))
    }

    fn send_to_node(
        &self,
        mut message: Message,
        publisher: Publisher,
        node: &NodeId,
    ) -> Result<Dispatch, BroadcastError> {
        let broker = &self.node.broker;
        let remote = broker.remote(node);
        let remote = remote.ok_or_else(|| BroadcastError::UnknownNode { node: node.clone() })?;
        self.stamp(&mut message);
        let message = Arc::new(message);
        Ok(broker.send_to_peer(&self.routes, publisher, &remote, Recipients::Node, &message))
    }

    fn send_to_member(
        &self,
        mut message: Message,
        publisher: Publisher,
        member: MemberId,
    ) -> Result<Dispatch, BroadcastError> {
        self.stamp(&mut message);
        let message = Arc::new(message);
        let (broker, routes) = (&self.node.broker, &self.routes);
        let unknown = || BroadcastError::UnknownMember {
            member,
            topic: message.topic.clone(),
        };
        let view = self.node.membership.view();
        let shown = view.member(&routes.scope, &message.topic, member);
        let node = shown.ok_or_else(unknown)?.node;
        if node == broker.node {
            let is_member = |subscriber: &Subscriber| subscriber.member == member;
            return Ok(broker.send_to_chosen(routes, publisher, is_member, &message));
        }
        // The peer may have gone down since the view was made.
        let remote = broker.remote(&node).ok_or_else(unknown)?;
        let recipients = Recipients::Member(member);
        Ok(broker.send_to_peer(routes, publisher, &remote, recipients, &message))
    }

    fn publisher(&self, message: &Message, skips_itself: bool) -> Publisher {
        Publisher {
            session: self.id,
            last_change: self.last_change.load(Acquire),
            skips_itself,
            congestion: self.congestion.of(message),
            wait_max: self.node.limits.publish_wait_max.get(),
            may_gather: false,
        }
    }

    /// Returns the receipt of a message. [`Session::room`](crate::Session::room) waits for its full
    /// queues from now on.
    #[inline(always)]
    fn settle(&self, dispatch: Dispatch) -> Receipt {
        if !dispatch.full_queues.is_empty() {
            self.full_queues.add(dispatch.full_queues);
        }
        dispatch.receipt
    }
}

const ASSURED_MESSAGES: ExplainedResource = Resource::AssuredMessages.explained(
    "further assured messages",
    "acknowledge messages sooner, or use shorter timeouts",
);
