use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::Interest;
use tokio::task::{consume_budget, yield_now};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until, timeout};
use tracing::debug;

use super::admission::{self, AcceptedClient, FramedStream, READ_BYTES};
use super::client::Client;
use super::context::GatewayContext;
use super::protocol::client_error::ClientError;
use super::protocol::parser::Parsed;
use super::protocol::repeats::Repeats;
use super::registration::ClientRegistration;
use super::transport::close_reason::CloseReason;
use super::transport::keep_alive;
use super::work_budget::WorkBudget;
use tidings::Inbox;
use tidings::gateway::{BudgetShare, Burst};

/// Above this many bytes of unwritten output, nothing more is taken from the inbox. Messages then
/// wait in the mailbox, whose overflow policy applies to them.
const OUT_BYTES_SOFT: usize = 256 << 10;
/// The same limit for the output that is copied. It is lower, because a busy client keeps that buffer.
const COPIED_BYTES_SOFT: usize = 64 << 10;

/// The size of a read from a client that sends without a pause, while the node has room for
/// [`BULK_READERS`] such buffers. Fewer system calls make large messages a fifth faster.
const BULK_READ_BYTES: usize = 256 << 10;
const BULK_READERS: usize = 256;

/// How long a connection waits before it checks again whether the node has memory to spare.
const MEMORY_RETRY: Duration = Duration::from_millis(50);

/// How long the machine of a silent claimant may leave TCP unanswered. A claimant that is not blocked gives
/// up after half of this time, and its successor waits for another TTL.
const CLAIMANT_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Serves one client, once it is accepted, until it disconnects, is refused, or the node stops.
pub(super) async fn run(
    context: Arc<GatewayContext>,
    accepting: impl Future<Output = Option<AcceptedClient>>,
) {
    let Some(client) = accepting.await else {
        return;
    };
    // Boxed, so that the memory for the admission is freed before the client is served.
    let Some(mut connection) = Box::pin(open(&context, client)).await else {
        return;
    };
    let reason = connection.serve().await;
    if reason == CloseReason::NodeStopped {
        Box::pin(connection.client.finish_writes()).await;
    }
    let registration = &mut connection.registration;
    let identity = connection.client.session.access().name();
    reason.log(
        &registration.peer,
        Some(identity).filter(|name| !name.is_empty()),
    );
    registration.close_reason = reason.clone();
    // A node that stops waits for its sessions. So the client gets all messages that the node
    // accepted for it before the session ends.
    let is_stopping = reason == CloseReason::NodeStopped;
    let is_closed_by_client = matches!(
        reason,
        CloseReason::Disconnected(
            io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
        )
    );
    if !is_closed_by_client || connection.client.moving.is_some() {
        connection.client.session.suspend();
    }
    connection.client.claims.end_all(is_closed_by_client);
    connection.client.release_jobs_if_sent_away(is_stopping);
    if is_stopping {
        registration.announce_leave(&mut connection.client);
    }
    let out = std::mem::take(&mut connection.client.out);
    if !is_stopping {
        // End the session first, so that others see at once that the agent is gone. Drop the inbox
        // before the session, so that other members of a queue group get its messages in order.
        drop((connection.inbox, connection.client));
    }
    reason.close(&mut connection.framed.stream, out).await;
}

/// Admits a client, or tells it why it is refused.
async fn open(context: &Arc<GatewayContext>, client: AcceptedClient) -> Option<Connection> {
    let AcceptedClient {
        stream,
        mut registration,
        mut greeting,
    } = client;
    let mut framed = FramedStream::new(stream, context);
    let admitting = admission::admit(context, &mut framed, &mut greeting, &mut registration);
    let admitting = timeout(context.config.connect_timeout.get(), admitting);
    let admitted = match context.node.leaving().run_until_cancelled(admitting).await {
        Some(Ok(admitted)) => admitted,
        Some(Err(_)) => Err(ClientError::ConnectTimeout.into()),
        None => Err(CloseReason::NodeStopped),
    };
    match admitted {
        Ok(session) => {
            debug!(peer = %registration.peer, "a client connected");
            Some(Connection::new(context, framed, session, registration))
        }
        Err(reason) => {
            reason.log(&registration.peer, None);
            registration.close_reason = reason.clone();
            reason.close(&mut framed.stream, greeting).await;
            None
        }
    }
}

/// A client with a session. One task does everything: it reads while a write is pending, writes
/// while the client sends nothing, and takes messages as long as the client reads them.
///
/// Output is bounded by [`OUT_BYTES_SOFT`] and [`COPIED_BYTES_SOFT`]. Above 4 KiB it needs a share of the node's memory
/// budget. When it is full, messages wait in the mailbox. Answers may take `out_bytes_max`. Above
/// that, nothing is read from the client.
///
/// Input is bounded by one operation, with the limits of the [`FramedStream`]. Above 64 KiB it
/// needs a share of the budget. Without one, the client is not read, and closed after
/// `operation_timeout`.
struct Connection {
    registration: Box<ClientRegistration>,
    framed: FramedStream,
    client: Client,
    inbox: Inbox,
    /// The share of the node's memory budget that the buffers use.
    held: BudgetShare,
    /// How many bytes the next read asks for.
    read_bytes: usize,
    /// The size of the input buffer after a bulk read, or 0. Its capacity leaves out the used part.
    bulk_bytes: usize,
    /// Above this many bytes of unwritten output, no operation is read. So a client that sends
    /// requests and does not read the answers blocks only itself.
    out_bytes_max: usize,
    barrier: DeliveryBarrier,
    work: WorkBudget,
    /// When the last bytes of an incomplete operation arrived.
    paused_since: Option<Instant>,
    ping_timer: Interval,
    /// Whether the client has sent anything since the last tick.
    has_received: bool,
    /// Whether the client was ever sent a PING.
    was_pinged: bool,
    unanswered_pings: u8,
    /// Whether TCP watches the machine of a silent claimant.
    is_claimant_probed: bool,
}

/// Delays an operation until the client has received the messages that arrived before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeliveryBarrier {
    /// No operation is delayed.
    Open,
    /// No operation is read until all messages that were in the inbox at the mark are delivered.
    Waiting,
    /// The messages are delivered. The next operation is the delayed one.
    Passed,
}

impl Connection {
    fn new(
        context: &GatewayContext,
        framed: FramedStream,
        (client, inbox): (Client, Inbox),
        registration: Box<ClientRegistration>,
    ) -> Self {
        let (limits, gateway) = (&context.node.config().limits, &context.config);
        let ping_interval = match client.login {
            Some(_) => gateway.user_ping_interval(),
            None => gateway.ping_interval.get(),
        };
        let mut ping_timer = interval_at(Instant::now() + ping_interval, ping_interval);
        ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            registration,
            framed,
            held: client.session.hold(),
            client,
            inbox,
            read_bytes: READ_BYTES.0,
            bulk_bytes: 0,
            // The last message may exceed the soft limit. That
            // alone must not keep the connection from reading.
            out_bytes_max: 2 * OUT_BYTES_SOFT + limits.payload_bytes_max.get(),
            barrier: DeliveryBarrier::Open,
            work: WorkBudget::default(),
            paused_since: None,
            ping_timer,
            has_received: true,
            was_pinged: false,
            unanswered_pings: 0,
            is_claimant_probed: false,
        }
    }

    async fn serve(&mut self) -> CloseReason {
        loop {
            if let Err(reason) = self.step().await {
                if self.registration.is_open_access && reason == ClientError::NotAuthorized.into() {
                    return CloseReason::OpenAccessEnded;
                }
                return self.client.token_error().map_or(reason, Into::into);
            }
        }
    }

    /// Does everything that is possible now, then waits until more is possible.
    async fn step(&mut self) -> Result<(), CloseReason> {
        // Under load there is always something to do, and other tasks need to run, too.
        if self.work.is_spent() {
            yield_now().await;
            self.work = WorkBudget::default();
        } else {
            consume_budget().await;
        }
        loop {
            let is_input_used_up = self.take_operations()?;
            self.take_deliveries()?;
            self.registration.send_announcement(&mut self.client);
            let must_pause = self.client.must_wait() || !self.may_take_deliveries();
            if is_input_used_up || self.work.is_spent() || must_pause {
                self.framed.stream.write_some(&mut self.client.out)?;
            }
            if self.work.is_spent() {
                if !is_input_used_up {
                    self.client.extend_claims();
                }
                return Ok(());
            }
            let is_stuck = !(self.may_take_operations() || self.may_take_deliveries());
            if is_input_used_up || is_stuck || self.client.must_wait() {
                break;
            }
        }

        // Most clients are idle most of the time.
        self.free_buffers(READ_BYTES.0);
        let input_bytes = self.framed.input.capacity().max(self.bulk_bytes);
        self.held.set(input_bytes + self.client.out.capacity());
        let now = Instant::now();
        let (subscriptions, out_bytes) = (self.client.subscriptions.len(), self.client.out.len());
        self.registration.update(subscriptions, out_bytes, now);
        let jobs = &self.client.jobs;
        let record = &self.registration.record;
        // The last chunks of a stream may still be in the output.
        let is_sending = record.is_busy() && out_bytes > 0;
        record.set_busy(jobs.has_attempts() || self.client.streams.is_busy() || is_sending);
        record.set_resumes_claims(
            self.client.session.is_resumable() && !self.client.claims.is_empty(),
        );
        self.client.shield_claims();
        if self.client.must_wait() && self.may_take_deliveries() {
            self.client.claims.hold_back();
        }
        let may_read = self.may_read();
        let is_starved = self.may_take_operations() && !may_read;
        // A client may block while an operation is half written.
        let is_paused = self.may_take_operations()
            && !self.framed.input.is_empty()
            && (is_starved || !self.may_block());
        self.paused_since = is_paused.then(|| self.paused_since.unwrap_or(now));
        let overdue =
            self.paused_since.unwrap_or(now) + self.registration.config().operation_timeout.get();
        let wake_at = if is_starved {
            Some(overdue.min(now + MEMORY_RETRY))
        } else if self.client.has_backpressure && self.may_take_deliveries() {
            self.registration.show_life(&mut self.client, now)
        } else {
            is_paused.then_some(overdue)
        };
        let is_overdue_then = is_paused && wake_at == Some(overdue);

        let may_write = !self.client.out.is_empty() || self.framed.stream.has_pending_output();
        let interest = match (may_read, may_write) {
            (true, true) => Interest::READABLE | Interest::WRITABLE,
            (false, true) => Interest::WRITABLE,
            (_, false) => Interest::READABLE,
        };
        let ready = self.framed.stream.ready(interest);
        let may_take_deliveries = self.may_take_deliveries();
        let inbox = &mut self.inbox;
        let delivery = async {
            if may_take_deliveries {
                inbox.recv().await
            } else {
                // A client that does not read still has to be cut off when its mailbox overflows.
                Err(inbox.overflowed().await)
            }
        };
        let has_backpressure = self.client.has_backpressure;
        let Client {
            session,
            requests,
            jobs,
            claims,
            streams,
            assured,
            kept_writes,
            ..
        } = &mut self.client;
        tokio::select! {
            ready = ready, if may_read || may_write => {
                let ready = ready?;
                if ready.is_readable() && may_read {
                    self.read()?;
                }
                // The next step writes.
            }
            delivery = delivery => {
                let delivery = delivery?;
                self.registration.deliver(&mut self.client, &delivery);
                self.check_barrier();
            }
            () = session.room(), if has_backpressure => self.client.has_backpressure = false,
            (target, answers) = requests.next(), if may_take_deliveries => {
                self.client.send_answers(&target, answers);
            }
            events = jobs.next(session, may_take_deliveries) => {
                let record = &self.registration.record;
                self.client.deliver_job_events(events, |bytes| record.count_out(bytes));
                record.set_busy(record.is_busy() || self.client.jobs.has_attempts());
            }
            events = streams.next(), if may_take_deliveries => {
                let record = &self.registration.record;
                self.client.deliver_stream_events(events, |bytes| record.count_out(bytes));
            }
            ended = kept_writes.next() => self.client.finish_write(*ended),
            event = claims.next() => {
                self.client.handle_claim_event(event);
                self.probe_silent_claimant();
            }
            ended = session.disallowed() => self.client.disallow(&ended),
            Some(Ok((reply_to, outcomes))) = assured.join_next() => self.client.send_outcomes(&reply_to, outcomes),
            () = self.registration.record.notified() => if self.registration.take_notification(&mut self.client) {
                // Boxed, because it is rarely needed and
                // would enlarge the task of every connection.
                Box::pin(self.client.session.finish()).await;
            },
            _ = self.ping_timer.tick() => self.check_silence()?,
            () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {
                if is_overdue_then {
                    return Err(ClientError::Stale.into());
                }
            }
        }
        Ok(())
    }

    fn may_take_operations(&self) -> bool {
        let waits = self.barrier == DeliveryBarrier::Waiting || self.client.must_wait();
        !waits && self.client.out.len() < self.out_bytes_max
    }

    /// Whether to read from the socket. A large operation
    /// is read only while the node has memory to spare.
    fn may_read(&self) -> bool {
        let is_little = self.read_bytes <= READ_BYTES.1 && self.framed.input.len() <= READ_BYTES.1;
        self.may_take_operations() && (is_little || self.held.admits(self.read_bytes))
    }

    fn may_take_deliveries(&self) -> bool {
        match self.client.out.len() {
            out_bytes if out_bytes < READ_BYTES.0 => true,
            _ if self.client.out.tail_len() >= COPIED_BYTES_SOFT => false,
            out_bytes => out_bytes < OUT_BYTES_SOFT && self.held.admits(0),
        }
    }

    /// Applies the complete operations in the input, as many
    /// as the budget allows. Returns whether none is left.
    fn take_operations(&mut self) -> Result<bool, CloseReason> {
        let _burst = Burst::begin();
        let mut taken = 0;
        let mut is_input_used_up = false;
        while !is_input_used_up && self.may_take_operations() && !self.work.is_spent() {
            match self.framed.parser.parse(&self.framed.input[taken..])? {
                Parsed::Op(op, _)
                    if self.barrier == DeliveryBarrier::Open
                        && self.client.waits_for_deliveries(&op) =>
                {
                    self.client.prepare(&op);
                    self.inbox.mark();
                    self.barrier = DeliveryBarrier::Waiting;
                }
                // It stays in the input.
                Parsed::Op(op, _) if self.client.postpones(&op) => {}
                Parsed::Op(op, op_bytes) => {
                    self.barrier = DeliveryBarrier::Open;
                    self.registration.count_in(&op);
                    let FramedStream { parser, input, .. } = &self.framed;
                    let mut repeats = Repeats::new(parser, &input[taken..], op_bytes);
                    let mut repeated = 0;
                    let recipients = self.client.apply(&op, repeats.clone(), &mut repeated)?;
                    self.work.count_operation(&op, recipients);
                    self.work.count_repeats(repeated);
                    self.registration
                        .count_repeats(repeats.by_ref().take(repeated));
                    taken = input.len() - repeats.bytes_left();
                }
                Parsed::Incomplete(missing) => {
                    self.read_bytes = self.read_bytes.max(missing);
                    is_input_used_up = true;
                }
            }
        }
        self.framed.input.advance(taken);
        self.work.count_input(taken);
        Ok(is_input_used_up)
    }

    /// Translates deliveries from the inbox, as long as there is room for output.
    fn take_deliveries(&mut self) -> Result<(), CloseReason> {
        let out_bytes = self.client.out.len();
        while self.may_take_deliveries() {
            self.check_barrier();
            if self.barrier == DeliveryBarrier::Passed && self.may_take_operations() {
                // The delayed operation comes before the messages that arrived after it.
                break;
            }
            let Some(delivery) = self.inbox.try_recv()? else {
                break;
            };
            self.registration.deliver(&mut self.client, &delivery);
        }
        self.work.count_output(self.client.out.len() - out_bytes);
        Ok(())
    }

    fn check_barrier(&mut self) {
        if self.barrier == DeliveryBarrier::Waiting && self.inbox.is_past_mark() {
            self.barrier = DeliveryBarrier::Passed;
        }
    }

    fn read(&mut self) -> Result<(), CloseReason> {
        let FramedStream { stream, input, .. } = &mut self.framed;
        let is_bulk =
            self.read_bytes >= READ_BYTES.1 && self.held.share() >= BULK_READERS * BULK_READ_BYTES;
        if is_bulk {
            self.bulk_bytes = BULK_READ_BYTES;
        }
        input.reserve(
            self.read_bytes
                .max(self.bulk_bytes.saturating_sub(input.len())),
        );
        match stream.try_read_buf(input) {
            Ok(0) => return Err(CloseReason::Disconnected(io::ErrorKind::UnexpectedEof)),
            Ok(bytes) => {
                self.has_received = true;
                self.client.jobs.hear();
                self.client.claims.hear(&self.client.session);
                self.probe_silent_claimant();
                self.paused_since = None;
                if bytes >= self.read_bytes {
                    self.read_bytes *= 2;
                    // A PING may wait behind much more input.
                    self.client.claims.hold_back();
                }
                self.read_bytes = self.read_bytes.clamp(READ_BYTES.0, READ_BYTES.1);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Frees the empty buffers of at most this capacity, and an empty one for bulk reads.
    fn free_buffers(&mut self, capacity_max: usize) {
        if self.bulk_bytes > 0 && self.framed.input.is_empty() {
            (self.framed.input, self.bulk_bytes) = (BytesMut::new(), 0);
        }
        if self.framed.input.is_empty() && self.framed.input.capacity() <= capacity_max {
            self.framed.input = BytesMut::new();
        }
        self.client.out.free(capacity_max);
    }

    /// Whether the client may be too busy to answer for any length of time, so that only its machine has to.
    /// A user's browser may not, because its TCP usually ends at a proxy, and it may freeze a tab for ever.
    fn may_block(&self) -> bool {
        let is_browser = self.client.login.is_some() && self.framed.stream.is_web_socket();
        self.client.jobs.owes_result() || (self.client.claims.last_with_connection() && !is_browser)
    }

    /// Has TCP watch the client's machine for as long as the client is silent, and has claims without a TTL.
    fn probe_silent_claimant(&mut self) {
        let is_silent = self.client.claims.is_silent();
        let was_probed = std::mem::replace(&mut self.is_claimant_probed, is_silent);
        let outcome = match self.framed.stream.tcp_socket() {
            Some(tcp) if is_silent => keep_alive::renew(tcp, CLAIMANT_SILENCE_MAX),
            Some(tcp) if was_probed => keep_alive::stop(tcp),
            _ => return,
        };
        outcome.unwrap_or_else(|error| debug!(%error, "cannot set up TCP keep-alive"));
    }

    /// Sends a PING to a silent client, or gives up on it unless it [may block](Self::may_block).
    fn check_silence(&mut self) -> Result<(), CloseReason> {
        // Otherwise the client would hold the memory of a
        // burst or a large payload until it disconnects.
        self.free_buffers(usize::MAX);
        self.read_bytes = READ_BYTES.0;
        self.probe_silent_claimant();
        let config = self.registration.config();
        if let Some(tcp) = self.framed.stream.tcp_socket()
            && self.client.jobs.is_used()
            && !self.is_claimant_probed
        {
            // The machine gets as long to answer as a client gets for its PINGs.
            let limit = self.ping_timer.period() * (config.pings_out_max.get() as u32 + 1);
            let renewed = keep_alive::renew(tcp, limit);
            renewed.unwrap_or_else(|error| debug!(%error, "cannot set up TCP keep-alive"));
        }
        if self.may_block() {
            self.unanswered_pings = 0;
            return Ok(());
        }
        // Under backpressure, and while the node paces a user, the client is not read, so its silence
        // means nothing. Every client gets one PING, because clients measure the round trip with it.
        let is_unread = self.client.has_backpressure || self.client.requests.holds_client();
        let is_heard = std::mem::take(&mut self.has_received) || is_unread;
        let was_pinged = std::mem::replace(&mut self.was_pinged, true);
        if is_heard && was_pinged {
            self.unanswered_pings = 0;
            return Ok(());
        }
        if usize::from(self.unanswered_pings) >= config.pings_out_max.get() {
            return Err(ClientError::Stale.into());
        }
        self.unanswered_pings += 1;
        self.client.out.extend_from_slice(b"PING\r\n");
        self.registration.pinged_at = Some(Instant::now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidings::{Config, Node};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::gateway::Gateway;
    use crate::gateway::config::GatewayConfig;
    use crate::gateway::transport::peer::Peer;

    #[tokio::test]
    async fn idle_connection_needs_little_memory() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let stream = TcpStream::connect(addr).await.unwrap();
        let node = Node::start(Config::default(), None).await.unwrap();
        let gateway = Gateway::new(&node, GatewayConfig::default(), None).unwrap();
        let peer = Peer::tcp(&stream, addr);
        let accepting = AcceptedClient::tcp(Arc::clone(&gateway.0), stream, peer);
        let task = super::run(Arc::clone(&gateway.0), Box::pin(accepting));
        let bytes = size_of_val(&task);
        // The next size class of jemalloc would add 512 bytes to every client.
        assert!(bytes <= 2 << 10, "{bytes}");
    }
}
