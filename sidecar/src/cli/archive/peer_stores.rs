//! Fetches the stores of jobs of a node's peers, for a backup of the whole cluster. All other data is on every node.
//!
//! A peer takes a backup of its store, and sends it in compressed pieces, one for each call. Nodes may read each
//! other's jobs anyway. No peer sends its settings or keys.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::iter;
use serde::{Deserialize, Serialize};
use tidings::backup::BackupFile;
use tidings::gateway::{Call, CallBody};
use tidings::jobs::JobState;
use tidings::view::NodeRun;
use tidings::{Node, NodeId};
use tidings_servers::api::remaining_peers;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cli::node_files::JOBS;

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Asks whether the peer could send its store.
    Check,
    /// Takes the backup. The answer is its size in 8 bytes, which is 0 without a store.
    Open,
    /// The answer is the next piece, which begins at this offset.
    Read(u64),
    Close,
}

/// A byte that is 0 for success, and then the answer or the text of the error.
struct Answer(Result<Bytes, String>);

/// The store of a peer. Reading it blocks.
pub(super) struct PeerStore<'a> {
    node: &'a Node,
    peer: &'a NodeRun,
    pub(super) bytes: u64,
    fetched: u64,
    piece: Cursor<Vec<u8>>,
}

/// The backup that a peer is fetching from this node.
struct Transfer {
    peer: NodeId,
    file: BackupFile,
    sent: u64,
}

impl Call for Request {
    const NAME: &str = "backup";
    const BYTES_MAX: usize = 2 * PIECE_BYTES;
    type Answer = Answer;
}

impl CallBody for Answer {
    fn to_body(&self) -> Bytes {
        match &self.0 {
            Ok(bytes) => [&[0], &bytes[..]].concat().into(),
            Err(text) => [&[1], text.as_bytes()].concat().into(),
        }
    }

    fn from_body(body: Bytes) -> Option<Self> {
        Some(Self(match body.split_first()? {
            (0, _) => Ok(body.slice(1..)),
            (_, text) => Err(String::from_utf8_lossy(text)
                .chars()
                .take(ERROR_CHARS_MAX)
                .collect()),
        }))
    }
}

/// Returns the peers that can send their stores, and for each other member the reason why it cannot. This call blocks.
pub(super) fn survey(node: &Node) -> (Vec<NodeRun>, Vec<String>) {
    // A node that has left has handed its jobs over.
    let checks = iter(remaining_peers(node)).map(async |peer| match peer.live {
        true => call(node, &peer.run, Request::Check)
            .await
            .map(|_| peer.run),
        false => Err(anyhow!("{} is down", peer.run.node)),
    });
    let (mut ready, mut missing) = (Vec::new(), Vec::new());
    for check in Handle::current().block_on(checks.buffered(CALLS_MAX).collect::<Vec<_>>()) {
        match check {
            Ok(peer) => ready.push(peer),
            Err(error) => missing.push(format!("{error:#}")),
        }
    }
    (ready, missing)
}

impl<'a> PeerStore<'a> {
    pub(super) fn open(node: &'a Node, peer: &'a NodeRun) -> anyhow::Result<Self> {
        let size = Handle::current().block_on(call(node, peer, Request::Open))?;
        Ok(Self {
            node,
            peer,
            bytes: u64::from_be_bytes(size[..].try_into()?),
            fetched: 0,
            piece: Cursor::default(),
        })
    }

    fn fetch(&mut self) -> anyhow::Result<()> {
        let request = Request::Read(self.fetched);
        let compressed = Handle::current().block_on(call(self.node, self.peer, request))?;
        let piece = zstd::bulk::decompress(&compressed, PIECE_BYTES)?;
        let expected = (self.bytes - self.fetched).min(PIECE_BYTES as u64);
        ensure!(
            piece.len() as u64 == expected,
            "{} has sent a piece of the wrong size",
            self.peer.node
        );
        self.fetched += expected;
        self.piece = Cursor::new(piece);
        Ok(())
    }
}

impl Read for PeerStore<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 && self.fetched < self.bytes {
            self.fetch().map_err(io::Error::other)?;
        }
        self.piece.read(buffer)
    }
}

impl Drop for PeerStore<'_> {
    fn drop(&mut self) {
        if self.fetched < self.bytes {
            let (node, peer) = (self.node.clone(), self.peer.clone());
            self.node
                .spawn(async move { _ = call(&node, &peer, Request::Close).await });
        }
    }
}

async fn call(node: &Node, peer: &NodeRun, request: Request) -> anyhow::Result<Bytes> {
    let name = &peer.node;
    let calling = timeout(
        ANSWER_MAX,
        node.call(name, peer.incarnation, &request, Duration::ZERO),
    );
    let answer = node
        .token()
        .run_until_cancelled(calling)
        .await
        .context("the node is stopping")?;
    let Answer(answer) = answer.map_err(|_| anyhow!("{name} does not answer"))??;
    answer.map_err(|text| anyhow!("on {name}, {text}"))
}

/// Answers the peers of a node, of which one at a time can fetch its store.
pub(crate) fn serve(node: &Node) {
    let mut calls = node.calls::<Request>();
    let serving = node.clone();
    node.spawn(async move {
        let mut transfer: Option<Transfer> = None;
        loop {
            let next = match transfer {
                Some(_) => timeout(IDLE_MAX, calls.next()).await,
                None => Ok(calls.next().await),
            };
            let (request, caller) = match next {
                Ok(Some(call)) => call,
                Ok(None) => return,
                Err(_) => {
                    transfer = None;
                    continue;
                }
            };
            let node = serving.clone();
            let answering = spawn_blocking(move || {
                let answer = answer(&node, &mut transfer, &caller.node, request);
                caller.answer(&Answer(answer.map_err(|error| format!("{error:#}"))));
                transfer
            });
            transfer = answering.await.unwrap_or_default();
        }
    });
}

fn answer(
    node: &Node,
    transfer: &mut Option<Transfer>,
    peer: &NodeId,
    request: Request,
) -> anyhow::Result<Bytes> {
    let ongoing =
        transfer.take_if(|transfer| transfer.peer == *peer && !matches!(request, Request::Check));
    match request {
        Request::Check => check(node).map(|()| Bytes::new()),
        Request::Open => {
            drop(ongoing);
            check(node)?;
            let mut bytes = 0;
            if node.config().data_dir.is_some()
                && let Some(file) = node
                    .backup_files(&[JOBS])?
                    .pop()
                    .filter(|file| file.size() > 0)
            {
                bytes = file.size();
                *transfer = Some(Transfer {
                    peer: peer.clone(),
                    file,
                    sent: 0,
                });
            }
            Ok(bytes.to_be_bytes().to_vec().into())
        }
        Request::Read(offset) => {
            let mut ongoing = ongoing
                .filter(|ongoing| ongoing.sent == offset)
                .context("the backup has paused for too long")?;
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            ongoing.sent += (&mut ongoing.file)
                .take(PIECE_BYTES as u64)
                .read_to_end(&mut piece)? as u64;
            *transfer = Some(ongoing).filter(|ongoing| ongoing.sent < ongoing.file.size());
            Ok(zstd::bulk::compress(&piece, 1)?.into())
        }
        Request::Close => Ok(Bytes::new()),
    }
}

/// Fails if a copy of this node's store would not have its jobs.
pub(super) fn check(node: &Node) -> anyhow::Result<()> {
    let jobs = node.job_stats();
    ensure!(
        !jobs.is_store_damaged,
        "the store of jobs is damaged; keep your earlier backups, and run `tidings job repair`"
    );
    ensure!(
        !jobs.is_store_stalled,
        "the store of jobs has stalled; `tidings doctor` says why"
    );
    let unfinished = jobs.owned.of(JobState::Waiting) + jobs.owned.of(JobState::Running);
    ensure!(
        node.config().data_dir.is_some() || unfinished == 0,
        "the jobs are only in memory"
    );
    Ok(())
}

const PIECE_BYTES: usize = 512 << 10;
const CALLS_MAX: usize = 64;
const ERROR_CHARS_MAX: usize = 300;
/// Less than the time for which the command waits for its node by default, so that the error names the peer.
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// A backup takes disk space, so it ends if nobody calls for this long.
const IDLE_MAX: Duration = Duration::from_secs(90);
