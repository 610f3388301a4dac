//! Starts the parts of a node, and connects them.

use std::sync::Arc;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::unfold;
use parking_lot::Mutex;
use tidings_bounds::RecentCases;
use tidings_identity::{ClusterName, Identity, NodeRun};
use tidings_membership::{Membership, Network as GossipNetwork};
use tidings_transport::{Budget, GossipReceiver, Local, Net, SystemNet, Transport};
use tokio::sync::{OnceCell, Semaphore, SetOnce, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::backup;
use super::config::Config;
use super::data_dir::cluster_record::ClusterRecord;
use super::data_dir::lock::DirLock;
use super::error::StartError;
use super::own_addrs::{self, OwnAddrs};
use super::reachability::DIAGNOSES_MAX;
use super::receiving::Receiver;
use super::search::Search;
use super::stored::Stored;
use super::tasks::Queues;
use super::{Inner, Node, fence_bound, wiring};
use crate::core::broker::Broker;
use crate::core::clock::Clock;
use crate::core::disk::Disk;
use crate::core::flow::credit_gate::CreditGate;
use crate::core::questions::long_polls::LongPolls;
use crate::core::registry::Registry;
use crate::core::stats::usage::UsageSwitch;
use crate::features::Features;
use crate::features::calls::CallReceivers;
use crate::features::claims::service::Claims;
use crate::features::history::file::HistoryFile;
#[cfg(feature = "jobs")]
use crate::features::jobs::service::Service;
use crate::features::mcp_changes::McpChanges;
use crate::features::quorum::service::Quorum;
use crate::features::streams::inbound_feeds::InboundFeeds;
use crate::features::streams::local_streams::LocalStreams;
use crate::features::streams::naming::Naming;
use crate::session::joining::JOIN_MAX;
use crate::session::{LoggedLoops, Sessions};

impl Node {
    /// Starts a node on the machine's own network. Without an identity it runs alone.
    ///
    /// # Errors
    /// As [`start_on`](Self::start_on).
    pub async fn start(config: Config, identity: Option<Identity>) -> Result<Self, StartError> {
        Self::start_on(config, identity, Arc::new(SystemNet)).await
    }

    /// Starts a node with this identity on this network. Without an identity it runs alone.
    ///
    /// Returns once the node serves its sessions and has begun to look for its seeds. It may not
    /// have found them yet ([`is_ready`](Self::is_ready)). Must be called within a tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running then.
    pub async fn start_on(
        config: Config,
        identity: Option<Identity>,
        net: Arc<dyn Net>,
    ) -> Result<Self, StartError> {
        Self::start_with(config, identity, Setup::on(net)).await
    }

    /// The box makes this crate compile the future, with all tasks that it spawns. Otherwise each
    /// program that starts a node would compile them again.
    pub(super) fn start_with(
        config: Config,
        identity: Option<Identity>,
        setup: Setup,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(config, identity, setup))
    }

    async fn assemble(
        config: Config,
        identity: Option<Identity>,
        setup: Setup,
    ) -> Result<Self, StartError> {
        let Setup { net, storage, .. } = setup;
        config.check(identity.as_ref())?;
        let name = config.name_with(identity.as_ref());
        let cluster = config.cluster_with(identity.as_ref());
        let limits = config.limits.clone();
        let dir_lock = match &config.data_dir {
            Some(dir) => DirLock::acquire(dir).await?.map(Arc::new),
            None => None,
        };
        let cluster_record = config.data_dir.as_ref().and(identity.as_ref());
        let cluster_record = cluster_record.map(ClusterRecord::of);
        let clock = Clock::start(Arc::clone(&net));
        let (stored, identity) = Stored::load(&config, identity, clock.unix_ms())?;
        let incarnation = stored.run.incarnation;

        let backup_disk = match storage {
            Storage::DataDirectory => config.data_dir.as_deref().map(backup::disk),
            #[cfg(feature = "jobs")]
            Storage::Given(_) => None,
        };
        let disk: Option<Arc<dyn Disk>> = match storage {
            Storage::DataDirectory => backup_disk.clone().map(|disk| disk as _),
            #[cfg(feature = "jobs")]
            Storage::Given(disk) => disk,
        };

        // The core and the features.
        let budget = Arc::new(Budget::new(limits.waiting_bytes_max.get()));
        let (credit_gate, withheld_credit) = CreditGate::new(limits.publish_wait_max.get());
        let window_bytes = limits.publish_window_bytes.get();
        let (broker, session_tasks) = Broker::new(name.clone(), credit_gate, window_bytes);
        let has_run_before = stored.run.follows_another || config.incarnation_min > 0;
        let changes = McpChanges::new(name.clone(), incarnation, has_run_before);
        let (quorum, quorum_inputs) = Quorum::new(&name, identity.is_some());
        let is_ephemeral = identity.as_ref().is_some_and(Identity::is_ephemeral);
        #[cfg(feature = "jobs")]
        let (jobs, job_inputs) = Service::new(
            (&broker, &quorum),
            budget.account().accounts(),
            setup.is_guarded,
            disk.clone(),
            &config.jobs,
            config.links.hold.get(),
            &clock,
        );
        let features = Arc::new(Features::new(
            &broker,
            incarnation,
            &limits,
            changes,
            InboundFeeds::new(incarnation, &broker, config.links.hold.get()),
            #[cfg(feature = "jobs")]
            Arc::clone(&jobs.router),
            clock.clone(),
        ));
        features.schemas.set_incomplete(stored.lacks_rules());
        let load_kept = |dir| features.kept.load(dir);
        let kept_file = config.data_dir.as_deref().map(load_kept);
        // Without a data directory, a node with a certificate must assume that it has had peers.
        let has_peers = !stored.peers.is_empty() || config.data_dir.is_none() && identity.is_some();
        let load_history = |disk| HistoryFile::load(&features.histories, disk, has_peers);
        let history_file = OptionFuture::from(disk.clone().map(load_history)).await;

        // The links and the membership. If either fails, the guard ends the tasks that were started.
        #[expect(
            clippy::disallowed_methods,
            reason = "each peer may have 32 open questions"
        )]
        let (to_answer, questions) = mpsc::unbounded_channel();
        let network = Network {
            config: &config,
            cluster: &cluster,
            stored: &stored,
            net: &net,
            budget: &budget,
            receiver: Arc::new(Receiver {
                broker: Arc::clone(&broker),
                features: Arc::clone(&features),
                questions: to_answer,
                sessions: SetOnce::new(),
            }),
            tasks: TaskTracker::new(),
            token: CancellationToken::new(),
        };
        let unfinished = network.token.clone().drop_guard();
        let (transport, membership, search) = network.join(identity).await?;
        let Network {
            tasks, receiver, ..
        } = network;

        // The sessions.
        let has_seeds = !config.seeds.is_empty() || !stored.peers.is_empty();
        let (polls, long_polls) = LongPolls::new();
        #[expect(
            clippy::disallowed_methods,
            reason = "a session counts towards `sessions_max` until the task is done with it"
        )]
        let (ended, ended_sessions) = mpsc::unbounded_channel();
        let token = unfinished.disarm();
        let bound = config.data_dir.as_deref().map(fence_bound::load);
        let claims = Arc::new(Claims::new(
            name.clone(),
            membership.clone(),
            Arc::clone(&quorum),
            clock.clone(),
            bound,
        ));
        let streams = Arc::new(LocalStreams::new(name, incarnation, &limits));
        let sessions = Arc::new(Sessions {
            naming: Naming::new(
                &streams,
                &claims,
                &membership,
                &broker,
                config.links.hold.get(),
            ),
            claims,
            quorum,
            broker,
            features,
            membership,
            transport,
            open: Registry::new(),
            joins_until: has_seeds.then(|| Instant::now() + JOIN_MAX),
            applied_policy: Mutex::default(),
            has_policy: CancellationToken::new(),
            leaving: token.child_token(),
            logged_loops: LoggedLoops::default(),
            logged_peer_limit: RecentCases::default(),
            usage: UsageSwitch::off(),
            member_ids: Mutex::default(),
            streams,
            calls: CallReceivers::new(&budget),
            polls,
            limits,
            budget,
            clock,
            ended,
        });
        // Only this call sets it.
        let _ = receiver.sessions.set(Arc::downgrade(&sessions));
        let node = Self {
            inner: Arc::new(Inner {
                config,
                cluster,
                incarnation,
                sessions,
                search: Arc::new(search),
                diagnoses: Semaphore::new(DIAGNOSES_MAX),
                kept_file,
                history_file,
                backup_disk,
                dir_lock: dir_lock.as_ref().map(Arc::downgrade).unwrap_or_default(),
                cluster_record: cluster_record.map(watch::Sender::new),
                data_dir_warning: stored.warning.clone(),
                #[cfg(feature = "jobs")]
                jobs,
                net,
                tasks,
                draining: TaskTracker::new(),
                left: OnceCell::new(),
                jobs_closed: CancellationToken::new(),
                token,
            }),
        };
        let queues = Queues {
            ended_sessions,
            session_tasks,
            withheld_credit,
            questions,
            long_polls,
            #[cfg(feature = "jobs")]
            job_inputs,
        };
        if let Some(dir_lock) = dir_lock {
            node.spawn(async move {
                let _held = dir_lock;
                std::future::pending().await
            });
        }
        node.spawn_tasks(stored, queues);
        node.spawn_quorum(quorum_inputs, is_ephemeral, disk);
        Ok(node)
    }
}

/// The choices for a start that are not settings.
pub(super) struct Setup {
    pub(super) net: Arc<dyn Net>,
    pub(super) storage: Storage,
    /// Whether schedules wait for a guard from the start.
    #[cfg(feature = "jobs")]
    pub(super) is_guarded: bool,
}

/// Where jobs and history are stored. Without a directory or a disk, they are kept in memory.
pub(super) enum Storage {
    DataDirectory,
    #[cfg(feature = "jobs")]
    Given(Option<Arc<dyn Disk>>),
}

impl Setup {
    pub(super) fn on(net: Arc<dyn Net>) -> Self {
        Self {
            net,
            storage: Storage::DataDirectory,
            #[cfg(feature = "jobs")]
            is_guarded: false,
        }
    }
}

/// Returns the optional features that this node lacks, as far as peers need to know.
#[cfg(feature = "jobs")]
fn lacking(config: &Config) -> &'static [&'static str] {
    if config.jobs.takes_copies {
        &[]
    } else {
        &["copies"]
    }
}

#[cfg(not(feature = "jobs"))]
fn lacking(_: &Config) -> &'static [&'static str] {
    &["jobs"]
}

/// The parts of a starting node that its links and its membership need.
struct Network<'a> {
    config: &'a Config,
    cluster: &'a ClusterName,
    stored: &'a Stored,
    net: &'a Arc<dyn Net>,
    budget: &'a Arc<Budget>,
    receiver: Arc<Receiver>,
    tasks: TaskTracker,
    token: CancellationToken,
}

impl Network<'_> {
    /// Starts the membership, and the links if the node has an identity.
    async fn join(
        &self,
        identity: Option<Identity>,
    ) -> Result<(Option<Transport>, Membership, Search), StartError> {
        let Self { config, net, .. } = *self;
        let remembered: Vec<_> = self.stored.peers.iter().map(|(_, addr)| *addr).collect();
        let (transport, mut network) = match identity {
            Some(identity) => {
                let addrs = own_addrs::choose(config, &remembered, &**net).await;
                let (transport, network) = self.start_links(identity, addrs)?;
                (Some(transport), network)
            }
            None => (None, GossipNetwork::default()),
        };
        let addrs @ [_, advertised] = transport.as_ref().map_or([config.listen; 2], |transport| {
            [transport.local_addr(), transport.advertise()]
        });
        let search = Search::new(
            &config.seeds,
            &remembered,
            addrs,
            net.clone(),
            transport.clone(),
        );
        network.seeds = search.addrs();
        let name = self.receiver.broker.node.clone();
        let membership = Membership::start(
            config.gossip.clone(),
            NodeRun::new(name, self.stored.run.incarnation, advertised),
            self.cluster.clone(),
            lacking(config),
            network,
            |task| net.spawn(Box::pin(self.tasks.track_future(task))),
            self.token.clone(),
        )
        .await?;
        Ok((transport, membership, search))
    }

    /// Starts the transport. Also returns what gossip needs in order to travel over it.
    fn start_links(
        &self,
        identity: Identity,
        (listen, advertise): OwnAddrs,
    ) -> Result<(Transport, GossipNetwork), StartError> {
        let Self { config, net, .. } = *self;
        if let Err(error) = self.cluster.check_linkable() {
            warn!(%error, "this node cannot link with others");
        }
        let local = Local {
            listen,
            advertise,
            incarnation: self.stored.run.incarnation,
            frame_bytes_max: config.limits.frame_bytes_max(),
            budget: Arc::clone(self.budget),
        };
        let (signer, trust) = (identity.signer(), identity.trust()?);
        let (transport, inbound) = Transport::start(
            config.links.clone(),
            local,
            identity,
            net.clone(),
            self.receiver.clone(),
            self.tasks.clone(),
            self.token.clone(),
        )?;
        let credentials = wiring::credentials(signer, trust, &transport, net);
        let Receiver {
            broker, features, ..
        } = &*self.receiver;
        #[cfg(feature = "jobs")]
        features.jobs.renew(credentials.clone());
        features.histories.notary.renew(credentials.clone());
        let assured = &features.assured.tracker;
        let next = |mut inbound: GossipReceiver| async { Some((inbound.recv().await?, inbound)) };
        let network = GossipNetwork {
            credentials: Some(credentials),
            links: Arc::new(wiring::PeerLinks {
                transport: transport.clone(),
                assured: Arc::clone(assured),
                hold: config.links.hold.get(),
                has_change_streams: net.has_change_streams(),
            }),
            inbound: Box::pin(unfold(inbound, next)),
            events: wiring::events(Arc::clone(broker), Arc::clone(assured), transport.clone()),
            ..GossipNetwork::default()
        };
        Ok((transport, network))
    }
}
