//! Runs chitchat's server on a transport that carries only the messages which the gossip task hands over.

use std::future::{pending, ready};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Context;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, ChitchatMessage,
    FailureDetectorConfig, ProtocolVersion, spawn_chitchat,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, mpsc};

/// The number under which chitchat knows a state.
pub(super) type Alias = u64;

pub(super) const LOCAL: Alias = 0;

/// One instance of chitchat. Its task ends when this is dropped.
///
/// The methods panic if that task has panicked, so that gossip fails as a whole.
pub(super) struct Instance {
    handle: ChitchatHandle,
    /// The gossip task owns the states. It releases their lock only while it waits for the server's task.
    chitchat: Option<OwnedMutexGuard<Chitchat>>,
    /// Each channel holds one message, because the next one is sent only after the answer.
    inbound: mpsc::Sender<ChitchatMessage>,
    answers: mpsc::Receiver<Option<ChitchatMessage>>,
    has_panicked: Arc<AtomicBool>,
}

impl Instance {
    /// Starts an instance that has only an empty state of this node.
    pub(super) async fn start() -> Self {
        let (inbound, messages) = mpsc::channel(1);
        let (answer, answers) = mpsc::channel(1);
        let has_panicked = Arc::default();
        let socket = TaskSocket {
            messages,
            answer,
            owes_answer: false,
            has_panicked: Arc::clone(&has_panicked),
        };
        let transport = TaskTransport(Mutex::new(Some(socket)));
        let handle = spawn_chitchat(config(), Vec::new(), &transport).await;
        let handle = handle.expect("the transport has a socket");
        Self {
            chitchat: Some(handle.chitchat().lock_owned().await),
            handle,
            inbound,
            answers,
            has_panicked,
        }
    }

    /// Returns a Syn, whose digest lists all states.
    pub(super) async fn syn(&mut self) -> Option<ChitchatMessage> {
        let _ = self.handle.gossip(GOSSIP_TASK);
        self.answer().await
    }

    /// Returns chitchat's answer to a message, if it has one.
    pub(super) async fn deliver(&mut self, message: ChitchatMessage) -> Option<ChitchatMessage> {
        let _ = self.inbound.send(message).await;
        self.answer().await
    }

    /// Lets the server's task work until it has answered, or is known to have no answer. This also notices
    /// the end of that task, so callers ignore a failure to send to it.
    async fn answer(&mut self) -> Option<ChitchatMessage> {
        self.chitchat = None;
        let Some(answer) = self.answers.recv().await else {
            assert!(!self.has_panicked.load(SeqCst), "chitchat has panicked");
            // The runtime is shutting down, and is about to cancel this task too.
            return pending().await;
        };
        self.chitchat = Some(self.handle.chitchat().lock_owned().await);
        answer
    }

    pub(super) fn chitchat(&self) -> &Chitchat {
        self.chitchat.as_ref().expect(CANCELLED)
    }

    pub(super) fn chitchat_mut(&mut self) -> &mut Chitchat {
        self.chitchat.as_mut().expect(CANCELLED)
    }

    pub(super) fn id(&self, alias: Alias) -> ChitchatId {
        ChitchatId {
            generation_id: alias,
            ..self.handle.chitchat_id().clone()
        }
    }
}

/// Switches off chitchat's own rounds, failure detector and garbage collection.
fn config() -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: ChitchatId::new(NAME, LOCAL, NOWHERE),
        cluster_id: String::new(),
        gossip_interval: NEVER,
        listen_addr: NOWHERE,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            sampling_window_size: 1,
            dead_node_grace_period: NEVER,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: NEVER,
        catchup_callback: None,
        // Otherwise chitchat keeps a second copy of each state that it considers live.
        extra_liveness_predicate: Some(Box::new(|_| false)),
        protocol_version: ProtocolVersion::V0,
    }
}

/// Opens its socket once.
struct TaskTransport(Mutex<Option<TaskSocket>>);

/// chitchat's end of the channels to the gossip task.
struct TaskSocket {
    messages: mpsc::Receiver<ChitchatMessage>,
    answer: mpsc::Sender<Option<ChitchatMessage>>,
    /// Whether chitchat has received a message, and has not answered it.
    owes_answer: bool,
    has_panicked: Arc<AtomicBool>,
}

/// The return type of the methods of chitchat's traits.
type BoxFuture<'f, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'f>>;

impl Transport for TaskTransport {
    fn open<'a: 'f, 'f>(&'a self, _: SocketAddr) -> BoxFuture<'f, Box<dyn Socket>> {
        let socket = self.0.lock().take().context("the socket is in use");
        Box::pin(ready(socket.map(|socket| Box::new(socket) as _)))
    }
}

impl Socket for TaskSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(NOWHERE)
    }

    fn send<'a: 'f, 'f>(
        &'a mut self,
        to: SocketAddr,
        envelope: ChitchatEnvelope,
    ) -> BoxFuture<'f, SendOutcome> {
        // chitchat makes one round of its own when it starts, whose messages go nowhere.
        if to == GOSSIP_TASK {
            self.finish(Some(envelope.message));
        }
        Box::pin(ready(Ok(SendOutcome { num_bytes_sent: 0 })))
    }

    fn recv<'a: 'f, 'f>(&'a mut self) -> BoxFuture<'f, RecvOutcome> {
        // chitchat asks for a message only after it has handled the previous one.
        if self.owes_answer {
            self.finish(None);
        }
        Box::pin(async {
            // Wait forever, because an error would make chitchat log a warning. Its task ends silently when its handle
            // is dropped.
            let Some(message) = self.messages.recv().await else {
                return pending().await;
            };
            self.owes_answer = true;
            Ok(RecvOutcome {
                from_addr: GOSSIP_TASK,
                envelope: ChitchatEnvelope {
                    version: ProtocolVersion::V0,
                    message,
                },
                num_bytes_received: 0,
            })
        })
    }
}

impl TaskSocket {
    fn finish(&mut self, answer: Option<ChitchatMessage>) {
        self.owes_answer = false;
        // Fails only when gossip has ended.
        let _ = self.answer.try_send(answer);
    }
}

impl Drop for TaskSocket {
    fn drop(&mut self) {
        self.has_panicked.store(std::thread::panicking(), SeqCst);
    }
}

/// The name and the address of every node, as chitchat knows them. No socket is opened at either address.
pub(super) const NAME: &str = "n";
pub(super) const NOWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const GOSSIP_TASK: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2);
/// Thirty years.
const NEVER: Duration = Duration::from_hours(30 * 365 * 24);

const CANCELLED: &str = "a call is cancelled only when gossip ends";

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancelled_server_causes_no_panic() {
        let mut server = Instance::start().await;
        server.handle.abort();
        let waited = timeout(Duration::from_secs(1), server.syn()).await;
        assert!(waited.is_err());
    }

    #[tokio::test(start_paused = true)]
    #[should_panic = "chitchat has panicked"]
    async fn panic_of_the_server_reaches_the_gossip_task() {
        let mut server = Instance::start().await;
        // chitchat's own digest then fills the whole answer to a Syn.
        for alias in 1..3_000 {
            let id = server.id(alias);
            server
                .chitchat_mut()
                .reset_node_state_if_update(&id, std::iter::empty(), 1, 0);
        }
        let syn = ChitchatMessage::Syn {
            cluster_id: String::new(),
            digest: Default::default(),
        };
        let _ = timeout(Duration::from_secs(1), server.deliver(syn)).await;
    }
}
