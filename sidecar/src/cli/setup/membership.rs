//! Makes sure that `tidings join` leads into the cluster, also with files from an earlier set-up.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{bail, ensure};
use futures::future::join_all;
use tidings::config::{Net, Proxy, Seed, SystemNet};
use tidings::monitoring::{Diagnosis, Verdict};
use tidings::{Config, Node};
use tidings_servers::address::Address;
use tidings_servers::api::ReadyAnswer;
use tokio::time::{Instant, sleep};

use super::place::Place;
use super::settings_file;
use crate::cli::node_files::PEERS;
use crate::cli::output;
use crate::settings::SettingsArgs;

/// The result of trying the address of `join` with the node's own certificate and settings.
pub(super) struct Trial {
    address: Seed,
    diagnosis: Diagnosis,
    /// The seeds in the settings. It is empty if they were not tried, because they have the address.
    seeds: Vec<(Seed, Verdict)>,
    is_among_seeds: bool,
}

impl Trial {
    /// Uses a node that has no seeds and no data, so the cluster does not notice it.
    pub(super) async fn run(place: &Place, address: &Address) -> anyhow::Result<Self> {
        let settings = SettingsArgs::of_file(place.settings.clone()).load()?;
        let Config {
            mut listen,
            mut links,
            seeds,
            ..
        } = settings.config.node;
        let everywhere = (Ipv6Addr::UNSPECIFIED, 0).into();
        // The address may belong to an interface that is not up yet.
        if listen.ip().is_unspecified() || !SystemNet.has_addr(listen) {
            listen = match SystemNet.has_addr(everywhere) {
                true => everywhere,
                false => (Ipv4Addr::UNSPECIFIED, 0).into(),
            };
        }
        // A service does not get the variables of this shell.
        if links.proxy.is_none() && !place.is_of_service() {
            links.proxy = Proxy::from_environment().unwrap_or_default();
        }
        let config = Config {
            listen: SocketAddr::new(listen.ip(), 0),
            advertise: listen
                .ip()
                .is_unspecified()
                .then(|| (Ipv4Addr::LOCALHOST, 1).into()),
            links,
            limits: settings.config.node.limits,
            ..Config::default()
        };
        let mut identity = settings.identity;
        // The real node has copies of damaged files in its data directory.
        identity
            .iter_mut()
            .for_each(|identity| drop(identity.take_damaged()));
        let node = Node::start_guarded(config, identity).await?;
        let address: Seed = address.host_and_port().parse()?;
        let is_among_seeds = seeds.contains(&address);
        let test = async |seed: Seed| {
            let diagnosis = node.test_seed(&seed).await;
            let is_own = diagnosis.node.as_ref() == Some(node.name());
            (
                seed,
                if is_own {
                    Verdict::Unknown
                } else {
                    diagnosis.verdict
                },
            )
        };
        let diagnosis = node.test_seed(&address).await;
        let is_in_doubt = !is_among_seeds || diagnosis.verdict == Verdict::Foreign;
        let seeds = join_all(seeds.into_iter().filter(|_| is_in_doubt).map(test)).await;
        node.token().cancel();
        Ok(Self {
            // The node needs no seed that leads to itself.
            is_among_seeds: is_among_seeds || diagnosis.node.as_ref() == Some(node.name()),
            address,
            diagnosis,
            seeds,
        })
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.diagnosis.verdict
    }

    /// Adds the address to the seeds if none of them leads to the cluster, and returns whether it has.
    ///
    /// A machine may run `join` at each boot, so a member must start while the address is down.
    pub(super) fn repair_seeds(&self, place: &Place) -> anyhow::Result<bool> {
        let Self { address, seeds, .. } = self;
        let (settings, detail) = (place.settings.display(), &self.diagnosis.detail);
        if seeds
            .iter()
            .any(|(_, verdict)| *verdict == Verdict::Reachable)
        {
            return Ok(false);
        }
        ensure!(
            self.diagnosis.verdict != Verdict::Foreign,
            "{address} and this node do not accept each other ({detail}); if the cluster has replaced \
             its authority, join with a new token, and otherwise check the address"
        );
        if self.diagnosis.verdict != Verdict::Reachable {
            ensure!(
                self.is_among_seeds || place.data_dir().join(PEERS).exists(),
                "with the settings in {settings}, the node reaches neither a seed nor {address} \
                 ({detail}); correct them, or run `{}` and join again",
                place.command("leave")
            );
            output::write_stderr(format_args!(
                "warning: the node does not reach {address} now ({detail})"
            ));
            return Ok(false);
        }
        if self.is_among_seeds {
            return Ok(false);
        }
        let kept = seeds
            .iter()
            .filter(|(_, verdict)| *verdict != Verdict::Foreign);
        let seeds = [address].into_iter().chain(kept.map(|(seed, _)| seed));
        settings_file::change(
            place,
            "seeds",
            &seeds.map(Seed::as_str).collect::<Vec<_>>().into(),
        )?;
        output::write_stderr(format_args!(
            "Added {address} to `seeds` in {settings}, because no seed led to this cluster."
        ));
        Ok(true)
    }
}

/// Fails if the running node says that it is alone, and stays so. It cannot say that without HTTP.
pub(super) async fn await_peer(place: &Place) -> anyhow::Result<()> {
    let config = SettingsArgs::of_file(place.settings.clone()).load_alone()?;
    let Some(http) = config.http.filter(|http| http.port() != 0) else {
        return Ok(());
    };
    let client = tidings_servers::tls::client::http_builder()
        .no_proxy()
        .timeout(PEER_MAX)
        .build()?;
    let deadline = Instant::now() + PEER_MAX;
    while let Ok(answer) = client.get(format!("http://{http}/readyz")).send().await {
        let is_over = Instant::now() >= deadline;
        match answer.json().await {
            Ok(ReadyAnswer { alone: true, .. }) if is_over => {
                bail!(
                    "the node runs, but has found no peer; `tidings doctor --http {http}` says why"
                )
            }
            Ok(ReadyAnswer { alone: false, .. }) => break,
            // A node that has peers may still wait for a policy.
            _ if is_over => break,
            _ => sleep(CHECK_INTERVAL).await,
        }
    }
    Ok(())
}

/// Long enough for a first link over TCP.
const PEER_MAX: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
