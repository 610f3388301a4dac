use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::node::{CHECK_INTERVAL, LocalArgs, LocalNode, Running};
use super::process::Process;
use super::{private, whereabouts};
use crate::cli::client::selected::VARIABLE;
use crate::cli::output;

/// Start a node in the background, unless one is running, and return once it accepts clients
///
/// The node outlives this command and its terminal. If `tidings init` or `tidings join` has set up
/// the directory, it is that node of the cluster; otherwise it runs alone. Any number of programs may
/// run this command at once, and all get the same node. Without identities, the node admits only you and root.
/// If another user's node has the usual port, yours gets another one, where the commands and SDKs find it.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    node: LocalArgs,
    /// The address for HTTP, or `none` [default: 127.0.0.1:8222]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Start a node that requires a token, and print the value of TIDINGS_SERVER with that token. Without
    /// --client, the port depends on your user id
    #[arg(long)]
    private: bool,
    /// Start the node only if it has crashed, and fail if it was stopped
    #[arg(long)]
    if_crashed: bool,
    /// Print the outcome as JSON, on one line
    #[arg(long)]
    json: bool,
}

/// The node that accepts clients. Only the user's own node in the background has a known `pid`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    started: bool,
    pub(crate) client: SocketAddr,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) pid: Option<u32>,
    /// The address of a private node with its token.
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<String>,
}

pub(crate) async fn start(args: &StartArgs) -> anyhow::Result<()> {
    let mut selection = args.node.clone();
    if args.private {
        selection.client.get_or_insert(private::port().to_string());
    }
    let mut node = find(&selection).await?;
    let (running, started) = loop {
        let failure = match find_or_start(&node, args).await {
            Ok(found) => break found,
            Err(failure) => failure,
        };
        // Another user may have taken the port at the same moment.
        match find(&selection).await {
            Ok(moved) if moved.client != node.client => node = moved,
            _ => return Err(failure),
        }
    };
    ensure!(
        running.pid.is_some() || !running.shared || !node.refuses_this_user().await,
        "the node at {} is another user's, and does not admit you; choose another port",
        node.client
    );
    ensure!(
        !args.private || (running.pid.is_some() && !running.shared),
        "the node at {} is not your private one; stop it, or choose another port with --client",
        node.client
    );
    whereabouts::print(&node, true);
    if running.pid.is_some() {
        node.remember();
    }
    running.warn();
    let outcome = Outcome {
        started,
        client: running.client,
        http: running.http,
        pid: running.pid,
        server: args.private.then(|| private::url(&node)).transpose()?,
    };
    if args.json {
        return output::write_stdout(format!("{}\n", serde_json::to_string(&outcome)?));
    }
    let dir = node.place.dir.display();
    let mut text = match started {
        true => format!("Started a node in {dir}.\n"),
        false => "A node is already running.\n".to_owned(),
    };
    text += &running.addresses();
    if let Some(server) = outcome.server {
        text += &format!("To use it:   export {VARIABLE}={server}\n");
    }
    if running.pid.is_some() {
        let flag = match (selection.dir, selection.client) {
            (Some(_), _) => format!(" --dir '{dir}'"),
            (None, Some(client)) => format!(" --client {client}"),
            (None, None) => String::new(),
        };
        text += &format!("To stop it:  tidings stop{flag}\n");
    }
    output::write_stdout(text)
}

async fn find(selection: &LocalArgs) -> anyhow::Result<LocalNode> {
    let mut node = selection.find()?;
    node.avoid_closed_node().await;
    Ok(node)
}

/// Returns the node, and whether this call has started it.
async fn find_or_start(node: &LocalNode, args: &StartArgs) -> anyhow::Result<(Running, bool)> {
    let (client, dir) = (node.client, node.place.dir.display());
    let deadline = Instant::now() + START_MAX;
    let mut spawned: Option<Process> = None;
    while Instant::now() < deadline {
        let failure = spawned.as_mut().and_then(Process::failure);
        // A node binds its port some time before it greets, so it is asked only after that.
        let own = node.background.running();
        if own.is_some() || !node.background.is_locked() {
            let found = node.probe().await;
            // Another caller may have started the node since the first look.
            if own.is_none() && node.background.is_locked() {
                continue;
            }
            if let Some(running) = found? {
                let started = running.pid.is_some() && spawned.is_some() && failure.is_none();
                return Ok((running, started));
            }
            if let Some((pid, _)) = own.filter(|(_, listeners)| !listeners.serve(client)) {
                bail!(
                    "the node in {dir} (process {pid}) has another address than {client}; \
                     another node needs its own --dir"
                );
            }
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        if spawned.is_none() && !node.background.is_locked() {
            spawned = spawn_unless_locked(node, args)?;
        }
        sleep(CHECK_INTERVAL).await;
    }
    bail!("the node in {dir} accepts no clients at {client} after {START_MAX:?}; see its log")
}

fn spawn_unless_locked(node: &LocalNode, args: &StartArgs) -> anyhow::Result<Option<Process>> {
    let LocalNode {
        place,
        background,
        client,
        ..
    } = node;
    ensure!(
        !args.if_crashed || background.has_crashed() || background.is_locked(),
        "no node has crashed at {client}"
    );
    ensure!(
        !place.is_of_service(),
        "the node of this machine is a service; start it with `{}`",
        place.start_command()
    );
    ensure!(
        !place.is_running() || background.is_locked(),
        "a node runs in {}, but accepts no clients at {client}; another node needs its own --dir",
        place.dir.display(),
    );
    place.create()?;
    let Some(lock) = background.lock()? else {
        return Ok(None);
    };
    if args.private {
        private::set_up(node)?;
    }
    private::upgrade(node)?;
    Process::spawn(node, args.http.as_deref(), lock).map(Some)
}

/// How long a start may take, including the end of a node that is still draining.
const START_MAX: Duration = Duration::from_secs(60);
