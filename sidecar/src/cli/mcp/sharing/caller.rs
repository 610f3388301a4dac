//! `tidings mcp use`: runs a caller for the host on standard input and output.

use std::future::poll_fn;
use std::time::Duration;

use clap::Args;
use tidings_servers::api::McpAgentName;
use tidings_servers::sharing::caller::Caller;
use tokio::io::{Stdin, Stdout, stdin, stdout};
use tokio::time::{Instant, timeout};

use super::endpoint::{Endpoint, Event};
use super::lines::{LINE_BYTES_MAX, Line};
use super::pipe::{Pipe, Piped};
use super::rpc::Rpc;
use crate::cli::client::nats::ClientArgs;
use crate::cli::output;
use crate::cli::signals::StopSignals;

/// Serve a shared MCP server on standard input and output, as if it ran on this machine
///
/// Give this command to an MCP host. It uses the sharer with the fewest sessions, and another one if
/// that sharer ends. Unless you name another node, it runs `tidings start` to get its node.
#[derive(Debug, Args)]
pub(crate) struct UseArgs {
    /// The name under which the server is shared
    name: McpAgentName,
    /// Also use sharers on nodes without identities, although your own node has identities
    #[arg(long)]
    allow_unverified: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn use_server(args: UseArgs) -> anyhow::Result<()> {
    let mut signals = StopSignals::listen()?;
    let name = args.name.to_string();
    let endpoint = Endpoint::new(args.client, name.clone(), None, false);
    let mut caller = Caller::new(endpoint, name, args.allow_unverified, Instant::now());
    let mut host = Pipe::new(stdin(), stdout());
    let result = tokio::select! {
        result = run(&mut caller, &mut host) => result,
        _ = signals.next() => Ok(()),
    };
    let reason = match &result {
        Ok(()) => "the host has closed the connection".to_owned(),
        Err(error) => format!("{error:#}"),
    };
    caller.close(&reason, Instant::now());
    caller.to_host().for_each(|message| host.send(&message));
    let _ = tokio::join!(caller.link.close(), timeout(FLUSH_MAX, host.flush()));
    result
}

async fn run(caller: &mut Caller<Endpoint>, host: &mut Pipe<Stdin, Stdout>) -> anyhow::Result<()> {
    let mut closed_at: Option<Instant> = None;
    while closed_at.is_none_or(|at| caller.awaits_answers() && at.elapsed() < LAST_ANSWERS_MAX) {
        let may_read = caller.backlog() < LINE_BYTES_MAX && host.backlog() < 2 * LINE_BYTES_MAX;
        tokio::select! {
            event = caller.link.next() => match event? {
                Event::Frame(sharer, frame) => caller.on_frame(sharer, frame, Instant::now()),
                Event::Tick(ended) => caller.on_tick(&ended, Instant::now()),
                Event::Changed => {}
            },
            piped = poll_fn(|context| host.poll(context, may_read)) => match piped {
                Piped::Line(Line::Message(message)) => caller.on_host(message, Instant::now()),
                Piped::Line(Line::Refused(response)) => host.send(&response),
                Piped::Line(Line::Other(text)) => host.send(&Rpc::refusal(&text)),
                Piped::Drained => {}
                Piped::Closed => closed_at = Some(Instant::now()),
            },
        }
        caller.advance(!host.is_full(), Instant::now());
        caller.to_host().for_each(|message| host.send(&message));
        caller.log.drain(..).for_each(output::write_stderr);
    }
    Ok(())
}

/// A script may close its end right after its last request.
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(10);
const FLUSH_MAX: Duration = Duration::from_secs(5);
