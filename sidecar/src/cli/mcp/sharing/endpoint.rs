//! The connection of a sharer or a caller to its node, which it restores when it is lost.

use std::collections::HashSet;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail, ensure};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use serde_json::Value;
use tidings::{Message, Metadata, Pattern};
use tidings_servers::api::{ErrorAnswer, WatchAnswer};
use tidings_servers::mcp_json::parse_answer;
use tidings_servers::sharing::caller::Link;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::channel::{Channel, Frame, Kind};
use super::roster::{CALLER, Load, PeerId, Roster, SHARER, topic};
use super::wire::{self, Head, NodeInfo};
pub(super) use super::wire::{Remote, UNVERIFIED};
use crate::cli::client::connection::{Client, is_denial, is_forbidden};
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, temporary};
use crate::cli::mcp::starter::{self, Starter};
use crate::cli::output;

pub(super) struct Endpoint {
    pub(super) roster: Roster,
    /// `None` until there is a connection, and the roster is complete.
    pub(super) node: Option<NodeInfo>,
    /// Only a sharer has a load.
    pub(super) load: watch::Sender<Option<Load>>,
    connection: LocalBoxFuture<'static, anyhow::Result<()>>,
    /// While the queue is full, data waits in its channel, and other frames are dropped.
    outgoing: mpsc::Sender<(Remote, Frame)>,
    /// A full queue pauses the reading from the node.
    incoming: mpsc::Receiver<Incoming>,
    tick_at: Instant,
}

pub(super) enum Event {
    Frame(Remote, Frame),
    /// Comes regularly, with the members that have ended since the last time.
    Tick(Vec<String>),
    /// The roster or the connection has changed.
    Changed,
}

enum Incoming {
    Connected(NodeInfo),
    Lost,
    Change(WatchAnswer),
    Frame(Remote, Frame),
}

struct Connection {
    name: String,
    id: PeerId,
    own_side: &'static str,
    other_side: &'static str,
    refuses_open_node: bool,
    load: watch::Receiver<Option<Load>>,
    outgoing: mpsc::Receiver<(Remote, Frame)>,
    incoming: mpsc::Sender<Incoming>,
}

impl Endpoint {
    pub(super) fn new(
        args: ClientArgs,
        name: String,
        load: Option<Load>,
        refuses_open_node: bool,
    ) -> Self {
        let (own_side, other_side) = load.map_or((CALLER, SHARER), |_| (SHARER, CALLER));
        let load = watch::Sender::new(load);
        let (outgoing, to_send) = mpsc::channel(8192);
        let (received, incoming) = mpsc::channel(64);
        let connection = Connection {
            name,
            id: rand::random(),
            own_side,
            other_side,
            refuses_open_node,
            load: load.subscribe(),
            outgoing: to_send,
            incoming: received,
        };
        Self {
            roster: Roster::default(),
            node: None,
            load,
            connection: connection.run(args).fuse().boxed_local(),
            outgoing,
            incoming,
            tick_at: Instant::now(),
        }
    }

    /// Drives the connection. Dropping the future loses nothing. An error is final.
    pub(super) async fn next(&mut self) -> anyhow::Result<Event> {
        let incoming = tokio::select! {
            Err(error) = &mut self.connection => {
                self.node = None;
                return Err(error);
            }
            Some(incoming) = self.incoming.recv() => incoming,
            () = sleep_until(self.tick_at) => {
                // The scheduled time, so that a pause of this process does not count as waiting.
                let ended = self.roster.take_ended(self.tick_at);
                self.tick_at = Instant::now() + TICK;
                return Ok(Event::Tick(ended));
            }
        };
        match incoming {
            Incoming::Frame(..) if self.node.is_none() => {}
            Incoming::Frame(remote, frame) => return Ok(Event::Frame(remote, frame)),
            Incoming::Change(change) => self.roster.apply(change, Instant::now()),
            Incoming::Connected(node) => self.node = Some(node),
            Incoming::Lost => {
                self.node = None;
                self.roster = Roster::default();
            }
        }
        Ok(Event::Changed)
    }

    pub(super) fn reaches(&self, remote: &Remote) -> bool {
        self.roster.has(&remote.member, remote.id)
    }

    /// Sends the remaining frames, and leaves.
    pub(super) async fn close(self) {
        drop((self.outgoing, self.incoming));
        if self.node.is_some() {
            let _ = timeout(Duration::from_secs(1), self.connection).await;
        }
    }
}

impl Link for Endpoint {
    fn node(&self) -> Option<NodeInfo> {
        self.node
    }

    fn roster(&self) -> &Roster {
        &self.roster
    }

    fn unix_time(&self) -> Duration {
        UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn control(&self, to: &Remote, session: u64, kind: Kind) {
        let _ = self
            .outgoing
            .try_send((to.clone(), Frame::control(session, kind)));
    }

    /// Sends the frames that are due.
    fn transmit(&self, to: &Remote, channel: &mut Channel, now: Instant) {
        let Some(node) = self.node else { return };
        let bytes_max = if self.reaches(to) {
            node.data_bytes_max
        } else {
            0
        };
        while let Ok(permit) = self.outgoing.try_reserve()
            && let Some(frame) = channel.next_frame(bytes_max, now)
        {
            permit.send((to.clone(), frame));
        }
    }
}

impl Connection {
    async fn run(mut self, mut args: ClientArgs) -> anyhow::Result<()> {
        let starter = args.is_local()?.then(Starter::new);
        if let Some(starter) = &starter {
            args.move_to(starter.start(false).await?.client);
        }
        let mut failover = Failover::new(args, RetryArgs::default());
        let verb = if self.own_side == SHARER {
            "share"
        } else {
            "use"
        };
        let failure = format!("cannot {verb} `{}`", self.name);
        loop {
            let (server, mut client, member) = tokio::select! {
                joined = failover.connect(async |client| self.join(client).await) => joined.map_err(explain_denial).context(failure.clone())?,
                never = restart_after_crash(starter.as_ref()) => match never {},
            };
            let Err(error) = self.exchange(&mut client, &member).await else {
                return Ok(());
            };
            let _ = self.incoming.send(Incoming::Lost).await;
            failover
                .lose(&server, &client, error)
                .context(failure.clone())?;
        }
    }

    fn own_topic(&self) -> anyhow::Result<Pattern> {
        Ok(topic(&self.name, self.own_side, self.id).parse()?)
    }

    /// Returns the present load of a sharer. A caller has no metadata.
    fn metadata(&self) -> anyhow::Result<Metadata> {
        let Some(load) = *self.load.borrow() else {
            return Ok(Metadata::default());
        };
        Ok(Metadata::parse(&serde_json::to_string(&load)?)?)
    }

    /// Subscribes, begins to watch the other side, and returns the own member id.
    async fn join(&self, client: &mut Client) -> anyhow::Result<String> {
        client.flush().await?;
        ensure!(
            !(self.refuses_open_node && client.admits_anybody()),
            "the node admits anybody without credentials, who could then call this server with your rights; \
             remove its anonymous identity, or pass --allow-unverified"
        );
        client.ask_for_senders().await?;
        let own = self.own_topic()?;
        let before = members(client, &own).await?;
        client
            .subscribe_with(&own, None, &self.metadata()?, None)
            .await?;
        let after = members(client, &own).await?;
        let [member] = after.difference(&before).collect::<Vec<_>>()[..] else {
            return Err(temporary(anyhow!("another client has subscribed to {own}")));
        };
        let others = topic(&self.name, self.other_side, "*").parse()?;
        client.watch(&others).await?;
        client.flush().await?;
        Ok(member.clone())
    }

    /// Passes frames until the endpoint closes or the connection fails.
    async fn exchange(&mut self, client: &mut Client, member: &str) -> anyhow::Result<()> {
        let node = NodeInfo::new(client.has_identities(), client.payload_bytes_max());
        loop {
            tokio::select! {
                received = client.next() => match received {
                    Ok(message) => if let Some(incoming) = decode(&message)? {
                        let is_complete = matches!(incoming, Incoming::Change(WatchAnswer::Snapshot { more: false, .. }));
                        let _ = self.incoming.send(incoming).await;
                        if is_complete {
                            let _ = self.incoming.send(Incoming::Connected(node)).await;
                        }
                    },
                    // For example, the member has just left. A channel repairs such a loss.
                    Err(error) if is_denial(&error) && !is_forbidden(&error) => tracing::warn!("{error:#}"),
                    Err(error) => return Err(error),
                },
                outgoing = self.outgoing.recv() => match outgoing {
                    Some((to, frame)) => client.publish(&self.encode(member, &to, frame)?).await?,
                    None => return client.flush().await,
                },
                Ok(()) = self.load.changed() => client.update(&self.own_topic()?, &self.metadata()?).await?,
            }
            if self.outgoing.is_empty() {
                client.send().await?;
            }
        }
    }

    fn encode(&self, member: &str, to: &Remote, frame: Frame) -> anyhow::Result<Message> {
        let head = Head {
            from: self.id,
            member: member.to_owned(),
            frame,
        };
        wire::encode(&head, &topic(&self.name, self.other_side, to.id), to)
    }
}

/// A role allows names, so a mistyped name shows as a denied topic.
fn explain_denial(error: anyhow::Error) -> anyhow::Error {
    match is_forbidden(&error) && error.to_string().contains("Permissions Violation") {
        true => error.context("the name is mistyped, or your role does not allow this for it"),
        false => error,
    }
}

/// Ignores what it does not understand. Fails if the node has ended the watch.
fn decode(message: &Message) -> anyhow::Result<Option<Incoming>> {
    let payload = &message.payload;
    if message.topic.as_str().starts_with("_INBOX.") {
        if let Ok(ErrorAnswer { error }) = serde_json::from_slice(payload) {
            // The answer has no code that would tell a missing permission from an overload.
            ensure!(
                !error.contains("may not see"),
                "{error}; with a signed token, use the node's URL /mcp/NAME instead"
            );
            return Err(temporary(anyhow!(error)));
        }
        return Ok(parse_answer(payload).ok().map(Incoming::Change));
    }
    let frame = wire::decode(&message.headers, payload);
    Ok(frame.map(|(remote, frame)| Incoming::Frame(remote, frame)))
}

async fn members(client: &mut Client, topic: &Pattern) -> anyhow::Result<HashSet<String>> {
    let request = Message::new(format!("$TIDINGS.members.{topic}").parse()?, "");
    let answer = client.ask(request, Duration::ZERO).await;
    let answer: Value = answer.map_err(|error| {
        // These answers have no code that would tell them from a missing permission.
        let text = error.to_string();
        match text.starts_with("too many requests") || text.ends_with("is stopping") {
            true => temporary(error),
            false => error,
        }
    })?;
    let Some(members) = answer["members"].as_array() else {
        bail!("the node does not list the members of {topic}");
    };
    let ids = members.iter().filter_map(|one| one["member"].as_str());
    Ok(ids.map(str::to_owned).collect())
}

async fn restart_after_crash(starter: Option<&Starter>) -> ! {
    loop {
        sleep(Duration::from_secs(2)).await;
        if let Some(starter) = starter
            && starter::is_crashed_or_running().await
            && let Err(error) = starter.start(true).await
        {
            output::write_stderr(format_args!("{error:#}"));
        }
    }
}

const TICK: Duration = Duration::from_millis(100);
