//! Starts chitchat, and restarts it after a failure.

use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, FailureDetectorConfig, spawn_chitchat};
use tidings_identity::{ClusterName, NodeRun};
use tokio::sync::{SetOnce, mpsc};
use tokio::time::timeout;

use crate::config::Config;
use crate::credentials::Keyring;
use crate::error::StartError;
use crate::gossip::record_signer::RecordSigner;
use crate::gossip::shared::GossipShared;
use crate::gossip::socket::PipeTransport;
use crate::guard::Guard;
use crate::peers::observe::chitchat_id;
use crate::pipe::Pipe;
use crate::wire::keys::{CHECKPOINT_KEY, WITNESS_KEY};

/// Starts chitchat for one incarnation of this node.
pub(crate) struct ChitchatStarter {
    config: Config,
    local_run: NodeRun,
    cluster: ClusterName,
    keyring: Keyring,
    pub(crate) record_signer: Arc<RecordSigner>,
    shared: Arc<GossipShared>,
    /// Receives the pipe whenever chitchat does not use it.
    pipes: mpsc::Receiver<Pipe>,
    /// Returns the pipe when chitchat's socket is dropped.
    back: mpsc::Sender<Pipe>,
}

impl ChitchatStarter {
    pub(crate) fn new(
        config: Config,
        local_run: NodeRun,
        cluster: ClusterName,
        keyring: Keyring,
        pipe: Pipe,
        shared: Arc<GossipShared>,
    ) -> Result<Self, StartError> {
        let tick = config.interval.get() / BEATS;
        let record_signer = RecordSigner::new(
            cluster.clone(),
            chitchat_id(&local_run),
            keyring.clone(),
            tick,
        )?;
        let (back, pipes) = mpsc::channel(1);
        // The channel has room for it.
        let _ = back.try_send(pipe);
        Ok(Self {
            config,
            local_run,
            cluster,
            keyring,
            record_signer: Arc::new(record_signer),
            shared,
            pipes,
            back,
        })
    }

    /// Starts chitchat. After a failure, `before` is the instance that ended. The new
    /// one continues with its state of this node, so that peers notice nothing. Peers
    /// send their own states again.
    pub(crate) async fn start(
        &mut self,
        before: Option<&ChitchatHandle>,
    ) -> Result<ChitchatHandle, StartError> {
        let pipe = timeout(PIPE_BACK_MAX, self.pipes.recv()).await;
        let pipe = pipe.ok().flatten().ok_or(StartError::NoPipe)?;
        let state = Arc::new(SetOnce::new());
        let run = chitchat_id(&self.local_run);
        let guard = Guard::new(
            self.cluster.clone(),
            run.clone(),
            self.record_signer.heartbeat.clone(),
            self.keyring.clone(),
        );
        let (shared, back) = (self.shared.clone(), self.back.clone());
        let transport = PipeTransport::new(pipe, back, shared, guard, state.clone());
        let config = gossip_config(&self.config, &self.local_run, &self.cluster);
        let handle = spawn_chitchat(config, Vec::new(), &transport)
            .await
            .map_err(|error| StartError::Gossip(error.into()))?;
        if let Some(before) = before {
            let saved = before.with_chitchat(|c| {
                let state = c.self_node_state();
                let values = state.key_values_including_deleted();
                let values = values.map(|(key, value)| (key.to_owned(), value.clone()));
                (values.collect::<Vec<_>>(), state.max_version())
            });
            let (mut values, version) = saved.await;
            let restore = |c: &mut chitchat::Chitchat| {
                c.reset_node_state_if_update(&run, values.drain(..), version, 0);
            };
            handle.with_chitchat(restore).await;
        }
        let (record_signer, buckets) = (&self.record_signer, self.config.buckets.get());
        let begun = handle.with_chitchat(|c| {
            let state = c.self_node_state();
            record_signer.write_certificate(state)?;
            // A state that has `buckets` but not this key is taken for one of release 0.4.
            if state.get(CHECKPOINT_KEY).is_none() {
                record_signer.write(state, CHECKPOINT_KEY, "")?;
            }
            record_signer.begin(state, buckets)?;
            record_signer.write(state, WITNESS_KEY, "1")
        });
        begun.await.inspect_err(|_| handle.abort())?;
        // Only this call sets it.
        let _ = state.set(handle.chitchat());
        Ok(handle)
    }
}

pub(crate) fn gossip_config(
    config: &Config,
    local_run: &NodeRun,
    cluster: &ClusterName,
) -> ChitchatConfig {
    // chitchat's timer has a fixed pace, and each tick takes time in proportion to the cluster. So
    // membership starts the frequent rounds and detects failures itself. The timer only spreads enough
    // heartbeats for chitchat to tell which nodes it should forget.
    let interval = config.interval.get();
    let grace = config.dead_node_grace.get();
    let tick = (grace / TICKS_IN_GRACE).max(interval);
    // chitchat notices a death about two ticks late.
    let dead_node_grace_period = grace - 2 * (tick - interval);
    let detector = FailureDetectorConfig {
        phi_threshold: 1.5,
        sampling_window_size: 1,
        initial_interval: tick,
        max_interval: tick * 5,
        dead_node_grace_period,
    };
    ChitchatConfig {
        chitchat_id: chitchat_id(local_run),
        cluster_id: cluster.to_string(),
        gossip_interval: tick,
        listen_addr: local_run.addr,
        // The address book replaces chitchat's seeds.
        seed_nodes: Vec::new(),
        failure_detector_config: detector,
        marked_for_deletion_grace_period: dead_node_grace_period.mul_f64(1.5),
        catchup_callback: None,
        // Despite its name, this selects the nodes whose whole state chitchat copies for watchers.
        // Membership has no watcher.
        extra_liveness_predicate: Some(Box::new(|_| false)),
    }
}

/// chitchat's own rounds within `dead_node_grace`. It stops passing on a node whose heartbeat has
/// stood still for half of them.
const TICKS_IN_GRACE: u32 = 12;

/// The most heartbeats per gossip interval.
const BEATS: u32 = 10;

/// The longest wait for the pipe after a failure.
const PIPE_BACK_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::sync::watch;
    use tokio::time::{sleep, timeout};
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::credentials::Credentials;
    use crate::gossip::test_node::{cluster, credentials, issue, run};
    use crate::wire::signed_record::{text, write_chain};
    use crate::{Event, Handover, MemberId, Membership, Scope};

    type Inbox = mpsc::Sender<(NodeRun, Bytes)>;

    /// Starts nodes 1 and 2, connected to each other.
    async fn pair() -> [Membership; 2] {
        let channels = [1, 2].map(|n| (run(n, 1), mpsc::channel(1_000)));
        let inboxes = channels
            .each_ref()
            .map(|(run, (inbox, _))| (run.clone(), inbox.clone()));
        let [(one, (_, to_one)), (two, (_, to_two))] = channels;
        [
            member(1, one, to_one, inboxes.to_vec()).await,
            member(2, two, to_two, inboxes.to_vec()).await,
        ]
    }

    async fn member(
        n: u8,
        local_run: NodeRun,
        inbound: mpsc::Receiver<(NodeRun, Bytes)>,
        inboxes: Vec<(NodeRun, Inbox)>,
    ) -> Membership {
        let from = local_run.clone();
        let outbound = move |to, message| {
            let inbox = inboxes.iter().find(|(run, _)| run.addr == to);
            let sent = inbox.map(|(_, inbox)| inbox.try_send((from.clone(), message)));
            match sent {
                Some(Ok(())) => Handover::Sent,
                _ => Handover::Dropped,
            }
        };
        let pipe = Pipe {
            outbound: Arc::new(outbound),
            inbound: Box::new(inbound),
            blame: Box::new(|from, why| panic!("{from:?} is blamed for {why}")),
        };
        let seeds = watch::channel(vec![run(1, 1).addr, run(2, 1).addr]).1;
        let started = Membership::start(
            Config::default(),
            local_run,
            cluster(),
            Some(credentials(n)),
            pipe,
            seeds,
            Box::new(|_| ()),
            |task| drop(TaskTracker::new().spawn(task)),
            CancellationToken::new(),
        );
        started.await.unwrap()
    }

    fn join(membership: &Membership, topic: &str, n: u8) {
        let member = MemberId::from_bytes([n; 16]);
        let pattern = topic.parse().unwrap();
        membership
            .join(&Scope::default(), &pattern, member, None)
            .unwrap();
    }

    fn has(membership: &Membership, topic: &str) -> bool {
        let pattern = topic.parse().unwrap();
        !membership
            .view()
            .members(&Scope::default(), &pattern)
            .is_empty()
    }

    async fn until(what: impl Fn() -> bool) {
        let wait = async {
            while !what() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(5), wait).await.unwrap();
    }

    /// Makes chitchat panic at the next change that it receives.
    async fn make_it_break(membership: &Membership) {
        let handle = membership.handle();
        let listen = |c: &mut chitchat::Chitchat| {
            let listener = c.subscribe_event("b/", |_| panic!("as it should"));
            listener.forever();
        };
        handle.with_chitchat(listen).await;
    }

    #[tokio::test(start_paused = true)]
    async fn panic_in_gossip_is_only_visible_in_the_log() {
        let [one, two] = pair().await;
        join(&one, "a", 1);
        join(&two, "b", 2);
        until(|| has(&one, "b") && has(&two, "a")).await;
        let (_, mut seen_by_one) = one.watch();
        let (_, mut seen_by_two) = two.watch();
        make_it_break(&two).await;
        join(&one, "c", 3);
        until(|| two.stats().restarts == 1).await;
        join(&two, "d", 4);
        until(|| has(&two, "c") && has(&one, "d")).await;
        sleep(Duration::from_secs(5)).await;
        join(&one, "e", 5);
        join(&two, "f", 6);
        until(|| has(&two, "e") && has(&one, "f")).await;
        for (watch, expected) in [
            (&mut seen_by_one, ["c", "d", "e", "f"]),
            (&mut seen_by_two, ["c", "d", "e", "f"]),
        ] {
            let mut joined = Vec::new();
            while let Ok(Some(events)) = timeout(Duration::ZERO, watch.next()).await {
                for event in events {
                    match event {
                        Event::Joined { pattern, .. } => joined.push(pattern.to_string()),
                        other => panic!("{other:?}"),
                    }
                }
            }
            joined.sort();
            assert_eq!(joined, expected);
        }
        assert!(timeout(Duration::from_secs(1), two.failed()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn peers_accept_the_renewed_certificate_of_a_node() {
        let [one, two] = pair().await;
        join(&two, "a", 1);
        join(&two, "b", 2);
        until(|| has(&one, "a") && has(&one, "b")).await;
        let identity = issue(2);
        two.renew(Credentials {
            signer: identity.signer(),
            ..credentials(2)
        });
        sleep(Duration::from_secs(1)).await;
        join(&two, "c", 3);
        until(|| has(&one, "c")).await;
        assert!(has(&one, "a") && has(&one, "b"));
        assert_eq!(one.stats().faults.total(), 0, "{:?}", one.stats().faults);
        let handle = one.handle();
        let shown = handle.with_chitchat(|c| {
            let state = c.node_state(&chitchat_id(&run(2, 1)));
            state.and_then(|state| state.get("cert").map(|value| text(value).to_owned()))
        });
        assert_eq!(
            shown.await,
            Some(write_chain(None, identity.signer().chain()))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_that_stops_twice_within_a_minute_has_failed() {
        let [one, two] = pair().await;
        join(&one, "a", 1);
        until(|| has(&two, "a")).await;
        for n in 1..=2 {
            make_it_break(&two).await;
            join(&one, &format!("b{n}"), n);
            until(|| two.stats().restarts == 1).await;
        }
        let error = timeout(Duration::from_secs(5), two.failed()).await.unwrap();
        assert_eq!(error.to_string(), "gossip has stopped unexpectedly");
        assert!(timeout(Duration::from_secs(1), one.failed()).await.is_err());
    }
}
