//! A subscriber whose topics come and go, and a publisher on those topics that it never talks to.

use std::time::Duration;

use tidings::Node;
use tidings::config::MailboxConfig;
use tokio::time::interval;

use crate::clients::agent::Agent;
use crate::journal::Journal;
use crate::plan::event::Reach;
use crate::plan::{pattern, topic};
use crate::task_group::TaskGroup;

/// One side of a series of subscriptions. Errors are ignored, because they only mean that its node leaves.
pub(crate) struct Churner {
    agent: Agent,
}

impl Churner {
    pub(crate) fn open(
        node: &Node,
        host: usize,
        tasks: &TaskGroup,
        journal: &Journal,
    ) -> Option<Self> {
        // In the scope of the workload, a subscription to `>` would hide a missing route.
        let scope = "churn".parse().expect("it is the name of a scope");
        let mailbox = MailboxConfig::default();
        let (agent, _) = Agent::open(node, (host, AGENT), scope, mailbox, tasks, journal).ok()?;
        Some(Self { agent })
    }

    /// Returns a number that no other series has.
    pub(crate) fn series(&self) -> usize {
        self.agent.session()
    }

    /// Subscribes to a new topic after each pause, and ends its oldest subscription.
    pub(crate) async fn subscribe(mut self, times: usize, pause: Duration) {
        let series = self.series();
        let mut pace = interval(pause);
        for step in 0..times {
            pace.tick().await;
            let _ = self.agent.subscribe(&pattern(&name(series, step)));
            if let Some(oldest) = step.checked_sub(ALIVE) {
                self.agent.unsubscribe(&pattern(&name(series, oldest)));
            }
        }
        // Its last subscriptions stay, so that their messages stay owed.
        std::future::pending().await
    }

    /// Publishes at the subscriber's pace, on topics of every age.
    pub(crate) async fn publish(mut self, series: usize, times: usize, pause: Duration) {
        let mut pace = interval(pause * PUBLISH_EVERY as u32);
        for step in (0..times).step_by(PUBLISH_EVERY) {
            pace.tick().await;
            let topic = topic(&name(series, step - step % ALIVE));
            let _ = self.agent.publish(&topic, 0, Reach::All, 1);
        }
        std::future::pending().await
    }
}

fn name(series: usize, step: usize) -> String {
    format!("churn.{series}.{step}")
}

/// The agent number that all of them share.
const AGENT: usize = 30_003;
/// The number of subscriptions at a time.
const ALIVE: usize = 100;
const PUBLISH_EVERY: usize = 7;
