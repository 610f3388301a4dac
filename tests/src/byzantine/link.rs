use std::fmt;

use anyhow::{Result, anyhow, bail, ensure};
use quinn::{Connection, ConnectionError, RecvStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::codec::{GossipMessage, Run, varint};
use crate::in_time;

/// A link from a Byzantine member to a node. Dropping it closes it.
#[derive(Debug)]
pub struct ByzantineLink {
    connection: Connection,
    frames: mpsc::Sender<Vec<u8>>,
    gossip: mpsc::Receiver<GossipMessage>,
    _tasks: JoinSet<()>,
}

/// A node has closed the link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    /// The close code.
    pub code: u64,
    /// The reason as text.
    pub reason: String,
}

impl ByzantineLink {
    async fn end(&self) -> anyhow::Error {
        match self.closed().await {
            Ok(Some(closed)) => closed.into(),
            Ok(None) => anyhow!("the node reset the stream"),
            Err(other) => other,
        }
    }
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "closed with {}: {}", self.code, self.reason)
    }
}

impl std::error::Error for Closed {}

impl Closed {
    /// Returns whether the node closed it for a protocol violation.
    pub fn is_violation(&self) -> bool {
        self.code == VIOLATION
    }
}

impl ByzantineLink {
    /// Exchanges Hello messages on a connection that it has dialled, as this incarnation and
    /// with this link number. The node gets these bytes on its change stream.
    pub(super) async fn open(
        connection: Connection,
        run: &Run,
        number: u64,
        changes: Vec<u8>,
    ) -> Result<Self> {
        let (mut send, mut receive) = connection.open_bi().await?;
        send.write_all(&frame(HELLO, &hello(run, number)?)).await?;
        let (kind, _) = in_time("a Hello", read(&mut receive)).await??;
        ensure!(kind == HELLO, "expected a Hello, received kind {kind}");
        send.write_all(&frame(READY, &[])).await?;
        let (frames, mut to_write) = mpsc::channel::<Vec<u8>>(QUEUE);
        let (received, gossip) = mpsc::channel(QUEUE);
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            while let Some(frame) = to_write.recv().await {
                if send.write_all(&frame).await.is_err() {
                    break;
                }
            }
        });
        let answers = frames.clone();
        tasks.spawn(async move {
            while let Ok((kind, body)) = read(&mut receive).await {
                // A node sends its next long answer only after a question has shown that the last one has arrived.
                if let (ASK, Some(number)) = (kind, body.get(..8)) {
                    let _ = answers.send(frame(ANSWER, number)).await;
                }
                // A full queue drops messages, so that the node can continue to send.
                if kind == GOSSIP
                    && let Ok(message) = GossipMessage::parse(&body)
                {
                    let _ = received.try_send(message);
                }
            }
        });
        let followed = connection.clone();
        tasks.spawn(async move {
            while let Ok((mut send, mut confirmations)) = followed.accept_bi().await {
                let _ = send.write_all(&changes).await;
                while let Ok(Some(_)) = confirmations.read_chunk(usize::MAX, true).await {}
            }
        });
        let lanes = connection.clone();
        let control = frames.clone();
        tasks.spawn(async move {
            let mut open = JoinSet::new();
            while let Ok(lane) = lanes.accept_uni().await {
                open.spawn(discard_lane(lane, control.clone()));
            }
        });
        Ok(Self {
            connection,
            frames,
            gossip,
            _tasks: tasks,
        })
    }

    /// Sends a gossip message. Waits while the node does not read.
    pub async fn send(&self, message: &[u8]) -> Result<()> {
        let frame = frame(GOSSIP, message);
        match self.frames.send(frame).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.end().await),
        }
    }

    /// Returns the next gossip message of the node.
    pub async fn receive(&mut self) -> Result<GossipMessage> {
        match self.gossip.recv().await {
            Some(message) => Ok(message),
            None => Err(self.end().await),
        }
    }

    /// Returns whether the link is still open.
    pub fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Waits until the node closes the link. Returns `None` if the packet with the reason was lost.
    pub async fn closed(&self) -> Result<Option<Closed>> {
        match in_time("the node closes the link", self.connection.closed()).await? {
            ConnectionError::Reset => Ok(None),
            error => Closed::of(&error).map(Some),
        }
    }
}

impl Closed {
    /// Extracts the reason that a node gave when it closed this connection.
    pub(super) fn of(error: &ConnectionError) -> Result<Self> {
        match error {
            ConnectionError::ApplicationClosed(close) => Ok(Self {
                code: close.error_code.into_inner(),
                reason: String::from_utf8_lossy(&close.reason).into_owned(),
            }),
            other => bail!("the node did not close the link: {other}"),
        }
    }
}

/// Reads a lane and confirms its bytes, so that the node can continue to send.
async fn discard_lane(mut lane: RecvStream, control: mpsc::Sender<Vec<u8>>) -> Result<()> {
    let mut header = [0; LANE_HEADER_BYTES];
    lane.read_exact(&mut header).await?;
    let mut bytes = 0;
    while let Some(chunk) = lane.read_chunk(usize::MAX, true).await? {
        bytes += chunk.bytes.len() as u64;
        let body = [&header[..1], &bytes.to_be_bytes()].concat();
        control.send(frame(CONFIRM, &body)).await?;
    }
    Ok(())
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(1 + body.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes(), &[kind][..], body].concat()
}

async fn read(stream: &mut RecvStream) -> Result<(u8, Vec<u8>)> {
    let mut head = [0; 5];
    stream.read_exact(&mut head).await?;
    let [a, b, c, d, kind] = head;
    let length = u32::from_be_bytes([a, b, c, d]);
    let mut body = vec![0; length.saturating_sub(1) as usize];
    stream.read_exact(&mut body).await?;
    Ok((kind, body))
}

fn hello(run: &Run, number: u64) -> Result<Vec<u8>> {
    let std::net::SocketAddr::V4(addr) = run.addr else {
        bail!("a Byzantine member needs an IPv4 address");
    };
    let lanes = 1;
    Ok([
        PROTOCOL.to_be_bytes().to_vec(),
        varint(run.incarnation),
        [&[0], &addr.ip().octets()[..]].concat(),
        varint(addr.port().into()),
        vec![lanes],
        varint(run.incarnation),
        varint(number),
    ]
    .concat())
}

const PROTOCOL: u16 = 13;
const HELLO: u8 = 1;
const READY: u8 = 2;
const GOSSIP: u8 = 3;
const ASK: u8 = 7;
const ANSWER: u8 = 8;
const CONFIRM: u8 = 10;
const LANE_HEADER_BYTES: usize = 25;
const VIOLATION: u64 = 6;
/// The number of messages that may wait in each direction.
const QUEUE: usize = 64;
