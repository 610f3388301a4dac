//! Connects chitchat to the pipe. Incoming messages pass the guard.

use std::future::ready;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{Chitchat, ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use tidings_identity::NodeRun;
use tokio::sync::{SetOnce, mpsc};
use tokio::task::yield_now;
use tokio::time::Instant;
use tracing::warn;

use crate::contact::Contact;
use crate::fault::Fault;
use crate::gossip::answer_order::narrow_request;
use crate::gossip::long_answers::LongAnswers;
use crate::gossip::shared::GossipShared;
use crate::gossip::transfers::Transfers;
use crate::guard::Guard;
use crate::pipe::{Handover, Pipe};
use crate::rounds::Incoming;
use crate::wire::gossip_message::{GossipMessage, MessageKind, TRUNCATED_BYTES_MIN};
use crate::wire::heartbeat::HeartbeatCheck;
use crate::wire::indirect_probe::IndirectProbe;
use crate::wire::message_error::MessageError;
use crate::wire::probe::Probe;

/// Opens the socket over a pipe, once.
pub(crate) struct PipeTransport(Mutex<Option<PipeSocket>>);

/// The gossip state. It is set after chitchat has started.
#[expect(
    clippy::disallowed_types,
    reason = "it is chitchat's own, and never held longer than a call takes"
)]
pub(crate) type State = Arc<SetOnce<Arc<tokio::sync::Mutex<Chitchat>>>>;

impl PipeTransport {
    /// Creates a transport whose incoming messages pass this guard. They wait until `state` is set.
    ///
    /// The pipe returns through `back` whenever the socket is dropped.
    pub(crate) fn new(
        pipe: Pipe,
        back: mpsc::Sender<Pipe>,
        shared: Arc<GossipShared>,
        guard: Guard,
        state: State,
    ) -> Self {
        Self(Mutex::new(Some(PipeSocket {
            pipe: Some(pipe),
            back,
            shared,
            guard,
            state,
            waiting: None,
            has_news: false,
            has_worked_hard: false,
            long_answers: LongAnswers::default(),
            transfers: Transfers::default(),
            warned: None,
        })))
    }
}

impl Transport for PipeTransport {
    fn open<'a, 'f>(&'a self, _: SocketAddr) -> BoxFuture<'f, Box<dyn Socket>>
    where
        'a: 'f,
    {
        Box::pin(async {
            let socket = self.0.lock().take();
            match socket {
                Some(socket) => Ok(Box::new(socket) as Box<dyn Socket>),
                None => anyhow::bail!("the previous gossip instance is still running"),
            }
        })
    }
}

/// The return type of the methods of chitchat's traits.
type BoxFuture<'f, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'f>>;

/// The socket that chitchat reads from and writes to.
///
/// It holds one parsed message at most, of up to 2 MiB. Until chitchat takes that message, the next
/// one stays in the pipe.
struct PipeSocket {
    /// `None` only while it is dropped.
    pipe: Option<Pipe>,
    back: mpsc::Sender<Pipe>,
    shared: Arc<GossipShared>,
    guard: Guard,
    state: State,
    /// A parsed message that waits for the lock of the gossip state, and its sender.
    waiting: Option<(NodeRun, GossipMessage)>,
    /// Whether the view may have to change for the last returned message. chitchat has applied it
    /// when it asks for the next one.
    has_news: bool,
    /// Whether chitchat has compared all states for the last returned message.
    has_worked_hard: bool,
    long_answers: LongAnswers,
    transfers: Transfers,
    warned: Option<Instant>,
}

impl PipeSocket {
    /// Blames the sender of a rejected message, because no honest node sends or forwards one.
    fn reject(&self, from: &NodeRun, error: MessageError) {
        self.found(error.fault(), 1);
        if let Some(pipe) = &self.pipe {
            let reason = format!("bad gossip: {:#}", anyhow::Error::new(error));
            (pipe.blame)(from, reason);
        }
    }

    /// Counts the dropped parts of a message. The sender is not blamed, because
    /// it may have them from others.
    fn note(&mut self, from: &NodeRun, dropped: [u64; Fault::ALL.len()]) {
        let faults = Fault::ALL.into_iter().zip(dropped);
        for (fault, times) in faults.filter(|(_, times)| *times > 0) {
            self.found(fault, times);
            let now = Instant::now();
            let is_due = |last| now.duration_since(last) >= WARN_INTERVAL;
            if self.warned.is_none_or(is_due) {
                self.warned = Some(now);
                warn!(
                    peer = %from.node, addr = %from.addr, %fault, times,
                    "skipped a part of a gossip message"
                );
            }
        }
    }

    fn found(&self, fault: Fault, times: u64) {
        self.shared.counters.faults[fault as usize].fetch_add(times, Relaxed);
    }

    /// Passes on a probe, or lets one of chitchat's messages wait for the gossip state.
    fn read(&mut self, from: &NodeRun, bytes: &[u8]) -> Result<(), MessageError> {
        if let Some(probe) = Probe::read(bytes) {
            self.shared.add_probe(from, Incoming::Direct(probe?));
        } else if let Some(probe) = IndirectProbe::read(bytes) {
            let mut probe = probe?;
            match self.guard.verify_probe(&mut probe) {
                HeartbeatCheck::New | HeartbeatCheck::Old => {
                    self.shared.add_probe(from, Incoming::Indirect(probe));
                }
                HeartbeatCheck::Unknown => {}
                HeartbeatCheck::Forged => return Err(MessageError::Heartbeat),
            }
        } else {
            if let Some(links) = self.shared.links.get().filter(|it| it.all_take_probes()) {
                self.guard.check_links(|run| links.is_linked(run));
            }
            self.waiting = Some((from.clone(), self.guard.read(bytes)?));
        }
        Ok(())
    }

    /// Returns the next message from the pipe. Meanwhile it makes up for withheld answers.
    async fn receive(&mut self) -> Option<(NodeRun, Bytes)> {
        let inbound = &mut self.pipe.as_mut()?.inbound;
        loop {
            tokio::select! {
                biased;
                Some(peer) = self.transfers.next_unanswered() => {
                    self.shared.unfinished.lock().insert(peer);
                    self.shared.news.notify_one();
                }
                arrived = inbound.recv() => return arrived,
            }
        }
    }

    async fn next(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        if std::mem::take(&mut self.has_news) {
            self.shared.news.notify_one();
        }
        if std::mem::take(&mut self.has_worked_hard) {
            // A seed answers hundreds of digests in a row. Meanwhile the runtime may not look at its
            // sockets, and peers would take the missing acknowledgements for a death.
            yield_now().await;
        }
        loop {
            if self.waiting.is_none() {
                let Some((from, bytes)) = self.receive().await else {
                    return std::future::pending().await;
                };
                let counters = &self.shared.counters;
                counters.messages_in.fetch_add(1, Relaxed);
                counters.bytes_in.fetch_add(bytes.len() as u64, Relaxed);
                if let Err(error) = self.read(&from, &bytes) {
                    self.reject(&from, error);
                }
                continue;
            }
            // The message stays in `waiting` during this wait, which may be cancelled. The
            // states of other nodes cannot change between this check and its use: only the caller
            // of this method changes them.
            let state = Arc::clone(self.state.wait().await).lock_owned().await;
            let Some((from, mut message)) = self.waiting.take() else {
                continue;
            };
            let is_fading = |node: &_| state.scheduled_for_deletion_nodes().any(|id| id == node);
            let states = state.node_states();
            let filtered = self.guard.filter(&from, &mut message, states, is_fading);
            self.has_worked_hard = message.kind != MessageKind::Ack;
            let outcome = match filtered {
                Ok(outcome) => outcome,
                Err(error) => {
                    self.reject(&from, error);
                    continue;
                }
            };
            self.note(&from, outcome.dropped);
            let is_first = self.shared.set_heard(from.clone());
            if outcome.is_unfinished {
                self.shared.unfinished.lock().insert(from.clone());
            }
            // The next round is early enough for a message with heartbeats only, unless it shows
            // that the peer is up.
            self.has_news = is_first || !message.delta.is_empty() || outcome.is_unfinished;
            if message.may_be_truncated {
                *self.shared.truncated.lock() = Some(from.clone());
            }
            if message.kind == MessageKind::Syn
                && !self
                    .long_answers
                    .admit(&from.node, &message.digest, Instant::now())
            {
                continue;
            }
            if message.kind != MessageKind::Ack {
                narrow_request(&mut message.digest, &state);
            }
            drop(state);
            match ChitchatMessage::deserialize(&mut &message.write()[..]) {
                Ok(message) => return Ok((self.shared.address(from.into()), message)),
                Err(error) => {
                    debug_assert!(
                        false,
                        "chitchat cannot read a message rebuilt for it: {error:#}"
                    );
                    self.found(Fault::Format, 1);
                }
            }
        }
    }
}

impl Socket for PipeSocket {
    /// Hands a message to the pipe or drops it. Never waits or fails. Leaves out empty Acks, which
    /// would be a third of the messages between idle nodes.
    fn send<'a, 'f>(&'a mut self, to: SocketAddr, message: ChitchatMessage) -> BoxFuture<'f, ()>
    where
        'a: 'f,
    {
        let to = self.shared.contact(to);
        let is_syn = matches!(message, ChitchatMessage::Syn { .. });
        let mut bytes = message.serialize_to_vec();
        if GossipMessage::is_empty_ack(&bytes) {
            // The receiver knows everything already.
            self.shared.record(&to, is_syn, 0, Handover::Sent);
            return Box::pin(ready(Ok(())));
        }
        self.guard.send(to.name(), &mut bytes);
        let len = bytes.len();
        let long_answer_to = match &to {
            Contact::Peer(peer) if !is_syn && len >= TRUNCATED_BYTES_MIN => Some(peer),
            _ => None,
        };
        if long_answer_to.is_some_and(|peer| self.transfers.withhold(peer)) {
            return Box::pin(ready(Ok(())));
        }
        let send = |pipe: &Pipe| self.shared.send(&*pipe.outbound, &to, bytes.into());
        let handover = self.pipe.as_ref().map_or(Handover::Dropped, send);
        if let Some((peer, links)) = long_answer_to.zip(self.shared.links.get())
            && let Some(delivery) = links.gossip_delivery(peer)
        {
            self.transfers.begin(peer.clone(), delivery);
        }
        // An empty delta has one byte. After that, the peer may repeat its Syn in order to send more.
        if matches!(&message, ChitchatMessage::SynAck { delta, .. } if delta.serialized_len() > 1) {
            self.long_answers.record(to.name(), len, Instant::now());
        }
        self.shared.record(&to, is_syn, len, handover);
        Box::pin(ready(Ok(())))
    }

    /// Returns the next message that passes the guard. Cancel-safe. Pends forever once the pipe is
    /// closed, because an error would count as a failure of gossip.
    fn recv<'a, 'f>(&'a mut self) -> BoxFuture<'f, (SocketAddr, ChitchatMessage)>
    where
        'a: 'f,
    {
        Box::pin(self.next())
    }
}

impl Drop for PipeSocket {
    fn drop(&mut self) {
        if let Some(pipe) = self.pipe.take() {
            // Nobody receives it if gossip is not restarted.
            let _ = self.back.try_send(pipe);
        }
    }
}

/// The least time between two warnings about dropped parts.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
