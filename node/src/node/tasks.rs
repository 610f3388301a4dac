//! The tasks that run for as long as a node does, besides those of its links and its membership.

use std::sync::Arc;

use tidings_transport::Transport;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::answering::PeerQuestion;
use super::last_values::{descriptions, repair, succession};
use super::stored::Stored;
use super::{
    Node, answering, data_dir, expiry, known_peers, own_addrs, recovery, search, solitude, wiring,
};
use crate::core::broker::mailboxes::SessionTask;
use crate::core::flow::credit_gate::Withholding;
use crate::core::questions::long_polls;
use crate::core::questions::long_polls::LongPoll;
use crate::features::history::exchange;
#[cfg(feature = "jobs")]
use crate::features::jobs::router::Inputs;
use crate::features::streams::serving;
use crate::session::{Remains, SessionState};

/// The receiving ends of the queues through which the parts of a node leave work to its tasks.
pub(super) struct Queues {
    pub(super) ended_sessions: UnboundedReceiver<(Arc<SessionState>, Remains)>,
    pub(super) session_tasks: UnboundedReceiver<SessionTask>,
    pub(super) withheld_credit: UnboundedReceiver<Withholding>,
    pub(super) questions: UnboundedReceiver<PeerQuestion>,
    pub(super) long_polls: UnboundedReceiver<LongPoll>,
    #[cfg(feature = "jobs")]
    pub(super) job_inputs: Inputs,
}

impl Node {
    /// Applies the stored rules, and spawns all tasks.
    pub(super) fn spawn_tasks(&self, stored: Stored, queues: Queues) {
        let sessions = self.sessions();
        let (features, membership) = (&sessions.features, &sessions.membership);
        let dir = &self.config().data_dir;
        // Only a start that has succeeded binds the directory to a cluster.
        if let Some((dir, record)) = dir.as_ref().zip(self.inner.cluster_record.as_ref()) {
            self.spawn(data_dir::store_cluster_record(dir, record.subscribe()));
        }
        if !stored.is_policy_lost {
            sessions.has_policy.cancel();
        }
        self.spawn(Arc::clone(sessions).end(queues.ended_sessions, queues.session_tasks));
        self.spawn(Arc::clone(&sessions.broker.credit_gate).give(queues.withheld_credit));
        self.spawn(Arc::clone(&features.assured.tracker).retry_loop());
        self.spawn(search::follow(
            Arc::clone(&self.inner.search),
            membership.clone(),
        ));
        self.spawn(descriptions::follow(
            Arc::clone(sessions),
            &stored.schemas,
            stored.are_schemas_lost,
            dir.clone(),
        ));
        if let Some(kept_file) = self.inner.kept_file.clone() {
            self.spawn(kept_file.follow());
        }
        if let Some(dir) = dir.clone().filter(|_| stored.run.is_unrecorded) {
            self.spawn(data_dir::store_incarnation(dir, self.incarnation()));
        }
        self.spawn(repair::offer(Arc::clone(sessions)));
        self.report_restored_history();
        self.spawn_history();
        #[cfg(feature = "jobs")]
        self.spawn_jobs(queues.job_inputs);
        self.spawn(Arc::clone(&sessions.streams).expire());
        let directory = Arc::clone(&sessions.naming.directory);
        self.spawn(directory.run(Arc::clone(&sessions.streams), Arc::clone(&sessions.claims)));
        self.spawn_claims();
        sessions.apply_policy();

        let Some(transport) = self.transport() else {
            return;
        };
        self.spawn_cluster_state(transport, stored);
        #[expect(
            clippy::disallowed_methods,
            reason = "each peer may have 32 open questions"
        )]
        let (stream_questions, about_streams) = mpsc::unbounded_channel();
        self.spawn(serving::serve(
            about_streams,
            Arc::clone(&sessions.streams),
            transport.clone(),
            Arc::clone(&sessions.broker),
        ));
        self.spawn(Arc::clone(&features.feeds).run(transport.clone(), membership.node_views()));
        self.spawn(long_polls::send(queues.long_polls, transport.clone()));
        self.spawn(Arc::clone(&sessions.calls.parts).expire());
        self.spawn(answering::answer(
            queues.questions,
            Arc::clone(sessions),
            stream_questions,
        ));
        self.spawn(wiring::watch_live_peers(
            transport.clone(),
            membership.clone(),
        ));
        self.spawn(Arc::clone(&features.barriers).run(membership.clone(), transport.clone()));
        self.spawn(wiring::watch_draining(Arc::clone(sessions)));
        self.spawn(wiring::report_gaps(transport.clone(), membership.clone()));
    }

    fn spawn_history(&self) {
        let sessions = self.sessions();
        let (histories, membership) = (
            Arc::clone(&sessions.features.histories),
            sessions.membership.clone(),
        );
        self.spawn(Arc::clone(&histories).sweep());
        if let Some(file) = self.inner.history_file.clone() {
            self.spawn(file.follow());
        }
        match self.transport().cloned() {
            Some(transport) => self.spawn(exchange::run(
                Arc::clone(&histories),
                transport,
                membership.clone(),
            )),
            None => {
                histories.set_alone(true);
                histories.set_caught_up();
            }
        }
        if self.is_ready() {
            return histories.set_ready();
        }
        let search = Arc::clone(&self.inner.search);
        self.spawn(async move {
            search.over(|| membership.view().has_live_peer()).await;
            histories.set_ready();
        });
    }

    /// Spawns the tasks that fetch, apply and store what all nodes of a cluster share: the policy,
    /// the revocations and the last values.
    fn spawn_cluster_state(&self, transport: &Transport, stored: Stored) {
        let sessions = self.sessions();
        let lacks_rules = stored.lacks_rules();
        self.spawn(expiry::log_expiry(
            transport.clone(),
            Arc::clone(&self.inner.net),
        ));
        let histories = Arc::clone(&sessions.features.histories);
        self.spawn(solitude::follow(
            stored.peers.iter().map(|(node, _)| node.clone()).collect(),
            Arc::clone(&self.inner.search),
            sessions.membership.clone(),
            transport.revocations().clone(),
            move |is_alone| histories.set_alone(is_alone),
        ));
        let policies = transport.policies().clone();
        if let Some(dir) = self.config().data_dir.clone() {
            let has_policy = sessions.has_policy.clone();
            let storing = data_dir::store_policy(dir.clone(), policies.clone());
            self.spawn(async move {
                // Wait for the recovery, so that an older policy does not overwrite the damaged
                // file.
                has_policy.cancelled().await;
                storing.await;
            });
            let revocations = transport.revocations().clone();
            self.spawn(data_dir::store_revocations(
                dir.clone(),
                revocations.clone(),
            ));
            if self.config().listen.ip().is_unspecified() {
                self.spawn(own_addrs::store(dir.clone(), transport.advertise().ip()));
            }
            self.spawn(known_peers::store(
                dir,
                stored.peers,
                sessions.membership.clone(),
                revocations,
            ));
        }
        if lacks_rules {
            let sessions = Arc::clone(sessions);
            self.spawn(recovery::recover(
                sessions,
                transport.clone(),
                stored.are_schemas_lost,
            ));
        }
        self.spawn({
            let sessions = Arc::clone(sessions);
            let search = Arc::clone(&self.inner.search);
            let transport = transport.clone();
            async move {
                let until = Instant::now() + succession::CATCH_UP_MAX;
                if !succession::catch_up(&sessions, &transport).await {
                    warn!(
                        "no peer has sent all kept messages and schemas yet; serving without them"
                    );
                }
                let finish = async {
                    if timeout_at(until, sessions.features.histories.catch_up())
                        .await
                        .is_err()
                    {
                        warn!("the peers have not sent the whole history yet; serving without it");
                    }
                    search.finish();
                };
                tokio::join!(
                    finish,
                    repair::pull(Arc::clone(&sessions.features), transport)
                );
            }
        });
        let sessions = Arc::clone(sessions);
        self.spawn(async move { sessions.follow_policy(policies).await });
    }
}
