//! Stops a schedule whose submitter has lost the right to submit it.
//!
//! Nodes can have different identities, and a schedule changes its owner with every planned restart. So
//! the owner asks the node where the schedule was submitted, and goes by the policy if that does not answer.

use std::time::Duration;

use tidings::gateway::{Call, Calls};
use tidings::jobs::ScheduledRun;
use tidings::{Node, NodeId, Scope};
use tokio::time::{sleep, timeout};

use crate::auth::{Identities, Submitter};

#[derive(Clone)]
struct Guard {
    node: Node,
    identities: Identities,
    home: Scope,
}

impl Call for Submitter {
    const NAME: &str = "may-schedule";
    const BYTES_MAX: usize = 64 << 10;
    /// None from a node that still waits for the policy.
    type Answer = Option<bool>;
}

/// Checks the schedules of this node, and answers its peers. `home` is the scope of roles that name none.
pub(crate) fn start(node: &Node, identities: &Identities, home: &Scope) {
    let guard = Guard {
        node: node.clone(),
        identities: identities.clone(),
        home: home.clone(),
    };
    node.spawn(guard.clone().answer(node.calls()));
    node.guard_schedules(move |run| guard.clone().may_run(run));
}

impl Guard {
    async fn may_run(self, run: ScheduledRun) -> bool {
        while !self.has_current_rules() {
            sleep(POLICY_CHECK).await;
        }
        let Some(sender) = run.sender else {
            return self.identities.is_open();
        };
        let submitter = Submitter {
            identity: sender.identity,
            role: sender.role,
            scope: run.scope,
            topic: run.topic,
        };
        if sender.node == *self.node.name() {
            return self.identities.allow(&submitter, &self.home);
        }
        self.ask(&sender.node, &submitter).await != Some(false)
            && self.identities.policy_allows(&submitter)
    }

    async fn ask(&self, origin: &NodeId, submitter: &Submitter) -> Option<bool> {
        let mut nodes = self.node.nodes().into_iter();
        let peer = nodes.find(|peer| peer.live && peer.run.node == *origin)?;
        let answer = self
            .node
            .call(origin, peer.run.incarnation, submitter, Duration::ZERO);
        timeout(ANSWER_MAX, answer).await.ok()?.ok()?
    }

    async fn answer(self, mut calls: Calls<Submitter>) {
        while let Some((submitter, caller)) = calls.next().await {
            let is_allowed = || self.identities.allow(&submitter, &self.home);
            caller.answer(&self.has_current_rules().then(is_allowed));
        }
    }

    fn has_current_rules(&self) -> bool {
        let newest = self.node.policies().and_then(|policies| policies.newest());
        newest.map(|policy| policy.version()) <= self.identities.policy_version()
            && !self.identities.lacks_policy()
    }
}

const ANSWER_MAX: Duration = Duration::from_secs(5);
const POLICY_CHECK: Duration = Duration::from_millis(100);
