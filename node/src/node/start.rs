//! Starts the parts of a node, and connects them.

use std::net::Ipv6Addr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidings_identity::{Identity, NodeRun};
use tidings_membership::{EventSink, Membership};
use tidings_transport::{Budget, Local, Net, SystemNet, Transport};
use tokio::sync::{OnceCell, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::clock::Clock;
use super::error::StartError;
use super::kept_file::KeptFile;
use super::search::{self, Search};
use super::{
    Inner, Node, data_dir, descriptions, expiry, known_peers, recovery, repair, succession, wiring,
};
use crate::broker::Broker;
use crate::changes::Changes;
use crate::config::Config;
use crate::flow::credit_gate::CreditGate;
use crate::questions::question_server;
use crate::schemas::Schemas;
use crate::session::joining::JOIN_MAX;
use crate::session::registry::Registry;
use crate::session::{LoggedLoops, Sessions};
use crate::stats::usage::UsageSwitch;
use crate::streams::local_streams::SharedStreams;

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
        config.check(identity.as_ref())?;
        let name = config.name_with(identity.as_ref());
        let cluster = config.cluster_with(identity.as_ref());
        let clock = Clock::start(Arc::clone(&net));
        let least = clock.unix_ms().max(config.incarnation_min);
        let dir = config.data_dir.clone();
        let run = data_dir::begin_run(dir.as_deref(), least)?;
        let incarnation = run.incarnation;
        let (stored_schemas, schemas_error) = data_dir::load_schemas(dir.as_deref());
        let are_schemas_lost = schemas_error.is_some();
        match schemas_error {
            Some(error) if identity.is_none() => return Err(error.into()),
            Some(error) => recovery::report_schemas(&error),
            None => {}
        }
        let load_documents = |identity| recovery::load_documents(dir.as_deref(), identity);
        let (identity, is_policy_lost) = identity.map(load_documents).transpose()?.unzip();
        let is_policy_lost = is_policy_lost == Some(true);
        let stored_peers = dir.as_deref().filter(|_| identity.is_some());
        let stored_peers = stored_peers.map(known_peers::load).unwrap_or_default();
        let has_run_before = run.follows_another || config.incarnation_min > 0;
        let (tasks, token) = (TaskTracker::new(), CancellationToken::new());
        // If a later step fails, this guard ends the tasks that were started.
        let unfinished = token.clone().drop_guard();
        let (credit_gate, withheld) = CreditGate::new(config.limits.publish_wait_max.get());
        let budget = Arc::new(Budget::new(config.limits.waiting_bytes_max.get()));
        let (broker, session_tasks, questions) = Broker::new(
            name.clone(),
            Changes::new(name.clone(), incarnation, has_run_before),
            credit_gate,
            &budget,
            clock.clone(),
        );
        let broker = Arc::new(broker);
        let load_kept = |dir| KeptFile::load(dir, &broker.last_values);
        let kept_file = dir.as_deref().map(load_kept);

        let (transport, credentials, pipe, events): (_, _, _, EventSink) = match identity {
            Some(identity) => {
                if let Err(error) = cluster.check_linkable() {
                    warn!(%error, "this node cannot link with others");
                }
                let has_ipv6 = net.has_addr((Ipv6Addr::UNSPECIFIED, 0).into());
                let source_addr = |target| net.source_addr(target).ok();
                let (listen, advertise) = config.own_addrs(source_addr, has_ipv6)?;
                let local = Local {
                    listen,
                    advertise,
                    incarnation,
                    frame_bytes_max: config.limits.frame_bytes_max(),
                    budget: Arc::clone(&budget),
                };
                let links = config.links.clone();
                let receive = Arc::clone(&broker);
                let (signer, trust) = (identity.signer(), identity.trust()?);
                let (clock, tasks, token) = (net.clone(), tasks.clone(), token.clone());
                let (transport, inbound) =
                    Transport::start(links, local, identity, clock, receive, tasks, token)?;
                let credentials = wiring::credentials(signer, trust, &transport, &net);
                let pipe = wiring::pipe(&transport, inbound);
                let window_bytes = config.limits.publish_window_bytes.get();
                let events = wiring::events(Arc::clone(&broker), transport.clone(), window_bytes);
                (Some(transport), Some(credentials), pipe, events)
            }
            None => (None, None, wiring::closed_pipe(), Box::new(|_| {})),
        };
        let own_addrs = transport.as_ref().map_or([config.listen; 2], |transport| {
            [transport.local_addr(), transport.advertise()]
        });
        let own = NodeRun::new(name.clone(), incarnation, own_addrs[1]);
        let remembered: Vec<_> = stored_peers.iter().map(|(_, addr)| *addr).collect();
        let has_seeds = !config.seeds.is_empty() || !remembered.is_empty();
        let search = Search::new(
            &config.seeds,
            &remembered,
            own_addrs,
            net.clone(),
            transport.clone(),
        );
        let search = Arc::new(search);
        let membership = Membership::start(
            config.gossip.clone(),
            own,
            cluster.clone(),
            credentials,
            pipe,
            search.addrs(),
            events,
            |task| net.spawn(Box::pin(tasks.track_future(task))),
            token.clone(),
        )
        .await?;
        if let Some(transport) = &transport {
            membership.attach_links(wiring::PeerLinks {
                transport: transport.clone(),
                broker: Arc::clone(&broker),
                hold: config.links.hold.get(),
            });
        }

        let (streams, stream_tasks) = SharedStreams::new(name.clone(), incarnation, &config.limits);
        let (ended, ended_sessions) = mpsc::unbounded_channel();
        let sessions = Arc::new(Sessions {
            node: name,
            broker: Arc::clone(&broker),
            membership: membership.clone(),
            transport: transport.clone(),
            open: Registry::new(config.limits.sessions_max.get()),
            limits: config.limits.clone(),
            budget,
            clock,
            joins_until: has_seeds.then(|| Instant::now() + JOIN_MAX),
            schemas: Schemas::default(),
            applied_policy: Mutex::default(),
            has_policy: CancellationToken::new(),
            logged_loops: LoggedLoops::default(),
            usage: UsageSwitch::off(),
            member_ids: Mutex::default(),
            streams,
            gateways: Arc::default(),
            ended,
        });
        sessions
            .schemas
            .set_incomplete(is_policy_lost || are_schemas_lost);
        if !is_policy_lost {
            sessions.has_policy.cancel();
        }
        let inner = Inner {
            config,
            cluster,
            incarnation,
            sessions: Arc::clone(&sessions),
            search: Arc::clone(&search),
            kept_file: kept_file.clone(),
            net: Arc::clone(&net),
            tasks,
            draining: TaskTracker::new(),
            leaving: token.child_token(),
            left: OnceCell::new(),
            token: unfinished.disarm(),
        };
        let node = Self {
            inner: Arc::new(inner),
        };
        node.spawn(Arc::clone(&sessions).end(ended_sessions, session_tasks));
        node.spawn(Arc::clone(&broker.credit_gate).give(withheld));
        node.spawn(Arc::clone(&broker.assured_tracker).retry_loop());
        node.spawn(search::follow(Arc::clone(&search), membership.clone()));
        let gateways = Arc::clone(&sessions.gateways);
        node.spawn(descriptions::follow(
            Arc::clone(&sessions),
            &stored_schemas,
            are_schemas_lost,
            dir.clone(),
        ));
        if let Some(kept_file) = kept_file {
            node.spawn(kept_file.follow());
        }
        if let Some(dir) = dir.clone().filter(|_| run.is_unrecorded) {
            node.spawn(data_dir::store_incarnation(dir, incarnation));
        }
        node.spawn(repair::offer(
            Arc::clone(&broker),
            transport.clone(),
            membership.clone(),
        ));
        sessions.apply_policy();
        if let Some(transport) = transport {
            node.spawn(expiry::log_expiry(transport.clone(), net));
            let policies = transport.policies().clone();
            if let Some(dir) = dir {
                let has_policy = sessions.has_policy.clone();
                let storing = data_dir::store_policy(dir.clone(), policies.clone());
                node.spawn(async move {
                    // Until then, an older policy would replace the damaged file.
                    has_policy.cancelled().await;
                    storing.await;
                });
                let revocations = transport.revocations().clone();
                node.spawn(data_dir::store_revocations(dir.clone(), revocations));
                node.spawn(known_peers::store(dir, stored_peers, membership.clone()));
            }
            if is_policy_lost || are_schemas_lost {
                let (sessions, transport) = (Arc::clone(&sessions), transport.clone());
                node.spawn(recovery::recover(sessions, transport, are_schemas_lost));
            }
            let (own, links) = (Arc::clone(&sessions), transport.clone());
            node.spawn(async move {
                if !succession::catch_up(&own, &links).await {
                    warn!(
                        "no peer has sent all kept messages and schemas yet; serving without them"
                    );
                }
                search.finish();
                repair::pull(Arc::clone(&own.broker), links).await;
            });
            node.spawn(async move { sessions.follow_policy(policies).await });
            let (stream_questions, asked) = mpsc::unbounded_channel();
            node.spawn(stream_tasks.run(asked, transport.clone()));
            node.spawn(question_server::answer(
                questions,
                membership.clone(),
                Arc::clone(&broker.changes),
                Arc::clone(&broker.last_values),
                stream_questions,
                gateways,
            ));
            node.spawn(wiring::watch_live_peers(
                transport.clone(),
                membership.clone(),
            ));
            node.spawn(wiring::watch_draining(broker, membership.clone()));
            node.spawn(wiring::report_gaps(transport, membership));
        }
        Ok(node)
    }
}
