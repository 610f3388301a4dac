//! `tidings run` and `tidings dev`: the commands that start nodes.
//!
//! They connect a node to its process: settings, signals and systemd. They never serve a client
//! themselves, because the [`Sidecar`] does.

pub(crate) mod background;
mod control;
pub(super) mod control_socket;
pub(super) mod dev;
pub(super) mod process_file;
mod reload;
pub(super) mod run_lock;
mod systemd;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use futures::future::OptionFuture;
use itertools::Itertools;
use tidings::config::Proxy;
use tidings::view::Incarnation;
use tidings_servers::auth::Admit;
use tidings_servers::listeners::{PortTaken, descriptors};
use tidings_servers::{Sidecar, SidecarError};
use tokio::signal::unix::SignalKind;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use self::background::{Background, Listeners};
use self::reload::{FixedSettings, Reloader};
use crate::cli::archive::{members, peer_stores};
use crate::cli::default_data_dir::DefaultDataDir;
use crate::cli::node_files::{NodeFiles, STAGING};
use crate::cli::signals::{self, StopSignals};
use crate::settings::{NO_DATA_DIR, SETTINGS, Settings, SettingsArgs};

/// Run a node until SIGTERM or SIGINT asks it to leave; a second signal ends it at once
///
/// The node hands its jobs over to other nodes before it leaves. On SIGUSR2 or `tidings drain`, it
/// also sends its clients there and waits for busy workers, and exits with 3 if jobs remain.
///
/// On SIGHUP or `tidings reload`, the node reads its certificates again, and the identities, roles and
/// rates in its settings. It also reads its certificates by itself, some seconds after a change.
///
/// Flags override the environment, the environment overrides the file, and the
/// file overrides the defaults. In the environment, a setting such as
/// `gossip.interval` is TIDINGS_GOSSIP__INTERVAL. Lists are separated by commas.
#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Be the node of `tidings start` in this directory
    #[arg(long, value_name = "DIR", hide = true)]
    background: Option<PathBuf>,
}

impl RunArgs {
    /// Returns the sources of the settings. A node in the background may have got its file after it has started.
    fn sources(&self) -> SettingsArgs {
        let mut sources = self.settings.clone();
        let own_file = self.background.as_ref().map(|dir| dir.join(SETTINGS));
        sources.config = own_file.filter(|file| file.exists()).or(sources.config);
        sources
    }

    pub(super) fn background(&self) -> Option<Background> {
        self.background.as_deref().map(Background::in_dir)
    }
}

pub(crate) async fn run(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let Some(background) = args.background() else {
        return run_until_stopped(args).await;
    };
    background.detach()?;
    let ended = run_until_stopped(args).await?;
    background.clear();
    Ok(ended)
}

/// Runs a node. Starts it again if peers know a later incarnation of it.
async fn run_until_stopped(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::listen()?;
    let (mut later, mut ports_free_at) = (None, Instant::now());
    loop {
        match run_once(args, &mut signals, later).await {
            Ok(End::Exit(code)) => return Ok(code),
            Ok(End::Outdated(by)) => {
                (later, ports_free_at) = (Some(by), Instant::now() + PORTS_FREE_MAX);
            }
            // The system frees the ports of the previous run a moment after it has ended.
            Err(error) if PortTaken::is_cause_of(&*error) && Instant::now() < ports_free_at => {
                sleep(PORTS_RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// How one run of the node ended.
enum End {
    Exit(ExitCode),
    /// Peers know this later incarnation of the node, so they ignore the present one.
    Outdated(Incarnation),
}

/// Runs a node once. Returns [`End::Outdated`] if peers know a later incarnation of it.
/// The next run gets that incarnation as `later` and begins after it. That run never
/// returns `Outdated`: if peers still ignore it, an operator has to find out why.
async fn run_once(
    args: &RunArgs,
    signals: &mut StopSignals,
    later: Option<Incarnation>,
) -> anyhow::Result<End> {
    let reloads = signals::listen(SignalKind::hangup())?;
    let mut drains = signals::listen(SignalKind::user_defined2())?;
    let sources = args.sources();
    let settings = sources.load()?;
    let in_force = FixedSettings::of(&settings);
    let default_dir = DefaultDataDir::of(&settings, sources.config.as_deref())?;
    let reserving = OptionFuture::from(default_dir.map(DefaultDataDir::reserve));
    let (default_dir, _reservation) = tokio::select! {
        reserved = reserving => reserved.transpose()?.unzip(),
        stop = signals.next() => return Ok(End::Exit(stop.exit_code())),
    };
    let Settings {
        mut config,
        identity,
        unknown_variables,
        unresolved,
        ..
    } = settings;
    config.node.data_dir = config.node.data_dir.or(default_dir);
    if let Some(error) = unresolved {
        warn!("advertising this machine's own address, because the name has none: {error:#}");
    }
    if let Some(later) = later {
        config.node.incarnation_min = config.node.incarnation_min.max(later.get() + 1);
    }
    for variable in unknown_variables {
        warn!(%variable, "environment variable matches no setting");
    }
    if identity.is_some() && config.node.links.proxy.is_none() {
        match Proxy::from_environment() {
            Ok(proxy) => config.node.links.proxy = proxy,
            Err(error) => warn!(%error, "ignoring HTTPS_PROXY"),
        }
    }
    let admit = config.admit.clone();
    let raised = descriptors::raise();
    let clients_wanted = config.node.limits.sessions_max.get();
    let listen = config.node.listen;
    let files = config.node.data_dir.clone().map(|data| NodeFiles {
        settings: sources.config,
        tls: config.tls_dir.clone(),
        data,
        working_dir: PathBuf::new(),
    });
    if let Some(files) = &files {
        ensure!(
            !files.data.join(STAGING).exists(),
            "a restore into {} has not finished; repeat `tidings restore`, or empty the directory",
            files.data.display()
        );
    }
    let sidecar = tokio::select! {
        started = Sidecar::start(config, identity) => match started {
            Err(SidecarError::Node(error)) if PortTaken::is_cause_of(&error) => {
                return Err(PortTaken::udp(listen).into());
            }
            started => started?,
        },
        stop = signals.next() => return Ok(End::Exit(stop.exit_code())),
    };
    if let Err(error) = raised {
        warn!(%error, "cannot raise the limit on open files");
    }
    let data_dir = sidecar.node().config().data_dir.as_deref();
    let process_file = data_dir.and_then(process_file::hold);
    let run_args = args.clone();
    let reloader = Reloader::start(
        sidecar.clone(),
        move || run_args.sources(),
        in_force,
        reloads,
    );
    peer_stores::serve(sidecar.node());
    members::record(sidecar.node());
    if let Some(files) = files {
        control::start(sidecar.node(), files, reloader);
    }
    log_listening(&sidecar, clients_wanted);
    log_who_may_connect(&sidecar, &admit);

    let node = sidecar.node();
    if let Some(background) = args.background() {
        background.announce(&Listeners {
            client: sidecar.client_addr(),
            http: sidecar.http_addr(),
            version: env!("CARGO_PKG_VERSION").into(),
            shared: sidecar.identities().is_open(),
        })?;
    }
    node.spawn(systemd::notify_when_ready(node.clone()));
    let clients = sidecar.clients();
    let drain = async {
        tokio::select! {
            _ = drains.recv() => {}
            () = clients.drain_asked() => {}
        }
        sidecar.drain().await;
    };
    tokio::select! {
        stop = signals.next() => info!(signal = ?stop, "leaving"),
        () = drain => info!("leaving"),
        failure = node.failed() => {
            return Err(anyhow::Error::new(failure).context("the node has failed"));
        }
        by = node.outdated(), if later.is_none() => {
            warn!(
                later = %by,
                "peers know a later incarnation of this node, perhaps because its clock was ahead; restarting \
                 with a newer one. A data directory prevents this"
            );
            node.leave().await;
            return Ok(End::Outdated(by));
        }
    }
    let jobs = tokio::select! {
        jobs = sidecar.shut_down() => jobs,
        stop = signals.next() => {
            warn!(signal = ?stop, "received a second signal, exiting at once");
            return Ok(End::Exit(stop.exit_code()));
        }
    };
    let _process_file = process_file::record_end(process_file, &jobs).await;
    info!("left");
    if let Some(problem) = jobs.problem().filter(|_| clients.is_draining()) {
        error!("the drain is incomplete: {problem}");
        return Ok(End::Exit(JOBS_REMAIN.into()));
    }
    Ok(End::Exit(ExitCode::SUCCESS))
}

/// Logs the node's names and addresses.
fn log_listening(sidecar: &Sidecar, clients_wanted: usize) {
    let node = sidecar.node();
    let open = |addr: Option<SocketAddr>| addr.map_or("none".into(), |addr| addr.to_string());
    info!(
        node = %node.name(),
        cluster = %node.cluster(),
        incarnation = %node.incarnation(),
        peers = open(node.addr()),
        client = open(sidecar.client_addr()),
        http = open(sidecar.http_addr()),
        data_dir = %node.config().data_dir.as_deref().unwrap_or(NO_DATA_DIR.as_ref()).display(),
        open_files_max = descriptors::open_files_max(),
        "listening"
    );
    let clients_max = descriptors::client_slots(clients_wanted);
    if sidecar.client_addr().is_some() && clients_max < clients_wanted {
        warn!(
            clients_max,
            "the limit on open files allows fewer clients than configured"
        );
    }
    if node.addr().is_none() {
        info!(
            "without certificates this node runs alone; to form a cluster, run `tidings init` instead, \
             or make certificates with `tidings tls ca create` and name them with --tls-dir"
        );
    }
}

/// Logs who may connect, with a warning if that may be a risk.
fn log_who_may_connect(sidecar: &Sidecar, admit: &[Admit]) {
    let listeners = [
        sidecar.client_addr(),
        sidecar.web_socket_addr(),
        sidecar.http_addr(),
    ];
    let mut listeners = listeners.into_iter().flatten().peekable();
    if listeners.peek().is_none() {
        return;
    }
    let is_loopback_only = listeners.all(|addr| addr.ip().is_loopback());
    match (sidecar.identities().is_open(), is_loopback_only) {
        (true, _) if admit.is_empty() => info!(
            "there are no identities, so only this user and root may connect, from this machine; `admit` names others"
        ),
        (true, _) => info!(
            admit = admit.iter().join(","),
            "there are no identities, so this user, root and the admitted clients may do everything"
        ),
        (false, true) => info!("only configured identities may connect"),
        (false, false) => warn!(
            "only configured identities may connect; without TLS, passwords and tokens cross the network \
             unencrypted"
        ),
    }
}

/// The exit status after a drain that has left jobs behind. A failure has another status, so
/// that a supervisor need not restart the node.
const JOBS_REMAIN: u8 = 3;
/// How long the ports of the previous run may still be in use.
const PORTS_FREE_MAX: Duration = Duration::from_secs(2);
const PORTS_RETRY_DELAY: Duration = Duration::from_millis(20);
