//! A caller that subscribes to a new topic for each request, and a tool that answers there at once.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings::config::MailboxConfig;
use tidings::{Node, Pattern, Topic};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::interval;

use crate::clients::agent::Agent;
use crate::journal::Journal;
use crate::plan::event::Reach;
use crate::plan::{pattern, topic};
use crate::task_group::TaskGroup;

/// One side of a series of requests. Errors are ignored, because they only mean that its node leaves.
pub(crate) struct Party {
    agent: Agent,
    received: UnboundedReceiver<Topic>,
}

impl Party {
    pub(crate) fn open(
        node: &Node,
        host: usize,
        tasks: &TaskGroup,
        journal: &Journal,
    ) -> Option<Self> {
        // In the scope of the workload, a subscription to `>` would hide a missing route.
        let scope = "conversations".parse().expect("it is the name of a scope");
        let mailbox = MailboxConfig::default();
        let (agent, received) =
            Agent::open(node, (host, AGENT), scope, mailbox, tasks, journal).ok()?;
        Some(Self { agent, received })
    }

    /// Returns a number that no other series of requests has.
    pub(crate) fn series(&self) -> usize {
        self.agent.session()
    }

    /// Answers each request of its series with tokens.
    pub(crate) async fn serve(mut self) {
        let _ = self
            .agent
            .subscribe(&pattern(&format!("ask.{}.*", self.series())));
        while let Some(request) = self.received.recv().await {
            let tokens = topic(&request.as_str().replace("ask", "tokens"));
            let _ = self.agent.publish_all(&tokens, 0, Reach::All, TOKENS, 1);
        }
    }

    /// Sends requests, and unsubscribes from each answer once it is complete. An incomplete answer
    /// keeps its member until the run ends, so that its tokens stay owed.
    pub(crate) async fn call(mut self, series: usize, mut times: usize, pause: Duration) {
        let mut open: BTreeMap<Topic, (Pattern, usize)> = BTreeMap::new();
        let mut pace = interval(pause);
        loop {
            tokio::select! {
                _ = pace.tick(), if times > 0 => {
                    times -= 1;
                    let name = |first| format!("{first}.{series}.{times}");
                    let joined = pattern(&name(if times.is_multiple_of(3) { "*" } else { "tokens" }));
                    let _ = self.agent.subscribe(&joined);
                    let _ = self.agent.publish(&topic(&name("ask")), 0, Reach::Others, 1);
                    open.insert(topic(&name("tokens")), (joined, 0));
                }
                token = self.received.recv() => {
                    let Some((joined, count)) = token.and_then(|topic| open.get_mut(&topic)) else {
                        return;
                    };
                    *count += 1;
                    if *count == TOKENS {
                        self.agent.unsubscribe(joined);
                    }
                }
            }
        }
    }
}

/// The agent number that all callers and tools share.
const AGENT: usize = 30_000;
const TOKENS: usize = 3;
