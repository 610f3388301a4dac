//! Subscriptions that outlive their connections, as those of NATS clients do.
//!
//! A subscriber waits for a node that does not answer yet. When it loses its connection, it
//! subscribes again, at its own node or at another one that this node has named. It catches up
//! on topics with a history. Other messages that are published in between are lost to it, and it says so.
//!
//! A subscriber that is stopped unsubscribes, and hands out the messages that were under way. It
//! may still answer them, but waits for no node any more.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use tidings::history::{Cursor, Notice, Start};
use tidings::{Message, Metadata, Pattern, QueueGroup};
use tidings_servers::address::Address;
use tokio_util::sync::CancellationToken;

use crate::cli::client::connection::{Client, is_denial, is_line_too_long};
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, is_temporary, temporary};
use crate::cli::output;

/// The subscription to make at each node.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) patterns: Vec<Pattern>,
    /// Where each of the patterns is in the history. Empty if the subscription does not follow it.
    pub(crate) starts: Vec<Start>,
    pub(crate) queue: Option<QueueGroup>,
    /// The metadata of the memberships.
    pub(crate) metadata: Metadata,
    /// Whether the headers of each message name its sender.
    pub(crate) senders: bool,
    /// How long to wait until all nodes know the subscription.
    pub(crate) barrier_timeout: Duration,
    /// Whether to fail if the node refuses the barrier, and to name the nodes that have confirmed it.
    pub(crate) requires_barrier: bool,
    /// Tells the user that the subscription is active.
    pub(crate) ready: &'static str,
    pub(crate) retry: RetryArgs,
}

/// A subscription at one node at a time.
#[derive(Debug)]
pub(crate) struct Subscriber {
    failover: Failover,
    subscription: Subscription,
    /// `None` while there is no connection.
    connection: Option<(Address, Client)>,
    stop: CancellationToken,
    /// The size of the largest message that the last node takes.
    payload_bytes_max: usize,
    was_connected: bool,
    /// Messages that arrived before they were asked for, up to about [`WAITING_BYTES_MAX`].
    waiting: VecDeque<Message>,
}

/// Reading pauses while this many bytes are buffered. Further messages then wait at the node, which
/// ends the connection or drops messages when its mailbox for this client is full.
const WAITING_BYTES_MAX: usize = 64 << 20;
pub(crate) const GAP: &str = "messages may be missing here, because the history does not have them";

const NOT_CONNECTED: &str = "an answer is lost: there is no connection";
/// The memory that a waiting message takes in addition to its payload and headers.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

impl Subscriber {
    /// Subscribes as soon as a node answers, until `stop` is cancelled.
    pub(crate) async fn start(
        args: ClientArgs,
        subscription: Subscription,
        stop: CancellationToken,
    ) -> anyhow::Result<Self> {
        let mut subscriber = Self {
            failover: Failover::new(args, subscription.retry),
            subscription,
            connection: None,
            stop,
            payload_bytes_max: 0,
            was_connected: false,
            waiting: VecDeque::new(),
        };
        subscriber.client().await?;
        Ok(subscriber)
    }

    /// Waits for the next message. Returns none after the last one of a stopped subscriber.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Message>> {
        if self.waiting.is_empty() {
            self.receive().await?;
        }
        Ok(self.waiting.pop_front())
    }

    /// Records the cursor of a message or a notice, and queues a message for the caller.
    fn take(&mut self, message: Message) {
        let Subscription {
            patterns, starts, ..
        } = &mut self.subscription;
        if let Some(cursor) = message
            .cursor()
            .and_then(|cursor| cursor.parse::<Cursor>().ok())
        {
            for (_, start) in patterns
                .iter()
                .zip(starts)
                .filter(|(pattern, _)| cursor.is_for(pattern))
            {
                *start = Start::After(cursor.clone());
            }
        }
        match message.notice() {
            None => self.waiting.push_back(message),
            Some(Notice::Gap) => output::write_stderr(GAP),
            Some(_) => {}
        }
    }

    /// Adds at least one message to those that wait. Returns false if no more will come.
    async fn receive(&mut self) -> anyhow::Result<bool> {
        let (stop, before) = (self.stop.clone(), self.waiting.len());
        while self.waiting.len() == before {
            let Some(client) = self.client().await? else {
                return Ok(false);
            };
            let received = match stop.run_until_cancelled(client.next()).await {
                Some(received) => received.map(Some),
                None => client.drain().await,
            };
            match received {
                Ok(Some(message)) => self.take(message),
                Ok(None) => return Ok(false),
                Err(error) => self.recover(error)?,
            }
        }
        Ok(true)
    }

    /// Publishes a message and waits until a node has taken it. If the
    /// connection ends before the node confirms that, the message is sent again.
    pub(crate) async fn publish(&mut self, message: &Message) -> anyhow::Result<()> {
        while let Some(client) = self.client().await? {
            let published = match client.publish(message).await {
                Ok(()) => client.flush().await,
                failed => failed,
            };
            match published {
                Ok(()) => return Ok(()),
                Err(error) if is_temporary(&error) => self.lose(error)?,
                Err(error) => return self.recover(error),
            }
        }
        output::write_stderr(NOT_CONNECTED);
        Ok(())
    }

    /// Sends an answer once, and reports if it is lost. Waiting for a confirmation would move all
    /// messages that wait at the node into this process.
    pub(crate) async fn answer(&mut self, message: &Message) -> anyhow::Result<()> {
        let Some(client) = self.client().await? else {
            output::write_stderr(NOT_CONNECTED);
            return Ok(());
        };
        let sent = match client.publish(message).await {
            Ok(()) => client.send().await,
            failed => failed,
        };
        sent.or_else(|error| self.lose(error.context("an answer is lost")))
    }

    /// Waits until the node has all [answers](Self::answer).
    pub(crate) async fn finish(mut self) -> anyhow::Result<()> {
        match &mut self.connection {
            Some((_, client)) => client.flush().await,
            None => Ok(()),
        }
    }

    /// Returns the size of the largest message that the node takes.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        let client = self.connection.as_ref().map(|(_, client)| client);
        client.map_or(self.payload_bytes_max, Client::payload_bytes_max)
    }

    /// Waits until `work` is done. In the meantime, keeps the connection alive and arriving
    /// messages for later. If the subscription fails for good, `work` is still completed.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        let mut work = pin!(work);
        tokio::select! {
            result = &mut work => Ok(result),
            Err(error) = self.gather() => {
                work.await;
                Err(error)
            }
        }
    }

    /// Keeps arriving messages, as far as there is room. Returns if the subscription fails, or if a
    /// stopped subscriber has no connection.
    async fn gather(&mut self) -> anyhow::Result<()> {
        let size = |message: &Message| message.size_bytes() + MESSAGE_OVERHEAD_BYTES;
        let mut bytes: usize = self.waiting.iter().map(size).sum();
        loop {
            if bytes >= WAITING_BYTES_MAX {
                // After a stop, only the node's mailbox for this client is left to read.
                self.stop.cancelled().await;
            }
            if !self.receive().await? {
                break;
            }
            bytes += self.waiting.back().map_or(0, size);
        }
        // The node closes a connection that leaves its pings unanswered.
        while let Some((_, client)) = &mut self.connection {
            match client.next().await {
                Ok(message) => self.take(message),
                Err(error) => self.recover(error)?,
            }
        }
        Ok(())
    }

    /// Handles an error of the connection. A denied answer leaves it usable. An answer on an
    /// overlong reply topic closes it. The subscriber then reconnects, so that a requester cannot
    /// end the command.
    fn recover(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        if is_line_too_long(&error) {
            return self.lose(temporary(error));
        }
        if !is_denial(&error) {
            return self.lose(error);
        }
        output::write_stderr(format_args!("an answer is lost: {error:#}"));
        Ok(())
    }

    /// Gives up the connection after an error. Returns the error if no other connection can help.
    fn lose(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let Some((server, mut client)) = self.connection.take().filter(|_| is_temporary(&error))
        else {
            return Err(error);
        };
        self.payload_bytes_max = client.payload_bytes_max();
        for message in std::mem::take(&mut client.early) {
            self.take(message);
        }
        self.failover.lose(&server, &client, error)
    }

    /// Returns the connection. If there is none, tries all nodes until one takes the subscription.
    /// Returns none if the subscriber is stopped before that.
    async fn client(&mut self) -> anyhow::Result<Option<&mut Client>> {
        if self.connection.is_none() {
            let stop = self.stop.clone();
            self.connection = stop.run_until_cancelled(self.connect()).await.transpose()?;
        }
        Ok(self.connection.as_mut().map(|(_, client)| client))
    }

    async fn connect(&mut self) -> anyhow::Result<(Address, Client)> {
        let is_first = !self.was_connected;
        let subscribe = async |client: &mut Client| self.subscription.open(client, is_first).await;
        let (server, client, report) = self.failover.connect(subscribe).await?;
        let starts = &self.subscription.starts;
        let has_cursors =
            !starts.is_empty() && starts.iter().all(|start| matches!(start, Start::After(_)));
        match std::mem::replace(&mut self.was_connected, true) {
            true if has_cursors && client.is_tidings() => {
                output::write_stderr(format_args!("{report}, now at {server}; catching up"))
            }
            true => output::write_stderr(format_args!(
                "{report}, now at {server}; messages published in between may be missing"
            )),
            false => output::write_stderr(report),
        }
        Ok((server, client))
    }
}

impl Subscription {
    /// Subscribes on a new connection, and returns what to tell the user.
    async fn open(&self, client: &mut Client, is_first: bool) -> anyhow::Result<String> {
        if is_first && self.starts.iter().any(|start| *start != Start::Now) {
            client.require("a history")?;
        }
        if self.senders {
            client.ask_for_senders().await?;
        }
        for (index, pattern) in self.patterns.iter().enumerate() {
            let start = self.starts.get(index).filter(|_| client.is_tidings());
            let queue = self.queue.as_ref();
            client
                .subscribe_with(pattern, queue, &self.metadata, start)
                .await?;
        }
        client.flush().await?;
        let ready = self.ready;
        if !self.requires_barrier && !client.is_tidings() {
            return Ok(ready.to_owned());
        }
        match client.barrier(self.barrier_timeout).await {
            Ok(report) => Ok(report.describe(ready, self.requires_barrier)),
            Err(error) if self.requires_barrier || is_temporary(&error) => Err(error),
            Err(error) => Ok(format!(
                "{ready}, but perhaps not yet on other nodes, because the barrier failed: {error:#}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tidings::Topic;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;
    use crate::cli::client::connection::ANSWER_TIMEOUT;

    /// A node that a test plays. It accepts one client after the other.
    struct FakeNode {
        listener: TcpListener,
        /// The addresses that it names in INFO.
        others: Vec<SocketAddr>,
    }

    /// The node's end of a connection.
    struct FakeConnection(BufReader<TcpStream>);

    impl FakeNode {
        async fn start(others: &[SocketAddr]) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let others = others.to_vec();
            Self { listener, others }
        }

        fn addr(&self) -> SocketAddr {
            self.listener.local_addr().unwrap()
        }

        /// Accepts a client and names the other nodes.
        async fn greet(&self) -> FakeConnection {
            let (stream, _) = self.listener.accept().await.unwrap();
            let mut connection = FakeConnection(BufReader::new(stream));
            let info = serde_json::json!({ "max_payload": 99, "connect_urls": self.others });
            connection.say(&format!("INFO {info}\r\n")).await;
            connection
        }

        /// Accepts a client and its subscriptions.
        async fn accept(&self) -> FakeConnection {
            let mut connection = self.greet().await;
            connection.expect("PING").await;
            connection.say("PONG\r\n").await;
            connection
        }
    }

    impl FakeConnection {
        async fn say(&mut self, text: &str) {
            self.0.write_all(text.as_bytes()).await.unwrap();
        }

        /// Reads until a line that begins with this text.
        async fn expect(&mut self, text: &str) {
            let mut line = String::new();
            while !line.starts_with(text) {
                line.clear();
                assert!(self.0.read_line(&mut line).await.unwrap() > 0, "no {text}");
            }
        }
    }

    fn subscriber(server: SocketAddr) -> impl Future<Output = anyhow::Result<Subscriber>> {
        let subscription = Subscription {
            patterns: vec![Pattern::parse("a").unwrap()],
            starts: Vec::new(),
            queue: None,
            metadata: Metadata::default(),
            senders: false,
            barrier_timeout: Duration::ZERO,
            requires_barrier: false,
            ready: "subscribed",
            retry: RetryArgs::default(),
        };
        let args = ClientArgs::for_test(&server.to_string());
        Subscriber::start(args, subscription, CancellationToken::new())
    }

    async fn payload(subscriber: &mut Subscriber) -> String {
        let message = subscriber.next().await.unwrap().unwrap();
        String::from_utf8(message.payload.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn a_lost_subscriber_goes_to_another_node_that_its_node_has_named() {
        let second = FakeNode::start(&[]).await;
        let first = FakeNode::start(&[second.addr()]).await;
        let (subscriber, mut connection) = tokio::join!(subscriber(first.addr()), first.accept());
        let mut subscriber = subscriber.unwrap();
        connection.say("MSG a 1 3\r\none\r\n").await;
        drop(connection);
        assert_eq!(payload(&mut subscriber).await, "one");
        let serve = async {
            drop(first.listener.accept().await);
            let mut connection = second.accept().await;
            connection.say("MSG a 1 3\r\ntwo\r\n").await;
            connection
        };
        let (two, mut connection) = tokio::join!(payload(&mut subscriber), serve);
        assert_eq!(two, "two");
        connection.say("-ERR 'Authorization Violation'\r\n").await;
        let error = subscriber
            .next()
            .await
            .unwrap_err()
            .root_cause()
            .to_string();
        assert_eq!(error, "the node refuses: Authorization Violation");
    }

    #[tokio::test]
    async fn a_full_node_sends_its_subscriber_to_another_one() {
        let second = FakeNode::start(&[]).await;
        let first = FakeNode::start(&[second.addr()]).await;
        let serve = async {
            let mut connection = first.greet().await;
            let full = "-ERR 'maximum connections exceeded'\r\n";
            connection.say(full).await;
            second.accept().await
        };
        let (subscriber, _connection) = tokio::join!(subscriber(first.addr()), serve);
        assert_eq!(
            subscriber.unwrap().connection.unwrap().0.port,
            second.addr().port()
        );
    }

    #[tokio::test]
    async fn a_subscriber_at_work_answers_pings_and_keeps_messages_in_order() {
        let node = FakeNode::start(&[]).await;
        let (subscriber, mut connection) = tokio::join!(subscriber(node.addr()), node.accept());
        let mut subscriber = subscriber.unwrap();
        // The work is done only when the node has its answer, and then again on a new connection.
        let work = async {
            connection.say("MSG a 1 1\r\n1\r\nPING\r\n").await;
            connection.expect("PONG").await;
            drop(connection);
            let mut connection = node.accept().await;
            connection.say("MSG a 1 1\r\n2\r\nPING\r\n").await;
            connection.expect("PONG").await;
            connection
        };
        let worked = timeout(3 * ANSWER_TIMEOUT, subscriber.during(work)).await;
        let mut connection = worked.expect("pings are answered").unwrap();
        connection.say("MSG a 1 1\r\n3\r\n").await;
        for expected in ["1", "2", "3"] {
            assert_eq!(payload(&mut subscriber).await, expected);
        }
    }

    #[tokio::test]
    async fn an_answer_that_no_node_has_confirmed_is_sent_again() {
        let node = FakeNode::start(&[]).await;
        let (subscriber, mut connection) = tokio::join!(subscriber(node.addr()), node.accept());
        let mut subscriber = subscriber.unwrap();
        let answer = Message::new(Topic::parse("back").unwrap(), "sunny");
        let serve = async {
            connection.expect("PUB back 5").await;
            drop(connection);
            let mut connection = node.accept().await;
            connection.expect("PUB back 5").await;
            connection.expect("PING").await;
            connection.say("PONG\r\n").await;
            connection
        };
        let (published, mut connection) = tokio::join!(subscriber.publish(&answer), serve);
        published.unwrap();
        drop(subscriber);
        assert_eq!(
            connection.0.read(&mut [0; 9]).await.unwrap(),
            0,
            "it is sent once"
        );
    }

    #[tokio::test]
    async fn an_answer_that_the_next_connection_may_not_send_ends_nothing() {
        let node = FakeNode::start(&[]).await;
        let (subscriber, connection) = tokio::join!(subscriber(node.addr()), node.accept());
        let mut subscriber = subscriber.unwrap();
        drop(connection);
        let answer = Message::new(Topic::parse("back").unwrap(), "late");
        let serve = async {
            let mut connection = node.accept().await;
            connection.expect("PING").await;
            let denial = "-ERR 'Permissions Violation for Publish to \"back\"'\r\n";
            connection.say(denial).await;
            connection.say("PONG\r\nMSG a 1 4\r\nnext\r\n").await;
            connection
        };
        let (published, _connection) = tokio::join!(subscriber.publish(&answer), serve);
        published.unwrap();
        assert_eq!(payload(&mut subscriber).await, "next");
    }
}
