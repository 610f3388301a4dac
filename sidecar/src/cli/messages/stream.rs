//! The commands that write, follow and stop streams.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tidings::config::{format_duration, parse_duration};
use tidings::streams::{StreamEnd, StreamId};
use tidings::{Message, Topic};
use tokio::io::{AsyncReadExt, stdin};
use tokio::time::{Instant, timeout};

use crate::cli::client::nats::ClientArgs;
use crate::cli::client::requests::{Requests, refusal_code};
use crate::cli::client::retry::RetryArgs;
use crate::cli::client::stream_reader::StreamReader;
use crate::cli::output;

/// A command on a stream.
#[derive(Debug, Subcommand)]
pub(crate) enum StreamCommand {
    Write(WriteArgs),
    Follow(FollowArgs),
    Stop(StopArgs),
}

/// Print the id of a new stream, and write standard input to it as it arrives
#[derive(Debug, Args)]
pub(crate) struct WriteArgs {
    /// A topic by which readers find and stop the stream; fail if it has another writer
    #[arg(long)]
    name: Option<Topic>,
    /// Wait this long for the name to become free
    #[arg(long, value_name = "TIME", requires = "name", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Also fail if a stream that has ended still has the name
    #[arg(long, requires = "name")]
    once: bool,
    /// Write only as fast as the stream is read, so that input of any size arrives whole; fail
    /// if no reader advances for this time [default: 5m]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m", value_parser = parse_duration)]
    wait_for_reader: Option<Duration>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Print a stream while it grows; fail unless all of it was printed and it ended as complete
#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// The id of the stream, which may be on any node
    #[arg(value_parser = StreamId::parse, required_unless_present = "name")]
    id: Option<StreamId>,
    /// Follow the newest stream with this name
    #[arg(long, conflicts_with = "id")]
    name: Option<Topic>,
    /// Wait this long for a stream with the name
    #[arg(long, value_name = "TIME", conflicts_with = "id", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Ignore this earlier stream with the name
    #[arg(long, value_name = "ID", conflicts_with = "id", value_parser = StreamId::parse)]
    after: Option<StreamId>,
    /// The number of chunks to skip
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// If the connection ends, try for 30 s to continue on any node, which is the default
    #[arg(long = "reconnect", conflicts_with = "exit_with_node")]
    _reconnect: bool,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// End a named stream as failed, and tell its writer to stop
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// The name of the stream, which may be on any node
    name: Topic,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Deserialize)]
struct Opened {
    stream: String,
    push: String,
    finish: String,
}

#[derive(Deserialize)]
struct Found {
    stream: StreamId,
}

#[derive(Deserialize)]
struct Stopped {
    stopped: bool,
}

impl StreamCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        match self {
            Self::Write(args) => write(args).await,
            Self::Follow(args) => follow(args).await,
            Self::Stop(args) => stop(args).await,
        }
    }
}

async fn write(args: WriteArgs) -> anyhow::Result<()> {
    let mut node = connect(args.client, RetryArgs::default()).await?;
    let mut options = json!({});
    if let Some(time) = args.wait_for_reader {
        options["wait_for_reader"] = format_duration(time).into();
    }
    let opened: Opened = match args.name {
        None => ask(&mut node, "$TIDINGS.stream.open", options.to_string()).await?,
        Some(name) => {
            options["once"] = args.once.into();
            let subject = format!("$TIDINGS.stream.open.{name}");
            wait_for_name(&mut node, &subject, options, args.wait).await?
        }
    };
    output::write_stdout(format!("{}\n", opened.stream))?;
    push_input(&mut node, &opened).await
}

/// A stream ends with its writer's connection, so this stays on a node that drains.
async fn push_input(node: &mut Requests, opened: &Opened) -> anyhow::Result<()> {
    let mut input = stdin();
    let mut buffer = BytesMut::new();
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
            // Answers the node's PINGs and learns of a stop while the input is silent.
            message = node.next_answer() => {
                message?;
                continue;
            }
        };
        // Followers that decode each chunk would get half a character.
        let whole = match str::from_utf8(&buffer) {
            Err(error) if read > 0 && error.error_len().is_none() => error.valid_up_to(),
            _ => buffer.len(),
        };
        let IgnoredAny = ask(node, &opened.push, buffer.split_to(whole)).await?;
        if read == 0 {
            return ask(node, &opened.finish, "").await.map(|IgnoredAny| ());
        }
    }
}

async fn follow(args: FollowArgs) -> anyhow::Result<()> {
    let mut node = connect(args.client, args.retry).await?;
    let id = match args.name {
        None => args.id.context("give the id or the name of a stream")?,
        Some(name) => {
            let subject = format!("$TIDINGS.stream.find.{name}");
            let options = json!({ "after": args.after });
            let Found { stream } = wait_for_name(&mut node, &subject, options, args.wait).await?;
            stream
        }
    };
    let mut reader = StreamReader {
        offset: args.from,
        ..StreamReader::default()
    };
    loop {
        match reader.print_rest(&mut node, &id).await {
            Ok(end) => return check_whole(&reader, end),
            Err(error) => recover(&mut node, error).await.with_context(|| {
                format!("cannot follow the stream from chunk {}", reader.offset)
            })?,
        }
    }
}

fn check_whole(reader: &StreamReader, end: StreamEnd) -> anyhow::Result<()> {
    let StreamReader {
        offset,
        missed,
        writer_waits,
    } = *reader;
    match end {
        StreamEnd::Complete => {}
        StreamEnd::Failed(reason) => bail!("the stream has failed: {reason}"),
        StreamEnd::Aborted => {
            bail!("the stream was aborted after {offset} chunks: its writer or its node is gone")
        }
    }
    let advice = match writer_waits {
        true => {
            "and the writer waits only for its fastest reader; write one stream for each reader"
        }
        false => "unless it is written with --wait-for-reader",
    };
    ensure!(
        missed == 0,
        "{missed} chunks are missing: the node keeps only the end of a stream (limits.stream_bytes_max), {advice}"
    );
    Ok(())
}

async fn stop(StopArgs { name, client }: StopArgs) -> anyhow::Result<()> {
    let mut node = connect(client, RetryArgs::default()).await?;
    let Stopped { stopped } = ask(&mut node, &format!("$TIDINGS.stream.stop.{name}"), "").await?;
    if !stopped {
        output::write_stderr(format_args!("no open stream has the name {name}"));
    }
    Ok(())
}

async fn connect(args: ClientArgs, retry: RetryArgs) -> anyhow::Result<Requests> {
    Requests::connect(args, retry, "streams").await
}

async fn ask<T: DeserializeOwned>(
    node: &mut Requests,
    subject: &str,
    payload: impl Into<Bytes>,
) -> anyhow::Result<T> {
    node.ask(Message::new(subject.parse()?, payload)).await
}

/// Repeats a request to open or find a named stream, on any node, until `wait` is over.
async fn wait_for_name<T: DeserializeOwned>(
    node: &mut Requests,
    subject: &str,
    mut options: Value,
    wait: Option<Duration>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        let left = wait.unwrap_or_default().saturating_sub(began.elapsed());
        options["wait"] = format!("{}ms", left.min(REQUEST_WAIT_MAX).as_millis()).into();
        let error = match ask(node, subject, options.to_string()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        match refusal_code(&error) {
            Some("taken" | "unknown") if left > REQUEST_WAIT_MAX => {}
            _ => recover(node, error).await?,
        }
    }
}

/// Prepares another attempt after an outage or a lost connection. Returns any other error.
async fn recover(node: &mut Requests, error: anyhow::Error) -> anyhow::Result<()> {
    if refusal_code(&error) == Some("unreachable") {
        return Ok(());
    }
    match timeout(RECONNECT_MAX, node.reconnect(error)).await {
        Ok(reconnected) => reconnected,
        Err(_) => bail!(
            "no node has answered for {}",
            format_duration(RECONNECT_MAX)
        ),
    }
}

/// The node would split a larger chunk.
const CHUNK_BYTES_MAX: usize = 32 << 10;
/// The longest wait that a node accepts in one request.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);
/// A stream dies with its node, so a script must not wait for ever. This is the default of `links.hold`.
const RECONNECT_MAX: Duration = Duration::from_secs(30);
