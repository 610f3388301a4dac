use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use clap::Subcommand;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tidings::streams::StreamId;
use tidings::{Message, Topic};
use tokio::io::{AsyncReadExt, stdin};

use crate::cli::client::connection::Client;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::stream_reader::StreamReader;
use crate::cli::output;

/// A command on a stream.
#[derive(Debug, Subcommand)]
pub(crate) enum StreamCommand {
    /// Print the id of a new stream, and write standard input to it as it arrives
    Write {
        /// Write only as fast as the stream is read, so that input of any size arrives whole; fail
        /// if no reader advances for this time [default: 5m]
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m", value_parser = humantime::parse_duration)]
        wait_for_reader: Option<Duration>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Print a stream while it grows; fail unless all of it was printed and it ended as complete
    Follow {
        /// The id of the stream, which may be on any node
        #[arg(value_parser = StreamId::parse)]
        id: StreamId,
        /// The number of chunks to skip
        #[arg(long, value_name = "N", default_value_t = 0)]
        from: u64,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// A connection for requests to the node, one at a time.
struct Requests {
    client: Client,
    inbox: Topic,
    /// How long the node may delay an answer on purpose.
    wait_max: Duration,
}

#[derive(Deserialize)]
struct Opened {
    stream: String,
    push: String,
    finish: String,
}

impl StreamCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (Self::Write { client, .. } | Self::Follow { client, .. }) = &self;
        let mut client = client.connect().await?;
        client.require_streams()?;
        let inbox = client.open_inbox().await?;
        let node = Requests {
            client,
            inbox,
            wait_max: Duration::ZERO,
        };
        match self {
            Self::Write {
                wait_for_reader, ..
            } => write(node, wait_for_reader).await,
            Self::Follow { id, from, .. } => follow(node, &id, from).await,
        }
    }
}

async fn write(mut node: Requests, wait_for_reader: Option<Duration>) -> anyhow::Result<()> {
    let options = wait_for_reader.map(|time| {
        json!({ "wait_for_reader": humantime::format_duration(time).to_string() }).to_string()
    });
    let opened: Opened = node
        .ask("$TIDINGS.stream.open", options.unwrap_or_default())
        .await?;
    if wait_for_reader.is_some() {
        // The node answers when the reader advances or is overdue. PINGs reveal a dead node.
        node.wait_max = Duration::MAX;
    }
    output::write_stdout(opened.stream + "\n")?;
    let (mut input, mut buffer) = (stdin(), BytesMut::new());
    loop {
        let chunk_bytes = node
            .client
            .payload_bytes_max()
            .clamp(size_of::<char>(), CHUNK_BYTES_MAX);
        let room = chunk_bytes.saturating_sub(buffer.len());
        buffer.reserve(room);
        let mut room = (&mut buffer).limit(room);
        let read = tokio::select! {
            read = input.read_buf(&mut room) => read.context("cannot read standard input")?,
            // Answers the node's PINGs while the input is silent.
            message = node.client.next() => {
                message?;
                continue;
            }
        };
        // Followers would get half a character as binary data.
        let whole = match str::from_utf8(&buffer) {
            Err(error) if read > 0 && error.error_len().is_none() => error.valid_up_to(),
            _ => buffer.len(),
        };
        let IgnoredAny = node.ask(&opened.push, buffer.split_to(whole)).await?;
        if read == 0 {
            return node.ask(&opened.finish, "").await.map(|IgnoredAny| ());
        }
    }
}

async fn follow(mut node: Requests, id: &StreamId, mut from: u64) -> anyhow::Result<()> {
    let mut reader = StreamReader::new(id, node.inbox)?;
    let mut missed = 0;
    loop {
        let page = reader.next(&mut node.client, from).await;
        let page = page.with_context(|| format!("cannot follow the stream from chunk {from}"))?;
        missed += page.from.saturating_sub(from);
        from = page.next;
        output::write_stdout(&page.content)?;
        page.confirm(&mut node.client).await?;
        match (page.end.as_deref(), page.reason) {
            (None, _) => {}
            (Some("complete"), _) => break,
            (Some("failed"), reason) => {
                bail!("the stream has failed: {}", reason.unwrap_or_default())
            }
            (Some(_), _) => {
                bail!("the stream was aborted after {from} chunks: its writer or its node is gone")
            }
        }
    }
    ensure!(
        missed == 0,
        "{missed} chunks are missing: the node keeps only the end of a stream (limits.stream_bytes_max), unless it is written with --wait-for-reader"
    );
    Ok(())
}

impl Requests {
    async fn ask<T: DeserializeOwned>(
        &mut self,
        subject: &str,
        payload: impl Into<Bytes>,
    ) -> anyhow::Result<T> {
        let request = Message::new(subject.parse()?, payload);
        self.client.ask(request, &self.inbox, self.wait_max).await
    }
}

/// The node would split a larger chunk.
const CHUNK_BYTES_MAX: usize = 32 << 10;
