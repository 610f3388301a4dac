//! The floor of two nodes: two processes that carry the publishers' bytes from TCP over QUIC to TCP.
//!
//! Each publisher has its own stream. The relay finds the ends of messages and looks up their topics, but has
//! no queues, confirmations or accounting. Publishers connect to the first process, and subscribers to the second.

use std::collections::{BTreeMap, HashMap};
use std::io::IoSlice;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use clap::Args;
use memchr::memchr;
use parking_lot::RwLock;
use quinn::{Connection, RecvStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::SetOnce;
use tokio::task::JoinSet;

use crate::library::bare_quinn::{SERVER_NAME, endpoint};

const READ_BYTES: usize = 256 << 10;

#[derive(Debug, Args)]
pub(crate) struct QuicRelayArgs {
    tls_dir: PathBuf,
    client: SocketAddr,
    listen: SocketAddr,
    /// The first process, which the second one dials.
    first: SocketAddr,
}

#[derive(Default)]
struct Relay {
    link: SetOnce<Connection>,
    /// A topic has one subscriber.
    topics: RwLock<HashMap<String, Arc<Writer>>>,
}

#[expect(
    clippy::disallowed_types,
    reason = "waiting for the socket's lock replaces a queue"
)]
type Writer = tokio::sync::Mutex<OwnedWriteHalf>;

struct Operation<'a> {
    name: &'a str,
    topic: &'a str,
    bytes: &'a [u8],
}

/// Serves clients until the process is killed.
pub(crate) fn serve(args: &QuicRelayArgs) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let relay = Arc::new(Relay::default());
        let mut tasks = JoinSet::new();
        let endpoint = endpoint(&args.tls_dir, args.listen)?;
        tasks.spawn(accept(
            TcpListener::bind(args.client).await?,
            Arc::clone(&relay),
        ));
        let link = match args.listen == args.first {
            true => endpoint.accept().await.context("no peer")?.await?,
            false => endpoint.connect(args.first, SERVER_NAME)?.await?,
        };
        relay.link.set(link.clone())?;
        loop {
            tasks.spawn(deliver(link.accept_uni().await?, Arc::clone(&relay)));
        }
    })
}

async fn accept(listener: TcpListener, relay: Arc<Relay>) -> Result<()> {
    let mut tasks = JoinSet::new();
    loop {
        let (client, _) = listener.accept().await?;
        tasks.spawn(serve_client(client, Arc::clone(&relay)));
    }
}

async fn serve_client(client: TcpStream, relay: Arc<Relay>) -> Result<()> {
    client.set_nodelay(true)?;
    let (mut reader, writer) = client.into_split();
    let writer = Arc::new(Writer::new(writer));
    let mut buffer = BytesMut::new();
    let mut stream = None;
    while read_more(&mut reader, &mut buffer).await? {
        let mut done = 0;
        while let Some(operation) = parse(&buffer[done..]) {
            done += operation.bytes.len();
            match operation.name {
                "PUB" if stream.is_none() => {
                    stream = Some(relay.link.wait().await.open_uni().await?)
                }
                "SUB" => {
                    _ = relay
                        .topics
                        .write()
                        .insert(operation.topic.into(), Arc::clone(&writer))
                }
                "PING" => writer.lock().await.write_all(b"PONG\r\n").await?,
                _ => {}
            }
        }
        let whole = Bytes::from(buffer.split_to(done));
        if let Some(stream) = &mut stream {
            stream.write_chunk(whole).await?;
        }
    }
    Ok(())
}

/// Passes the messages of one publisher on, with one write for each subscriber and read.
async fn deliver(mut stream: RecvStream, relay: Arc<Relay>) -> Result<()> {
    let mut buffer = BytesMut::new();
    while read_more(&mut stream, &mut buffer).await? {
        let mut writes = BTreeMap::new();
        let mut done = 0;
        while let Some(operation) = parse(&buffer[done..]) {
            done += operation.bytes.len();
            if let Some(writer) = relay.topics.read().get(operation.topic) {
                let entry = writes.entry(Arc::as_ptr(writer).addr());
                let (_, ranges) =
                    entry.or_insert_with(|| (Arc::clone(writer), Vec::<Range<usize>>::new()));
                let start = done - operation.bytes.len();
                match ranges.last_mut() {
                    Some(last) if last.end == start => last.end = done,
                    _ => ranges.push(start..done),
                }
            }
        }
        let whole = buffer.split_to(done);
        for (writer, ranges) in writes.into_values() {
            let mut slices: Vec<_> = ranges
                .into_iter()
                .map(|range| IoSlice::new(&whole[range]))
                .collect();
            let mut rest = &mut slices[..];
            let mut writer = writer.lock().await;
            while !rest.is_empty() {
                let written = writer.write_vectored(rest).await?;
                IoSlice::advance_slices(&mut rest, written);
            }
        }
    }
    Ok(())
}

/// Returns false at the end of the input.
async fn read_more(input: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> Result<bool> {
    if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
        buffer.reserve(READ_BYTES);
    }
    Ok(input.read_buf(buffer).await? > 0)
}

/// Returns the first operation, if it is complete.
fn parse(bytes: &[u8]) -> Option<Operation<'_>> {
    let line = str::from_utf8(&bytes[..=memchr(b'\n', bytes)?]).ok()?;
    let mut words = line.split_ascii_whitespace();
    let name = words.next()?;
    let topic = words.next().unwrap_or_default();
    let rest = match name {
        "PUB" => words.next()?.parse::<usize>().ok()? + 2,
        _ => 0,
    };
    let bytes = bytes.get(..line.len() + rest)?;
    Some(Operation { name, topic, bytes })
}
