//! Connects a node with the feature `claims`, and has the node's methods about claims.

use std::sync::Arc;
use std::time::Duration;

use tidings_membership::{Pattern, Scope, Topic, View};
use tokio::time::sleep;

use super::Node;
use crate::features::claims::error::ClaimError;
use crate::features::claims::listing::{ClaimPage, list};
use crate::features::claims::task::ClaimTask;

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

    /// Tells all claimants on this node that their claims have ended, and refuses new claims. The future
    /// resolves when the holders have released their claims, so that successors need not wait for the TTL.
    ///
    /// [`leave`](Self::leave) does the same within a quarter of its `drain` time.
    pub fn drain_claims(&self) -> impl Future<Output = ()> + Send + use<> {
        let claims = Arc::clone(&self.sessions().claims);
        claims.close(ClaimError::Draining);
        async move { claims.released().await }
    }

    pub(super) fn spawn_claims(&self) {
        let sessions = Arc::clone(self.sessions());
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
