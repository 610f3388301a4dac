//! One client of the gateway. It translates the client's operations into calls of its session, and
//! deliveries of the session into the protocol. It does no I/O and never decides what is allowed.

mod acks;
mod assured;
mod claim_requests;
mod claims;
mod gaps;
mod job_requests;
mod jobs;
mod kept_receipts;
mod kept_writes;
mod missed_changes;
mod no_responders;
mod node_requests;
mod pending_requests;
mod presence;
mod questions;
mod refusals;
mod stream_requests;
mod streams;
mod subscriptions;
mod tokens;
mod user_inboxes;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use serde_json::json;
use tokio::task::JoinSet;
use tracing::debug;

use super::clients::connection_record::Subscription;
use super::context::GatewayContext;
use super::protocol::client_error::ClientError;
use super::protocol::connect_options::ConnectOptions;
use super::protocol::op::{Op, Publication, SERVICE_PREFIX};
use super::protocol::output::Output;
use super::protocol::refusal::Refusal;
use super::protocol::repeats::Repeats;
use super::protocol::reply;
use crate::auth::Login;
use crate::message_options::assured_options::ASSURED_HEADER;
use crate::message_options::audience;
use acks::PendingAcks;
use claims::ClientClaims;
use jobs::ClientJobs;
use kept_writes::KeptWrites;
use pending_requests::PendingRequests;
use presence::NextMetadata;
use questions::Questions;
use streams::ClientStreams;
use tidings::access::Denied;
use tidings::assured::Outcomes;
use tidings::errors::{BroadcastError, TopicError};
use tidings::{Audience, BroadcastOptions, Delivery, Headers, Message, Receipt, Session, Topic};

/// A connected client. Its output is appended to `out`.
pub(super) struct Client {
    pub(super) session: Session,
    /// Set if the client has connected with a signed token.
    pub(super) login: Option<Arc<Login>>,
    options: ConnectOptions,
    /// `None` for a Unix socket. The boxes in this struct keep an idle connection small.
    peer: Option<Box<SocketAddr>>,
    /// Subscriptions by tag, which comes back with every delivery. No tag is used twice. So a late
    /// delivery for an ended subscription does not count for a new one with the same `sid`.
    pub(super) subscriptions: FxHashMap<u64, Subscription>,
    /// Tags by `sid`, the client's own name for a subscription.
    #[expect(
        clippy::box_collection,
        reason = "it keeps the connection's task in a smaller size class"
    )]
    tags: Box<HashMap<Box<str>, u64>>,
    last_tag: u64,
    /// The metadata that the client has sent for a subscription that it has yet to make.
    next_metadata: NextMetadata,
    /// The tag of the subscription that got the node's last direct answer, which saves a search.
    last_inbox: u64,
    /// Whether a PING was answered since the last CONNECT.
    /// Before that, clients do not expect another INFO.
    is_first_ping_answered: bool,
    /// Whether the next operation is a renewal that has already waited for its key.
    has_sought_key: bool,
    /// The sum of the receipts that the client has asked for, and has not been sent yet.
    receipts: Option<Box<Receipt>>,
    /// Whether a message was not published because the session had already ended. No receipt or
    /// PONG may be sent afterwards, because it would confirm that message.
    has_unpublished: bool,
    pub(super) kept_writes: KeptWrites,
    /// Requests to the node that are not answered yet.
    pub(super) requests: PendingRequests,
    /// The jobs that the client submits, works on and asks about.
    pub(super) jobs: ClientJobs,
    /// The topics that the client holds or waits for.
    pub(super) claims: ClientClaims,
    /// The streams that the client writes and follows.
    pub(super) streams: ClientStreams,
    /// Messages that the client has not acknowledged yet.
    acks: Box<PendingAcks>,
    /// The questions that the client has sent to all members of a topic, if any.
    questions: Option<Box<Questions>>,
    /// The `sid` of the subscription to gap reports, if there is one.
    gaps: Option<Box<str>>,
    /// The `sid` of the newest subscription to refusals, if there is one.
    refusals: Option<Box<str>>,
    /// The `sid` of each subscription that asks for senders. There are few.
    senders: Box<[Box<str>]>,
    pub(super) context: Arc<GatewayContext>,
    /// Whether backpressure applies: the client may have to wait before its next operation, because
    /// a mailbox or a publish window is too full.
    pub(super) has_backpressure: bool,
    /// The `sid` of the subscription with which the client says that it will resume its work on another connection.
    pub(super) moving: Option<Box<str>>,
    /// Assured messages whose outcomes are pending, each with the subject for the answer.
    pub(super) assured: JoinSet<(Topic, Outcomes)>,
    pub(super) out: Output,
}

impl Client {
    pub(super) fn new(
        session: Session,
        options: ConnectOptions,
        peer: Option<SocketAddr>,
        context: &Arc<GatewayContext>,
        out: Output,
    ) -> Self {
        Self {
            session,
            login: None,
            options,
            peer: peer.map(Box::new),
            subscriptions: FxHashMap::default(),
            tags: Box::default(),
            last_tag: 0,
            next_metadata: NextMetadata::default(),
            last_inbox: 0,
            is_first_ping_answered: false,
            has_sought_key: false,
            receipts: None,
            has_unpublished: false,
            kept_writes: KeptWrites::default(),
            requests: PendingRequests::default(),
            jobs: ClientJobs::default(),
            claims: ClientClaims::default(),
            streams: ClientStreams::default(),
            acks: Box::default(),
            questions: None,
            gaps: None,
            refusals: None,
            senders: Box::default(),
            context: Arc::clone(context),
            has_backpressure: false,
            moving: None,
            assured: JoinSet::new(),
            out,
        }
    }

    /// Applies an operation. Returns the number of recipients if it published
    /// a message. An error ends the connection. An error that concerns only
    /// this operation goes to the client, which stays connected.
    ///
    /// It may also publish some `repeats` of the operation, and sets `repeated` to their number.
    pub(super) fn apply(
        &mut self,
        op: &Op<'_>,
        repeats: Repeats<'_>,
        repeated: &mut usize,
    ) -> Result<usize, ClientError> {
        if self.login.is_some() {
            self.pace_user(op);
        }
        let mut inbox = String::new();
        let mapped;
        let op = match user_inboxes::map(&self.session, op, &mut inbox) {
            None => op,
            Some(Ok(op)) => {
                mapped = op;
                &mapped
            }
            Some(Err(error)) => return self.refuse(op, error).map(|()| 0),
        };
        let writes = self.kept_writes.len();
        let outcome = match op {
            Op::Ping => {
                self.confirm_claims();
                // A PONG would confirm claims and answers that the client has to resume elsewhere.
                if self.is_suspended() || self.has_unpublished {
                    return Ok(0);
                }
                if let Some(sum) = self.receipts.take() {
                    reply::receipt(&mut self.out, &sum);
                }
                self.out.extend_from_slice(b"PONG\r\n");
                self.is_first_ping_answered = true;
                return Ok(0);
            }
            Op::Pong | Op::Ignored => return Ok(0),
            Op::Connect(json) => self.connect(json).map(|()| 0),
            Op::Publish(publication) => self.publish(publication, repeats, repeated),
            Op::Subscribe {
                subject,
                queue,
                sid,
            } => self.subscribe(subject, *queue, sid).map(|()| 0),
            Op::Unsubscribe { sid, max } => {
                self.unsubscribe(sid, *max);
                Ok(0)
            }
        };
        match outcome {
            Ok(recipients) => {
                if self.options.verbose {
                    self.send_ok(writes);
                }
                Ok(recipients)
            }
            Err(error) => self.refuse(op, error).map(|()| 0),
        }
    }

    /// Confirms an operation, before which the client had this many kept messages on their way to the disk.
    fn send_ok(&mut self, writes: usize) {
        match self.kept_writes.added_since(writes) {
            Some(write) => {
                write.owes_ok = true;
                // The client matches each `+OK` with its operation by their order.
                self.kept_writes.hold_client();
            }
            None => self.out.extend_from_slice(b"+OK\r\n"),
        }
    }

    /// Whether the client's work waits for its next connection, because this one is about to close.
    fn is_suspended(&self) -> bool {
        self.session.is_resumable() && self.session.has_ended()
    }

    /// Whether the client can handle another INFO.
    pub(super) fn takes_info(&self) -> bool {
        self.is_first_ping_answered && self.options.protocol >= 1
    }

    /// Translates a delivery of the session.
    pub(super) fn deliver(&mut self, delivery: &Delivery) {
        let (tag, message) = match delivery {
            Delivery::Message { tag, message, .. } => (tag, message),
            Delivery::Missed(count) => {
                debug!(count, "a client missed messages");
                self.report_gap(json!({ "event": "missed", "messages": count }).to_string());
                return;
            }
        };
        // Clients trust a "no responders" status only if it names no sender, which shows that it
        // comes from their own node. So send a new status instead of forwarding this notice.
        if message.is_unread_notice() {
            if self.inbox_for(&message.topic) == Some(*tag) {
                let subject = message.headers.get("Nats-Subject").unwrap_or_default();
                self.report_no_responders(subject, message.topic.clone());
            }
            return;
        }
        let Some(subscription) = self.subscriptions.get_mut(tag) else {
            // The subscription has received its maximum. Another
            // member of its queue group gets the message.
            self.session.decline(delivery);
            return;
        };
        subscription.delivered += u64::from(message.notice().is_none());
        let ack = self.acks.offer(delivery);
        let reply_to = message.reply_to.as_ref().map(Topic::as_str);
        // Otherwise a publisher could make the subscriber's reply a request to the node.
        let reply_to = reply_to.filter(|subject| !subject.starts_with(SERVICE_PREFIX));
        let reply_to = ack.as_deref().or(reply_to).unwrap_or_default();
        let sid = &subscription.sid;
        // Its own messages return to a publisher byte for byte.
        let mut headers = message.headers.with_applied();
        headers.take_if(|_| self.session.has_published(message));
        if let Some(questions) = &self.questions {
            headers = questions.mark_stranger(message, &self.session).or(headers);
        }
        // Plain NATS clients get the headers byte for byte, as they do from the NATS server.
        let needs_repair = self.refusals.is_some() && may_stop_a_reader(&message.headers);
        if !self.senders.is_empty() || needs_repair {
            let others = headers.as_ref().unwrap_or(&message.headers);
            headers = Some(others.with_sender(message.sender()));
        }
        let message = match headers {
            None => &**message,
            Some(headers) => &Message::clone(message).with_headers(headers),
        };
        let topic = user_inboxes::unmap(&self.session, &message.topic);
        reply::message_on(
            &mut self.out,
            &topic,
            sid,
            message,
            reply_to,
            self.options.headers,
        );
        if subscription.is_used_up() {
            self.end_subscription(*tag);
        }
    }

    /// Applies a CONNECT. A second one changes the options, but neither
    /// the agent's name nor its identity. One that asks for another scope
    /// is an error, so that the client does not believe that it has moved.
    fn connect(&mut self, json: &str) -> Result<(), ClientError> {
        let (options, credentials) = ConnectOptions::read(json, &self.options)?;
        let scope = credentials.scope()?;
        if scope.is_some_and(|scope| scope != *self.session.scope()) {
            return Err(ClientError::ScopeIsKept);
        }
        self.options = options;
        self.is_first_ping_answered = false;
        Ok(())
    }

    /// Returns the reply subject on which only this client's identity gets the answer. A client that does not
    /// listen there is passing on the request of another one, whose reply subject must stay as it is.
    fn private_reply(&mut self, reply: Topic) -> Topic {
        match self.session.access().private_inbox(&reply) {
            Some(private) if self.inbox_for(&reply).is_some() => private,
            _ => reply,
        }
    }

    /// Publishes a message. Returns the number of its recipients: subscriptions here, and nodes.
    fn publish(
        &mut self,
        publication: &Publication<'_>,
        repeats: Repeats<'_>,
        repeated: &mut usize,
    ) -> Result<usize, ClientError> {
        let subject = publication.subject;
        if let Some(request) = subject.strip_prefix(SERVICE_PREFIX) {
            return self.serve_request(request, publication);
        }
        let topic = match Topic::parse(subject) {
            Ok(topic) => topic,
            Err(error) if self.refusals.is_some() => {
                return Err(ClientError::publish(subject, error));
            }
            Err(TopicError::EmptyToken(_) | TopicError::Wildcard(_)) if self.options.pedantic => {
                // The NATS server reports this error and then confirms the message.
                reply::error(&mut self.out, &ClientError::InvalidPublishSubject);
                return Ok(0);
            }
            // No subscription can match this topic.
            Err(TopicError::EmptyToken(_)) => return Ok(0),
            Err(error) => return Err(ClientError::publish(subject, error)),
        };
        let mut message = Message::new(topic, Bytes::copy_from_slice(publication.payload));
        message.reply_to = reply_to(publication)?.map(|reply| self.private_reply(reply));
        let mut to = Audience::Everyone;
        if let Some(block) = publication.headers {
            if !self.options.headers {
                return Err(ClientError::HeadersNotAnnounced);
            }
            message.headers = Headers::from_block(Bytes::copy_from_slice(block)).without_applied();
        }
        if message.headers.may_concern_node() {
            if is_dry_run(&message.headers) {
                return Ok(0);
            }
            let asked = audience::from_headers(&message.headers);
            to = asked.map_err(|error| ClientError::publish(subject, error))?;
            if message.headers.get(ASSURED_HEADER).is_some() {
                return self.publish_assured(subject, message, &to);
            }
        }
        let asks = message.reply_to.clone();
        let options = BroadcastOptions {
            to,
            skip_own: !self.options.echo,
        };
        // Confirmations and reports of no responders concern single messages.
        let is_answered = self.options.verbose || message.reply_to.is_some();
        let repeats = if is_answered {
            Repeats::default()
        } else {
            repeats
        };
        match self.session.broadcast_pending(message, repeats, options) {
            Ok((pending, count)) => {
                let receipt = pending.unconfirmed();
                if pending.needs_disk() {
                    self.kept_writes.add(subject, pending);
                }
                *repeated = count;
                self.has_backpressure |= receipt.must_wait();
                if self.options.tidings_receipts || self.receipts.is_some() {
                    let sum = self.receipts.get_or_insert_default();
                    sum.local += receipt.local;
                    sum.nodes += receipt.nodes;
                    sum.held += receipt.held;
                    sum.dropped += receipt.dropped;
                }
                if receipt == Receipt::default()
                    && let Some(reply_to) = asks
                {
                    self.report_no_responders(subject, reply_to);
                }
                Ok(receipt.local + receipt.nodes + receipt.held)
            }
            Err(error) => {
                self.has_unpublished |= matches!(error, BroadcastError::Ended);
                not_published(subject, error)
            }
        }
    }
}

/// The subject on which clients receive reports of lost messages.
const GAPS: &str = "$TIDINGS.gaps";
/// A subscription to this subject makes all messages of the connection name their senders. Unlike a
/// request, every client library repeats it on a new connection.
const SENDERS: &str = "$TIDINGS.senders";
/// A subscription to this subject turns the connection's `-ERR` for refused operations into messages.
const REFUSALS: &str = "$TIDINGS.refusals";
/// After a subscription to this subject, closing the connection does not free the client's resumable work.
const MOVING: &str = "$TIDINGS.moving";
/// A request to this prefix and a topic publishes on the topic, and is answered with the receipt.
const PUBLISH_PREFIX: &str = "$TIDINGS.publish.";

/// Whether the first line of the headers is so unusual that nats-py could stop reading its connection.
fn may_stop_a_reader(headers: &Headers) -> bool {
    let block = headers.as_block();
    let has_plain_status = block.starts_with(b"NATS/1.0 ") && block.is_ascii();
    !(block.is_empty() || block.starts_with(b"NATS/1.0\r\n") || has_plain_status)
}

/// Whether a message only tests its route, as `nats trace` does. These are the NATS server's values.
fn is_dry_run(headers: &Headers) -> bool {
    let value = headers.get("Nats-Trace-Only").unwrap_or_default();
    let is_value = |on: &&str| on.eq_ignore_ascii_case(value);
    ["1", "true", "on"].iter().any(is_value)
}

/// Returns the outcome for a client whose message was not published.
fn not_published(subject: &str, error: BroadcastError) -> Result<usize, ClientError> {
    match error {
        BroadcastError::Denied(denied) if denied != Denied::Store => {
            Err(ClientError::publish_denied(subject))
        }
        BroadcastError::PayloadTooLarge { .. } => Err(ClientError::PayloadTooLarge),
        // The inbox reports why the session ended.
        BroadcastError::Ended => Ok(0),
        error => Err(Refusal::of_broadcast(subject, &error).into()),
    }
}

/// The reply subject of a publication, if it has one.
fn reply_to(publication: &Publication<'_>) -> Result<Option<Topic>, ClientError> {
    let reply_to = publication.reply.map(Topic::parse).transpose();
    reply_to.map_err(|error| {
        let reason = format!("invalid reply subject: {error}");
        ClientError::publish(publication.subject, reason)
    })
}
