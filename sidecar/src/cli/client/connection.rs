mod presence;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::BytesMut;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidings::{Message, Pattern, QueueGroup, Receipt, Topic};
use tidings_servers::api::ErrorAnswer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cli::client::credentials::MISSING_CREDENTIALS;
use crate::cli::client::protocol::{Operation, take_operation};
use crate::cli::client::retry::temporary;
use crate::cli::client::tls;
use crate::cli::release_0_6;

/// A stream of bytes to a node, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Unpin> Stream for S {}

/// A connection to a node.
///
/// After any error but [a denial](is_denial), the connection is unusable.
#[derive(Debug)]
pub(crate) struct Client {
    stream: Box<dyn Stream>,
    /// The socket below `stream`.
    pub(super) socket: Option<OwnedFd>,
    /// Bytes that have arrived and are not parsed yet.
    input: BytesMut,
    /// Bytes that are not sent yet.
    output: BytesMut,
    /// The node's latest description of itself.
    pub(super) info: Info,
    /// The host that the node's certificate was checked for. `None` without TLS.
    pub(super) tls_name: Option<String>,
    subscriptions: u64,
    /// The subject on which requests are answered, from the first request on.
    inbox: Option<Topic>,
    unanswered_pings: usize,
    /// When the client last received an operation from the node or sent a PING, whichever is later.
    quiet_since: Instant,
    /// When the client last received an operation from the node.
    pub(crate) heard_at: Instant,
    /// Whether the client has to notice a silent node early, because its serial jobs must stop soon after.
    pub(crate) runs_serial_jobs: bool,
    /// Messages that arrived while the client waited for an answer of the node.
    pub(crate) early: VecDeque<Message>,
    receipt: Option<Receipt>,
    /// Whether the client has sent no credentials.
    pub(super) lacks_credentials: bool,
    /// Whether the client has sent a resume key to a node that understands it.
    pub(crate) can_resume: bool,
}

/// The part of INFO, the node's first message, that this client uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    /// The largest payload that the node accepts.
    max_payload: usize,
    auth_required: bool,
    tidings_admit: bool,
    tidings_history: bool,
    /// Whether the node asks its clients to move. It says so only once.
    ldm: bool,
    pub(super) tls_required: bool,
    pub(super) tls_available: bool,
    /// The addresses of all nodes that take clients.
    pub(super) connect_urls: Vec<String>,
}

/// The result of a subscription barrier: the other nodes that have this
/// client's subscriptions in their routes, and those that may not.
#[derive(Debug, Deserialize)]
pub(crate) struct BarrierReport {
    /// The nodes that have confirmed.
    nodes: Vec<String>,
    /// The nodes that have not confirmed in time.
    #[serde(default)]
    lacking: Vec<UnconfirmedNode>,
}

/// A node that has not confirmed, and the reason.
#[derive(Debug, Deserialize)]
struct UnconfirmedNode {
    node: String,
    why: String,
}

/// An `-ERR` of the node.
#[derive(Debug, thiserror::Error)]
#[error("the node refuses{}", Self::in_words(.0))]
struct Refusal(String);

impl Refusal {
    /// Drops the prefix that only serves to keep NATS clients connected, if a reason follows it.
    fn in_words(text: &str) -> String {
        match text.strip_prefix("Permissions Violation for Publish to ") {
            Some(rest) if rest.contains(": ") => format!(" the message to {rest}"),
            _ if text == "Maximum Payload Violation" => {
                format!(" a message above its limit (payload_bytes_max); {TOO_LARGE_ADVICE}")
            }
            Some(_) => format!(": {text}; the role needs that topic in `publish`"),
            _ if text.starts_with("Permissions Violation for Subscription")
                && !text.contains(": ") =>
            {
                let is_work =
                    text.contains("\"$TIDINGS.job.work.") || text.contains("\"$TIDINGS.claim.");
                let key = if is_work { "work" } else { "subscribe" };
                format!(": {text}; the role needs that topic in `{key}`")
            }
            _ => format!(": {text}"),
        }
    }
}

/// How long the node may take to answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time without a message, the client checks whether the node still answers.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How many bytes to gather before they are sent.
const OUTPUT_BYTES: usize = 64 << 10;
/// How many bytes to read at once.
const INPUT_BYTES: usize = 16 << 10;

/// Ends an error that has named `payload_bytes_max`.
pub(crate) const TOO_LARGE_ADVICE: &str = "raise that setting, or send the data as a stream";
const UNAUTHORIZED: &str = "Authorization Violation";
/// The errors after which a retry can succeed. For all others, the client itself is the cause.
const TEMPORARY_ERRORS: [&str; 6] = [
    "Authentication Timeout",
    "Key Set Unavailable",
    "Policy Required",
    "maximum connections exceeded",
    "Slow Consumer",
    "Stale Connection",
];

impl Client {
    /// Reads the node's INFO from a new stream.
    pub(super) async fn open(stream: impl Stream + 'static) -> anyhow::Result<Self> {
        let mut client = Self {
            stream: Box::new(stream),
            socket: None,
            input: BytesMut::new(),
            output: BytesMut::new(),
            info: Info::default(),
            tls_name: None,
            subscriptions: 0,
            inbox: None,
            unanswered_pings: 0,
            quiet_since: Instant::now(),
            heard_at: Instant::now(),
            runs_serial_jobs: false,
            early: VecDeque::new(),
            receipt: None,
            lacks_credentials: false,
            can_resume: false,
        };
        match client.read().await? {
            Operation::Info(json) => client.learn(&json)?,
            Operation::Error(reason) => return Err(refusal(&reason)),
            _ => bail!("the server is not a client gateway"),
        }
        Ok(client)
    }

    /// Encrypts the connection from now on, and checks that the node's certificate is for `host`.
    pub(super) async fn start_tls(mut self, host: &str) -> anyhow::Result<Self> {
        // An attacker could have forged the unencrypted bytes so far. The node repeats its INFO.
        self.input.clear();
        self.info.connect_urls.clear();
        self.stream = Box::new(tls::connect(self.stream, host).await?);
        self.tls_name = Some(host.to_owned());
        Ok(self)
    }

    /// Sends CONNECT with these options.
    pub(super) async fn introduce(&mut self, options: &Value) -> anyhow::Result<()> {
        self.write(format!("CONNECT {options}\r\n")).await?;
        self.send().await
    }

    /// Returns the size of the largest message that the node takes.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        self.info.max_payload
    }

    /// Publishes a message. It may stay in this client's
    /// buffer until the connection is [flushed](Self::flush).
    pub(crate) async fn publish(&mut self, message: &Message) -> anyhow::Result<()> {
        let (bytes, max) = (message.size_bytes(), self.info.max_payload);
        ensure!(
            bytes <= max,
            "payload and headers have {bytes} bytes, the limit (payload_bytes_max) is {max}; {TOO_LARGE_ADVICE}"
        );
        let subject = match &message.reply_to {
            Some(reply_to) => format!("{} {reply_to}", message.topic),
            None => message.topic.to_string(),
        };
        let block = message.headers.as_block();
        self.write(match block.len() {
            0 => format!("PUB {subject} {bytes}\r\n"),
            length => format!("HPUB {subject} {length} {bytes}\r\n"),
        })
        .await?;
        self.write(block).await?;
        self.write(&message.payload).await?;
        self.write("\r\n").await
    }

    /// Subscribes, optionally in a queue group. The subscription
    /// is active once the connection is [flushed](Self::flush).
    pub(crate) async fn subscribe(
        &mut self,
        pattern: &Pattern,
        queue: Option<&QueueGroup>,
    ) -> anyhow::Result<()> {
        self.subscribe_to_subject(pattern.as_str(), queue).await
    }

    async fn subscribe_to_subject(
        &mut self,
        pattern: &str,
        queue: Option<&QueueGroup>,
    ) -> anyhow::Result<()> {
        self.subscriptions += 1;
        let sid = self.subscriptions;
        self.write(match queue {
            None => format!("SUB {pattern} {sid}\r\n"),
            Some(queue) => format!("SUB {pattern} {queue} {sid}\r\n"),
        })
        .await
    }

    /// Ends the newest subscription, at once or when it has had `max` messages.
    pub(crate) async fn unsubscribe_last(&mut self, max: Option<u32>) -> anyhow::Result<()> {
        self.unsubscribe(self.subscriptions, max).await
    }

    /// Returns the id of the newest subscription.
    pub(crate) fn last_sid(&self) -> u64 {
        self.subscriptions
    }

    pub(crate) async fn unsubscribe(&mut self, sid: u64, max: Option<u32>) -> anyhow::Result<()> {
        self.write(match max {
            None => format!("UNSUB {sid}\r\n"),
            Some(max) => format!("UNSUB {sid} {max}\r\n"),
        })
        .await
    }

    /// Whether the node requires credentials.
    pub(crate) fn has_identities(&self) -> bool {
        self.info.auth_required
    }

    /// Whether anybody who reaches the node may connect, as with an anonymous identity.
    pub(crate) fn admits_anybody(&self) -> bool {
        !self.info.auth_required && !self.info.tidings_admit
    }

    /// Whether the server is a Tidings node that has all features of this program, and not a NATS server.
    pub(crate) fn is_tidings(&self) -> bool {
        self.info.tidings_history
    }

    pub(crate) fn require(&self, feature: &str) -> anyhow::Result<()> {
        ensure!(
            self.is_tidings(),
            "this server is not a Tidings node, or is too old for {feature}: upgrade it, or connect to another address"
        );
        Ok(())
    }

    /// Whether the node is about to leave, and names others on which the client can resume its work.
    pub(crate) fn should_move(&self) -> bool {
        self.can_resume && self.info.ldm && !self.info.connect_urls.is_empty()
    }

    /// Makes the node keep the client's work when this connection closes.
    pub(crate) async fn announce_move(&mut self) -> anyhow::Result<()> {
        self.write("SUB $TIDINGS.moving moving\r\n").await?;
        self.flush().await
    }

    /// Returns a handle that keeps the connection open, even in another process.
    pub(crate) fn duplicate_socket(&self) -> io::Result<OwnedFd> {
        let socket = self.socket.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        socket.try_clone()
    }

    /// Makes the headers of all further messages name their senders.
    pub(crate) async fn ask_for_senders(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.is_tidings(),
            "this server does not name the senders of messages: connect to a Tidings node"
        );
        self.subscribe(&Pattern::parse("$TIDINGS.senders")?, None)
            .await
    }

    /// Returns the connection's unique subject for answers, and subscribes to it on first use.
    pub(crate) async fn inbox(&mut self) -> anyhow::Result<Topic> {
        if let Some(inbox) = &self.inbox {
            return Ok(inbox.clone());
        }
        let inbox = format!("_INBOX.{:032x}", rand::random::<u128>());
        let inbox = Topic::parse(&inbox).expect("it has letters, digits and dots");
        self.subscribe(&Pattern::from(&inbox), None).await?;
        Ok(self.inbox.insert(inbox).clone())
    }

    /// Waits until the node has processed everything that was sent so far.
    /// If the node refused something, the error contains its reason.
    pub(crate) async fn flush(&mut self) -> anyhow::Result<()> {
        self.ping().await?;
        let mut heard_at = Instant::now();
        while self.unanswered_pings > 0 {
            let received = timeout_at(heard_at + ANSWER_TIMEOUT, self.receive()).await;
            self.early
                .extend(received.unwrap_or_else(|_| Err(silent()))?);
            // Backpressure may last as long as the node shows life, but messages must not pile up.
            if self.early.is_empty() {
                heard_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Returns the sum of the receipts for the messages between the
    /// last two [flushes](Self::flush).
    pub(crate) fn take_receipt(&mut self) -> Option<Receipt> {
        self.receipt.take()
    }

    /// Waits until all nodes have this client's subscriptions in their routes, for up to `limit`.
    pub(crate) async fn barrier(&mut self, limit: Duration) -> anyhow::Result<BarrierReport> {
        // The request has an inbox of its own, which ends with it.
        let usual = self.inbox.take();
        let reply = self.inbox().await?;
        let sid = self.subscriptions;
        // A role may forbid both the inbox and the request, and each refusal is an error of its own.
        self.flush().await?;
        let wait = tidings::config::format_duration(limit);
        let request = Message::new("$TIDINGS.barrier".parse()?, wait);
        let answer = self.request(request, limit).await;
        self.inbox = usual;
        self.unsubscribe(sid, None).await?;
        let answer = answer?;
        self.flush().await?;
        release_0_6::drop_copies_of_answer(&mut self.early, &reply);
        serde_json::from_slice(&answer.payload).context("cannot parse the node's answer")
    }

    /// Sends a request that the node answers in JSON within `wait_max`. An answer that reports an
    /// error is returned as one.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &mut self,
        request: Message,
        wait_max: Duration,
    ) -> anyhow::Result<T> {
        let answer = self.request(request, wait_max).await?;
        if let Ok(ErrorAnswer { error }) = serde_json::from_slice(&answer.payload) {
            bail!(error);
        }
        serde_json::from_slice(&answer.payload).context("cannot parse the node's answer")
    }

    /// Like [`ask`](Self::ask), but returns the answer as it is.
    pub(crate) async fn request(
        &mut self,
        mut request: Message,
        wait_max: Duration,
    ) -> anyhow::Result<Message> {
        let inbox = self.inbox().await?;
        request.reply_to = Some(inbox.clone());
        self.publish(&request).await?;
        self.flush().await?;
        self.answer(&inbox, wait_max).await
    }

    /// Waits for the next message on this topic. Allows
    /// [`ANSWER_TIMEOUT`] in addition to `wait_max`.
    async fn answer(&mut self, on: &Topic, wait_max: Duration) -> anyhow::Result<Message> {
        let mut others = VecDeque::new();
        let answered = timeout(wait_max.saturating_add(ANSWER_TIMEOUT), async {
            loop {
                let message = self.next().await?;
                if message.topic == *on {
                    return anyhow::Ok(message);
                }
                others.push_back(message);
            }
        });
        let answer = answered.await.unwrap_or_else(|_| Err(silent()));
        others.append(&mut self.early);
        self.early = others;
        answer
    }

    /// Waits for the next message, and answers the node's PINGs in the
    /// meantime. Dropping the future before it is done loses nothing.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Message> {
        loop {
            if let Some(message) = self.next_operation().await? {
                return Ok(message);
            }
        }
    }

    /// Like [`next`](Self::next), but returns none after any other operation of the node, such as a new INFO.
    pub(crate) async fn next_operation(&mut self) -> anyhow::Result<Option<Message>> {
        if let Some(message) = self.early.pop_front() {
            return Ok(Some(message));
        }
        // A worker has to reach another node before the owners of its jobs give up on this one.
        let silence_max = match self.can_resume {
            true if self.runs_serial_jobs => ANSWER_TIMEOUT / 2,
            true => ANSWER_TIMEOUT,
            false => SILENCE_MAX,
        };
        loop {
            match timeout_at(self.quiet_since + silence_max, self.receive()).await {
                Ok(received) => return received,
                Err(_) if self.unanswered_pings > 0 => return Err(silent()),
                Err(_) => self.ping().await?,
            }
        }
    }

    /// Ends all subscriptions, and returns the next message that was still under way; none after
    /// the last one. Dropping the future before it is done loses nothing.
    pub(super) async fn drain(&mut self) -> anyhow::Result<Option<Message>> {
        if self.subscriptions > 0 {
            // The first subscription may ask for senders, so it must outlast the others.
            for sid in (1..=std::mem::take(&mut self.subscriptions)).rev() {
                self.output.extend(format!("UNSUB {sid}\r\n").bytes());
            }
            self.output.extend(b"PING\r\n");
            self.unanswered_pings += 1;
        }
        self.send().await?;
        while self.early.is_empty() && self.unanswered_pings > 0 {
            let received = timeout(ANSWER_TIMEOUT, self.receive()).await;
            self.early
                .extend(received.unwrap_or_else(|_| Err(silent()))?);
        }
        Ok(self.early.pop_front())
    }

    /// Whether the PONG for a [PING](Self::ping) has not been [received](Self::receive) yet.
    pub(crate) fn awaits_pong(&self) -> bool {
        self.unanswered_pings > 0
    }

    pub(crate) async fn ping(&mut self) -> anyhow::Result<()> {
        self.unanswered_pings += 1;
        self.quiet_since = Instant::now();
        self.write("PING\r\n").await?;
        self.send().await
    }

    /// Reads and handles the next operation. Returns it if it is a message.
    pub(crate) async fn receive(&mut self) -> anyhow::Result<Option<Message>> {
        let operation = self.read().await?;
        self.heard_at = Instant::now();
        self.quiet_since = self.heard_at;
        match operation {
            Operation::Message(message) => return Ok(Some(message)),
            Operation::Ping => {
                self.write("PONG\r\n").await?;
                self.send().await?;
            }
            Operation::Pong => {
                self.unanswered_pings = self.unanswered_pings.saturating_sub(1);
            }
            Operation::Receipt(json) => self.receipt = serde_json::from_str(&json).ok(),
            Operation::Info(json) => self.learn(&json)?,
            Operation::Error(reason) if self.lacks_credentials && reason == UNAUTHORIZED => {
                return Err(refusal(&reason).context(MISSING_CREDENTIALS));
            }
            Operation::Error(reason) => return Err(refusal(&reason)),
            Operation::Other => {}
        }
        Ok(None)
    }

    fn learn(&mut self, json: &str) -> anyhow::Result<()> {
        let info: Info = serde_json::from_str(json).context("cannot parse the server's INFO")?;
        self.info = Info {
            ldm: info.ldm || self.info.ldm,
            ..info
        };
        Ok(())
    }

    async fn read(&mut self) -> anyhow::Result<Operation> {
        loop {
            if let Some(operation) = take_operation(&mut self.input)? {
                return Ok(operation);
            }
            self.input.reserve(INPUT_BYTES);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) if self.input.is_empty() => {
                    return Err(temporary(anyhow!("the node closed the connection")));
                }
                Ok(0) => return Err(temporary(anyhow!("the connection ended within a message"))),
                Ok(_) => {}
                Err(error) => return Err(broken(error)),
            }
        }
    }

    async fn write(&mut self, bytes: impl AsRef<[u8]>) -> anyhow::Result<()> {
        self.output.extend_from_slice(bytes.as_ref());
        match self.output.len() < OUTPUT_BYTES {
            true => Ok(()),
            false => self.send().await,
        }
    }

    /// Sends the bytes that were gathered.
    pub(crate) async fn send(&mut self) -> anyhow::Result<()> {
        let sending = self.stream.write_all_buf(&mut self.output);
        let sent = if self.can_resume {
            let sent = timeout(2 * ANSWER_TIMEOUT, sending).await;
            sent.map_err(|_| silent())?
        } else {
            sending.await
        };
        sent.map_err(broken)?;
        self.stream.flush().await.map_err(broken)
    }
}

/// Returns the error for a node that takes too long.
pub(super) fn silent() -> anyhow::Error {
    temporary(anyhow!("the node does not answer"))
}

/// Returns the error for a stream that cannot be read or written.
fn broken(error: io::Error) -> anyhow::Error {
    match tls::is_refusal(&error) {
        true => anyhow!(error).context("TLS"),
        false => temporary(anyhow!(error).context("the connection broke")),
    }
}

fn refusal(reason: &str) -> anyhow::Error {
    let error = anyhow!(Refusal(reason.to_owned()));
    let name = reason.split(':').next().unwrap_or(reason);
    let is_named = |known: &&str| known.eq_ignore_ascii_case(name);
    match TEMPORARY_ERRORS.iter().any(is_named) {
        true => temporary(error),
        false => error,
    }
}

/// Whether the node has closed the connection, because a line was too long for it.
pub(super) fn is_line_too_long(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref();
    refusal.is_some_and(|Refusal(reason)| reason == "maximum control line exceeded")
}

/// Whether the node has denied one message and keeps the connection.
pub(crate) fn is_denial(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref();
    refusal.is_some_and(|Refusal(reason)| reason.starts_with("Permissions Violation for Publish"))
}

/// Whether the client's role is the cause of [a denial](is_denial). The node explains all other causes.
pub(crate) fn is_forbidden(denial: &anyhow::Error) -> bool {
    let refusal = denial.downcast_ref();
    refusal.is_some_and(|Refusal(reason)| !reason.contains(": "))
}

/// Whether this message is the status 503, which means
/// that nobody is subscribed to a request's topic.
pub(crate) fn is_no_responders(message: &Message) -> bool {
    message.payload.is_empty() && message.headers.status() == Some("503")
}

impl BarrierReport {
    /// Continues a word such as `subscribed` with the nodes that have not confirmed. If all have, it names
    /// them only if `names_all` is set.
    pub(crate) fn describe(&self, ready: &str, names_all: bool) -> String {
        let Self { nodes, lacking } = self;
        let lacking = lacking.iter();
        let lacking = lacking.map(|UnconfirmedNode { node, why }| format!("{node} ({why})"));
        let lacking: Vec<_> = lacking.collect();
        match (&nodes[..], &lacking[..]) {
            (_, []) if !names_all => ready.to_owned(),
            ([], []) => format!("{ready} everywhere"),
            (nodes, []) => format!("{ready} everywhere ({})", nodes.join(", ")),
            (_, lacking) => format!("{ready}, but perhaps not on {}", lacking.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidings::Metadata;
    use tokio::io::{DuplexStream, duplex};

    use super::*;
    use crate::cli::client::retry::is_temporary;

    const INFO: &str = "INFO {\"max_payload\": 10}\r\n";

    /// Connects to a node that has sent this text. Returns the node's end of the connection.
    async fn client_of(says: &str) -> (anyhow::Result<Client>, DuplexStream) {
        let (near, mut far) = duplex(1 << 20);
        far.write_all(says.as_bytes()).await.unwrap();
        (Client::open(near).await, far)
    }

    /// Returns the error of a client whose node says this and then closes.
    async fn error_after(says: &str) -> anyhow::Error {
        let (client, node) = client_of(&format!("{INFO}{says}")).await;
        drop(node);
        client.unwrap().next().await.unwrap_err()
    }

    #[tokio::test]
    async fn an_error_says_how_the_connection_ended_and_whether_it_may_pass() {
        for (says, expected, may_pass) in [
            ("", "the node closed the connection", true),
            ("MS", "the connection ended within a message", true),
            (
                "MSG a 1 5\r\nsun",
                "the connection ended within a message",
                true,
            ),
            (
                "-ERR 'Slow Consumer'\r\n",
                "the node refuses: Slow Consumer",
                true,
            ),
            (
                "-ERR 'Authorization Violation'\r\n",
                "the node refuses: Authorization Violation",
                false,
            ),
        ] {
            let error = error_after(says).await;
            assert_eq!(error.to_string(), expected);
            assert_eq!(is_temporary(&error), may_pass, "{error}");
        }
        let refused = client_of("-ERR 'Maximum Connections Exceeded'\r\n").await.0;
        assert!(is_temporary(&refused.unwrap_err()));
        let refused = client_of("HTTP/1.1 400 Bad Request\r\n").await.0;
        assert!(!is_temporary(&refused.unwrap_err()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_asked_before_it_counts_as_gone() {
        let (client, mut node) = client_of(INFO).await;
        let mut client = client.unwrap();
        let answer_once = async {
            let mut asked = [0; 6];
            node.read_exact(&mut asked).await.unwrap();
            assert_eq!(&asked, b"PING\r\n");
            node.write_all(b"PONG\r\n").await.unwrap();
            node.read_exact(&mut asked).await.unwrap();
        };
        let (received, ()) = tokio::join!(client.next(), answer_once);
        let error = received.unwrap_err();
        assert_eq!(error.to_string(), "the node does not answer");
        assert!(is_temporary(&error));
    }

    #[tokio::test(start_paused = true)]
    async fn flush_waits_as_long_as_the_node_shows_life() {
        let (client, mut node) = client_of(INFO).await;
        let mut client = client.unwrap();
        let answer_late = async {
            for line in [INFO, INFO, INFO, "PONG\r\n"] {
                tokio::time::sleep(ANSWER_TIMEOUT / 2).await;
                node.write_all(line.as_bytes()).await.unwrap();
            }
        };
        tokio::join!(client.flush(), answer_late).0.unwrap();
        let error = client.flush().await.unwrap_err();
        assert_eq!(error.to_string(), "the node does not answer");
    }

    #[tokio::test]
    async fn a_payload_over_the_nodes_limit_is_not_sent() {
        let mut client = client_of(INFO).await.0.unwrap();
        let message = Message::new(Topic::parse("a").unwrap(), "eleven bytes");
        let error = client.publish(&message).await.unwrap_err().to_string();
        assert_eq!(
            error,
            "payload and headers have 12 bytes, the limit (payload_bytes_max) is 10; \
             raise that setting, or send the data as a stream"
        );
    }

    #[tokio::test]
    async fn metadata_precedes_its_subscription() {
        let expected = "HPUB $TIDINGS.presence.a 40 47\r\n\
            NATS/1.0\r\nTidings-Subscription: next\r\n\r\n{\"n\":1}\r\nSUB a 1\r\n";
        let pattern = Pattern::parse("a").unwrap();
        let metadata = Metadata::parse(r#"{"n":1}"#).unwrap();
        let (client, mut node) = client_of(INFO).await;
        let mut client = client.unwrap();
        let subscribed = client.subscribe_with(&pattern, None, &metadata, None).await;
        subscribed.unwrap();
        client.send().await.unwrap();
        drop(client);
        let mut sent = String::new();
        node.read_to_string(&mut sent).await.unwrap();
        assert_eq!(sent, expected);
    }

    #[test]
    fn barrier_result_names_nodes_without_the_subscription() {
        let told = |answer: &str| {
            let report: BarrierReport = serde_json::from_str(answer).unwrap();
            report.describe("subscribed", true)
        };
        assert_eq!(
            told(r#"{"everywhere": true, "nodes": ["n2", "n3"]}"#),
            "subscribed everywhere (n2, n3)"
        );
        assert_eq!(
            told(r#"{"everywhere": true, "nodes": []}"#),
            "subscribed everywhere"
        );
        let lacking = r#"{"everywhere": false, "nodes": ["n2"],
            "lacking": [{"node": "n3", "why": "no link"}]}"#;
        assert_eq!(told(lacking), "subscribed, but perhaps not on n3 (no link)");
    }
}
