//! Logs a publisher that has reached its rate, together with the agent that it probably answers.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_membership::{AgentName, Topic};
use tracing::warn;

use super::SessionState;
use crate::core::mailbox::delivery::LastTaken;
use crate::features::rates::rate::Rate;

/// The loops that were logged: two agents, each with its topic. It starts anew when it is full.
#[derive(Debug, Default)]
pub(crate) struct LoggedLoops(Mutex<BTreeSet<[(String, Topic); 2]>>);

impl SessionState {
    /// Logs that this session has reached a rate on this topic, unless its loop was logged before.
    pub(super) fn log_loop(&self, topic: &Topic, rate: Rate) {
        let agent = name(self.agent.as_ref(), self.access.name());
        let Some(heard) = self.last_heard() else {
            return warn!(agent, %topic, %rate, "a publisher has reached its rate");
        };
        let identity = heard.sender.identity.as_deref().unwrap_or_default();
        let other_agent = name(heard.sender.agent.as_ref(), identity);
        let mut pair = [
            (agent.to_owned(), topic.clone()),
            (other_agent.to_owned(), heard.topic.clone()),
        ];
        pair.sort();
        let mut logged = self.node.logged_loops.0.lock();
        if logged.len() == LOOPS_MAX {
            logged.clear();
        }
        if logged.insert(pair) {
            warn!(
                agent, %topic, other_agent, other_topic = %heard.topic,
                other_node = %heard.sender.node, %rate,
                "a publisher has reached its rate, perhaps in a loop with the agent that it heard last"
            );
        }
    }

    /// Returns the message that the agent received last. It may receive with another session.
    fn last_heard(&self) -> Option<LastTaken> {
        let recent = |session: &SessionState| {
            let last = session.mailbox.last_taken();
            last.filter(|last| last.at.elapsed() < HEARD_MAX)
        };
        recent(self).or_else(|| {
            let all = self.node.open.all();
            let same = all.iter().filter(|other| {
                other.agent == self.agent && other.access.name() == self.access.name()
            });
            same.filter_map(|other| recent(other))
                .max_by_key(|last| last.at)
        })
    }
}

/// Returns the name of the agent, or else that of its identity.
fn name<'a>(agent: Option<&'a AgentName>, identity: &'a str) -> &'a str {
    agent.map_or(identity, AgentName::as_str)
}

const LOOPS_MAX: usize = 256;
/// A publisher is unlikely to be answering a message that is older than this.
const HEARD_MAX: Duration = Duration::from_secs(60);
