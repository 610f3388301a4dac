//! Fills a page with the agents of one node after another, in the order of the nodes' names.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use futures_util::future::join_all;
use tidings_identity::{NodeId, NodeRun};
use tidings_membership::{Scope, View};
use tidings_transport::Transport;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::agent::{Agent, AgentId, AgentSubscription, FROM_VIEW};
use super::wire::{AgentsQuery, NodeAgents};
use crate::core::questions::Body;

/// Selects a page of agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentFilter {
    /// Only the agents in this scope. By default those of all scopes.
    pub scope: Option<Scope>,
    /// The [`next`](AgentPage::next) of the page before.
    pub after: Option<AgentId>,
    /// The most agents on the page, by default 1,000. A page also ends after about 512 KiB.
    pub limit: usize,
}

/// A page of agents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AgentPage {
    /// The agents, sorted by node, and on each node by age.
    pub agents: Vec<Agent>,
    /// Where the next page begins; none if this is the last. A page may be short, or even empty,
    /// although more follow.
    pub next: Option<AgentId>,
    /// The live nodes of this page that did not answer in time. Their
    /// agents come from the view, and are not [reported](Agent::is_reported).
    pub unanswered: Vec<NodeId>,
}

/// The places from which a node learns of agents.
pub(crate) struct Sources<'a, F> {
    pub(crate) view: &'a View,
    /// None for a node on its own.
    pub(crate) transport: Option<&'a Transport>,
    pub(crate) node: &'a NodeId,
    /// Returns the agents of this node.
    pub(crate) local: F,
}

impl Default for AgentFilter {
    fn default() -> Self {
        Self {
            scope: None,
            after: None,
            limit: 1_000,
        }
    }
}

impl<F: Fn(&AgentsQuery) -> NodeAgents> Sources<'_, F> {
    pub(crate) async fn list(&self, filter: AgentFilter) -> AgentPage {
        let mut filling = Filling {
            page: AgentPage::default(),
            limit: filter.limit.max(1),
            bytes: 0,
            until: Instant::now() + ASKING_MAX,
        };
        let after = filter.after.as_ref();
        let nodes = self.view.nodes().into_iter().filter(|node| node.live);
        let mut nodes: Vec<_> = nodes.map(|node| node.run).collect();
        nodes.retain(|run| after.is_none_or(|after| run.node >= after.node));
        // The node at which the last page ended often fills this one too, so it is asked alone.
        let (resumed, others) = nodes.split_at(nodes.len().min(after.is_some().into()));
        for runs in resumed.chunks(1).chain(others.chunks(ASKED_AT_ONCE)) {
            if filling.is_late() && runs[0] != nodes[0] {
                let node = runs[0].node.clone();
                filling.page.next = Some(AgentId { node, number: 0 });
                break;
            }
            let count_max = filling.wanted();
            let asked = runs.iter().map(|run| {
                let after = after.filter(|after| after.node == run.node);
                let query = AgentsQuery {
                    scope: filter.scope.clone(),
                    after: after.map_or(0, |after| after.number),
                    count_max,
                };
                async move { (run, self.ask(run, &query).await, query) }
            });
            let replies = join_all(asked).await;
            for (run, reply, query) in replies {
                if !self.add_node(&mut filling, run, query, reply).await {
                    let last = filling.page.agents.last();
                    filling.page.next = last.map(|agent| agent.id.clone());
                    return filling.page;
                }
            }
        }
        filling.page
    }

    /// Adds the agents of a node's first reply, and asks it for the others. Returns false if the
    /// page has to end before the node's last agent.
    async fn add_node(
        &self,
        filling: &mut Filling,
        run: &NodeRun,
        mut query: AgentsQuery,
        mut reply: Option<NodeAgents>,
    ) -> bool {
        while let Some(NodeAgents { agents, has_more }) = reply {
            query.after = agents.last().map_or(query.after, |last| last.id.number);
            if !filling.add(agents) || has_more && filling.is_late() {
                return false;
            } else if !has_more {
                return true;
            }
            query.count_max = filling.wanted();
            reply = self.ask(run, &query).await;
        }
        filling.page.unanswered.push(run.node.clone());
        filling.add(self.read_view(&run.node, &query).await)
    }

    /// Asks a node for its agents. Returns none if they have to come from the view.
    async fn ask(&self, run: &NodeRun, query: &AgentsQuery) -> Option<NodeAgents> {
        if run.node == *self.node {
            yield_now().await;
            return Some((self.local)(query));
        }
        // A list that has begun with the view goes on with it, because the numbers differ.
        if query.after >= FROM_VIEW {
            return None;
        }
        let reply = self
            .transport?
            .ask(&run.node, run.incarnation, query.encode());
        let reply = timeout(ANSWER_WAIT, reply).await.ok()?.ok()?;
        query.read(&run.node, &reply)
    }

    /// Makes an agent of all members on a node that have the same scope and name.
    async fn read_view(&self, node: &NodeId, query: &AgentsQuery) -> Vec<Agent> {
        let mut agents = BTreeMap::new();
        for (count, (scope, topic, member)) in self.view.members_on(node).enumerate() {
            if count % MEMBERS_AT_ONCE == 0 {
                yield_now().await;
            }
            // Unlike a position, a hash stays the same while other agents come and go.
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((scope, &member.agent));
            let number = FROM_VIEW | hash;
            if !query.wants(scope, number) {
                continue;
            }
            let agent = agents.entry(number).or_insert_with(|| {
                let node = node.clone();
                Agent::new(AgentId { node, number }, scope.clone(), member.agent)
            });
            agent.subscriptions_total += 1;
            agent.subscriptions.push(AgentSubscription {
                topic: topic.clone(),
                member: member.member,
                queue: member.queue,
                metadata: member.metadata,
            });
        }
        let agents = agents.into_values().take(query.count_max);
        agents.map(Agent::shortened).collect()
    }
}

/// A page that is being filled.
struct Filling {
    page: AgentPage,
    limit: usize,
    bytes: usize,
    until: Instant,
}

impl Filling {
    /// Returns how many agents to ask for. One more than fit shows whether a next page is needed.
    fn wanted(&self) -> usize {
        (self.limit - self.page.agents.len()).saturating_add(1)
    }

    fn is_late(&self) -> bool {
        Instant::now() > self.until
    }

    /// Adds agents while they fit. Returns whether all did.
    fn add(&mut self, agents: Vec<Agent>) -> bool {
        for agent in agents {
            self.bytes += agent.bytes();
            if self.page.agents.len() == self.limit || self.bytes > PAGE_BYTES_MAX {
                return false;
            }
            self.page.agents.push(agent);
        }
        true
    }
}

/// How many pages a node fills at a time. Further callers wait for their turn, so the replies in
/// memory are bounded, and most of a link's questions stay free for other purposes.
pub(crate) const LISTINGS_MAX: usize = 8;
const ASKED_AT_ONCE: usize = 32;
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// After this time no further question is asked, and the page ends where it is.
const ASKING_MAX: Duration = Duration::from_millis(2_500);
/// Half of the default limit on payloads, so that a page fits into a message.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// How many members of the view are read before other tasks get a turn.
const MEMBERS_AT_ONCE: usize = 2_048;
