use std::collections::BTreeMap;
use std::iter;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use tidings_test_client::Client;
use tokio::time::Instant;

use super::recorder::Recorder;
use super::script::{Action, Script};
use super::server_output::ServerOutput;
use super::server_under_test::ServerUnderTest;
use crate::DEADLINE;

/// The output to each client in each step.
pub type Transcript = Vec<BTreeMap<String, ServerOutput>>;

/// How the input of clients is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputSplit {
    /// Each step is one write.
    Steps,
    /// Each byte is one write, except in very long steps.
    Bytes,
}

/// Runs a script and returns what the clients received.
///
/// After each step every client sends a PING and waits for the answer, which follows all earlier
/// messages. The run ends with the first step whose output differs from `expected`.
///
/// Messages between nodes take a while. So in a cluster each step waits for the `expected` output,
/// and a step that changes subscriptions waits until all nodes know them.
pub async fn run(
    script: &Script,
    server: &ServerUnderTest,
    split: InputSplit,
    expected: Option<&Transcript>,
) -> Result<Transcript> {
    let mut clients: BTreeMap<String, Recorder> = BTreeMap::new();
    let mut transcript = Transcript::new();
    for (number, step) in script.steps.iter().enumerate() {
        if !clients.contains_key(&step.client) {
            let client = Recorder::connect(server.addr(clients.len())).await?;
            clients.insert(step.client.clone(), client);
        }
        let client = clients
            .get_mut(&step.client)
            .context("the client is not connected")?;
        let mut changes_subscriptions = false;
        let pieces = |bytes| split.pieces(bytes);
        match &step.action {
            Action::Line(line) => {
                client.send(pieces(line)).await;
                client.sync(pings(script, number)).await?;
                changes_subscriptions = line
                    .to_ascii_uppercase()
                    .windows(4)
                    .any(|four| four == b"SUB ");
            }
            Action::Part(bytes) => client.send(pieces(bytes)).await,
            Action::Last(line) => {
                client.send(pieces(line)).await;
                client.wait_for_close().await?;
            }
            Action::Close => {
                if let Some(client) = clients.remove(&step.client) {
                    client.close().await?;
                }
                transcript.push(BTreeMap::new());
                continue;
            }
        }
        for (name, other) in &mut clients {
            // A client in the middle of an operation must not send anything else.
            if *name != step.client && !is_incomplete(script, number, name) {
                other.sync(0).await?;
            }
        }
        if server.is_cluster() && changes_subscriptions {
            wait_for_subscriptions(server).await?;
        }
        let expected = expected.and_then(|steps| steps.get(number));
        let differs = |clients: &BTreeMap<String, Recorder>| {
            let output = |(name, client): (&String, &Recorder)| {
                expected?.get(name).map(|output| output == client.output())
            };
            expected.is_some() && clients.iter().any(|client| output(client) != Some(true))
        };
        let deadline = Instant::now() + DEADLINE;
        while server.is_cluster() && differs(&clients) && Instant::now() < deadline {
            for client in clients.values_mut() {
                client.read_for(READ_MAX).await?;
            }
        }
        let is_over = differs(&clients);
        let output = clients.iter_mut();
        transcript.push(
            output
                .map(|(name, client)| (name.clone(), client.take_output()))
                .collect(),
        );
        if is_over {
            break;
        }
    }
    // Otherwise members of queue groups could take messages of the next run.
    try_join_all(clients.into_values().map(Recorder::close)).await?;
    Ok(transcript)
}

impl InputSplit {
    fn pieces(self, bytes: &[u8]) -> std::slice::Chunks<'_, u8> {
        match self {
            Self::Bytes if bytes.len() <= CUT_BYTES_MAX => bytes.chunks(1),
            Self::Bytes | Self::Steps => bytes.chunks(bytes.len().max(1)),
        }
    }
}

/// Returns whether the last input of a client up to this step is incomplete.
fn is_incomplete(script: &Script, number: usize, client: &str) -> bool {
    let steps = script.steps[..=number].iter().rev();
    let mut client_steps = steps.filter(|step| step.client == client);
    matches!(
        client_steps.next().map(|step| &step.action),
        Some(Action::Part(_))
    )
}

/// Returns how many PINGs a client has sent in this step and the incomplete ones before it.
fn pings(script: &Script, number: usize) -> isize {
    let client = &script.steps[number].client;
    let before = script.steps[..number].iter().rev();
    let client_steps = before.filter(|step| step.client == *client);
    let parts = client_steps.map_while(|step| match &step.action {
        Action::Part(bytes) => Some(&bytes[..]),
        _ => None,
    });
    let last = match &script.steps[number].action {
        Action::Line(bytes) => &bytes[..],
        _ => &[],
    };
    let mut parts: Vec<_> = iter::once(last).chain(parts).collect();
    parts.reverse();
    let sent = parts.concat();
    let lines = sent.split(|byte| *byte == b'\n');
    let pings = lines.filter(|line| line.to_ascii_uppercase().starts_with(b"PING"));
    pings.count() as isize
}

/// Waits until all nodes know the subscriptions at each of them.
///
/// A new subscription at each node must be known on all others, and then so are the earlier ones.
/// It is in a separate scope, so that the clients do not see it.
async fn wait_for_subscriptions(server: &ServerUnderTest) -> Result<()> {
    try_join_all(server.addrs().iter().map(|addr| wait_for_barrier(addr))).await?;
    Ok(())
}

async fn wait_for_barrier(addr: &str) -> Result<()> {
    let mut client = Client::connect(addr).await;
    client.send(BARRIER).await;
    client.until("MSG answer ").await;
    let output = client.line().await;
    ensure!(
        output.contains("\"everywhere\":true"),
        "the subscription is not known everywhere: {output}"
    );
    Ok(())
}

/// Asks for an answer when all nodes know the subscriptions of this node.
const BARRIER: &[u8] =
    b"CONNECT {\"verbose\":false,\"user\":\"scope=barrier\"}\r\nSUB answer 1\r\n\
    PUB $TIDINGS.barrier answer 3\r\n30s\r\n";
/// Longer input is not split into bytes, because it would take too long.
const CUT_BYTES_MAX: usize = 10_000;
/// How long one read waits.
const READ_MAX: Duration = Duration::from_millis(2);
