//! Describes the open sessions for lists of agents.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use super::{SessionState, Sessions};
use crate::core::routing::inbox_locations::is_private;
use crate::features::agents::agent::{Agent, AgentId, AgentSubscription, AgentWorker, keep_first};
use crate::features::agents::wire::{AgentsQuery, NodeAgents};

impl Sessions {
    /// Returns those agents of this node that the query wants, as many as fit into a reply.
    pub(crate) fn agents(&self, query: &AgentsQuery) -> NodeAgents {
        let mut sessions = self.open.all();
        sessions.retain(|session| {
            query.wants(&session.routes.scope, session.id.number())
                && session.is_listed.load(Relaxed)
                && !session.has_ended()
        });
        sessions.sort_unstable_by_key(|session| session.id);
        let mut workers: HashMap<u64, Vec<AgentWorker>> = HashMap::new();
        #[cfg(feature = "jobs")]
        for (session, pattern, slots) in self.features.jobs.local_workers() {
            let of_session = workers.entry(session).or_default();
            of_session.push(AgentWorker { pattern, slots });
        }
        query.take(sessions.iter().map(|session| {
            let workers = workers.remove(&session.id.number());
            session.describe(workers.unwrap_or_default())
        }))
    }
}

impl SessionState {
    fn describe(&self, workers: Vec<AgentWorker>) -> Agent {
        let id = AgentId {
            node: self.node.broker.node.clone(),
            number: self.id.number(),
        };
        let mut agent = Agent::new(id, self.routes.scope.clone(), self.agent.clone());
        agent.identity.clone_from(&self.sender.load().identity);
        agent.workers_total = workers.len();
        agent.workers = workers;

        let subscriptions = self.subscriptions.lock();
        let mut shown: Vec<_> = subscriptions.made.iter().collect();
        shown.retain(|(_, made)| !is_private(&made.pattern, made.queue.as_ref()));
        agent.subscriptions_total = shown.len();
        keep_first(&mut shown, |(a_id, a), (b_id, b)| {
            (&a.pattern, a_id).cmp(&(&b.pattern, b_id))
        });
        for (member, made) in shown {
            let metadata = subscriptions.metadata.get(member);
            agent.subscriptions.push(AgentSubscription {
                topic: made.pattern.clone(),
                member: *member,
                queue: made.queue.clone(),
                metadata: metadata.cloned().unwrap_or_default(),
            });
        }
        drop(subscriptions);
        agent.shortened()
    }
}
