//! Connects a node with the feature `claims`, and has the node's methods about claims.

use std::sync::Arc;
use std::time::Duration;

use tidings_membership::{Pattern, Scope, Topic, View};
use tokio::time::sleep;

use super::{Node, fence_bound, stored_holders};
use crate::features::claims::listing::{ClaimPage, list};
use crate::features::claims::release::{ForcedRelease, force};
use crate::features::claims::service::Phase;
use crate::features::claims::task::ClaimTask;
use crate::features::claims::ticket::Name;
use crate::features::claims::wait::ClaimWait;

impl Node {
    /// Returns up to `limit` claims whose topics match the pattern, with their holders and standbys, as
    /// this node's view shows them. `after` is the [`next`](ClaimPage::next) of the previous page.
    pub fn claims(
        &self,
        scope: &Scope,
        pattern: Option<&Pattern>,
        after: Option<&Topic>,
        limit: usize,
    ) -> ClaimPage {
        list(&self.view(), scope, pattern, after, limit)
    }

    /// Returns up to `limit` claims of all scopes that have standbys but no holder, with the reasons.
    pub fn waiting_claims(&self, limit: usize) -> Vec<(Scope, Topic, ClaimWait)> {
        self.sessions().claims.waits(limit)
    }

    /// Returns the number of claims that the sessions of this node hold.
    pub fn held_claims(&self) -> usize {
        self.sessions().claims.count_held_by_sessions()
    }

    /// Returns how many of the [held claims](Self::held_claims) their agents can [resume](crate::Session::set_resume_key).
    pub fn resumable_claims(&self) -> usize {
        self.sessions().claims.count_resumable()
    }

    /// Takes a claim from its holder, which gets 5 s to release it. Standbys also stop waiting for the TTL of
    /// claimants whose nodes are down. A holder that is frozen or cut off may then work beside its successor.
    pub async fn force_release(&self, scope: Scope, topic: Topic) -> ForcedRelease {
        force(
            &self.sessions().claims,
            self.transport(),
            Name { scope, topic },
        )
        .await
    }

    /// Tells all claimants on this node that their claims have ended, and refuses new claims. The future
    /// resolves when the holders have released their claims, so that successors need not wait for the TTL.
    /// This does not affect sessions with a [resume key](crate::Session::set_resume_key), and a session that works on a job
    /// can still take new claims.
    ///
    /// [`leave`](Self::leave) does the same within a quarter of its `drain` time.
    pub fn drain_claims(&self) -> impl Future<Output = ()> + Send + use<> {
        self.close_claims(Phase::Draining)
    }

    pub(super) fn close_claims(&self, phase: Phase) -> impl Future<Output = ()> + Send + use<> {
        let claims = Arc::clone(&self.sessions().claims);
        claims.close(phase);
        async move { claims.released().await }
    }

    pub(super) fn spawn_claims(&self) {
        let sessions = Arc::clone(self.sessions());
        if let Some(dir) = &self.config().data_dir {
            self.spawn(fence_bound::store(Arc::clone(&sessions.claims), dir));
            stored_holders::load(&sessions.claims, dir);
            self.spawn(stored_holders::store(Arc::clone(&sessions.claims), dir));
        }
        let has_searched = self.has_searched(View::has_live_peer);
        let task = ClaimTask::new(
            Arc::clone(&sessions.claims),
            Arc::clone(&sessions.features.kept),
            self.name().clone(),
            self.transport().cloned(),
        );
        self.spawn(task.run(async move {
            while !has_searched() {
                sleep(PEER_CHECK).await;
            }
            sessions.joined().await;
        }));
    }
}

const PEER_CHECK: Duration = Duration::from_millis(20);
