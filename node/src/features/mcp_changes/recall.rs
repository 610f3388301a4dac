use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_membership::{Membership, Scope, Topic};
use tidings_transport::Transport;
use tokio::time::{Instant, timeout_at};

use super::log::ChangesSince;
use super::position::Position;
use super::{BOUNDS, McpChanges};
use crate::core::message::Message;
use crate::core::questions::Body;
use crate::core::questions::node_questions::{NodeQuestions, ask_until_answered};
use crate::features::everywhere::barriers::confirm;

/// One result of a [`Recall`]: changes of a node that may have been missed, or why it sent none.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recalled {
    /// A live node has sent its changes, or the next part of them.
    Changes {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// The number up to which its changes are known now.
        number: u64,
        /// The changes that were not known before, each once, in the order of their last
        /// publications. None if the recall began without a position.
        messages: Vec<Message>,
        /// Whether these are all. If not, the node has forgotten some, and
        /// anything may have changed.
        is_complete: bool,
        /// Whether the node has more changes after `number`. It sends them next, or it is reported
        /// as [silent](Self::Silent).
        has_more: bool,
    },
    /// A later incarnation of the node has replaced this one. The changes that it had not sent are
    /// lost, so anything may have changed.
    Gone {
        /// The node.
        node: NodeId,
        /// The incarnation that has ended.
        incarnation: Incarnation,
    },
    /// The incarnation has left the cluster gracefully. It had sent all changes
    /// before, unless there was a [gap](tidings_membership::Event::Gap) of unknown
    /// size that it has not closed since.
    Left {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// The incarnation cannot be reached, and may come back with its changes. It may also be one of
    /// which no change is known yet.
    Missing {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// A live node has not sent all its changes in time. Those that it has sent are valid, and the
    /// caller may ask for the rest again.
    Silent {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
}

/// The answers of all nodes, as they arrive. It holds at most one answer of each node, of up to
/// 64 KiB, and asks for the next one when the caller has taken it.
#[derive(derive_more::Debug)]
#[debug("Recall {{ asked: {asked:?}, .. }}")]
pub struct Recall {
    /// Results that need no question.
    known: VecDeque<Recalled>,
    open: NodeQuestions<(Recalled, Option<NodeRecall>)>,
    /// The nodes that have not sent all their changes yet.
    asked: Vec<NodeRun>,
    until: Instant,
}

/// Asks a node which changes of an MCP server were published there after this number.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangesQuery {
    pub(crate) scope: Scope,
    pub(crate) server: Topic,
    pub(crate) after: u64,
}

impl Body for ChangesQuery {
    const KIND: u8 = 2;
}

impl Body for ChangesSince {
    const KIND: u8 = 4;
}

/// The questions to one incarnation, and how far it has answered.
struct NodeRecall {
    run: NodeRun,
    changes: Arc<McpChanges>,
    /// None if the incarnation is this node's own, which answers by itself.
    transport: Option<Transport>,
    scope: Scope,
    server: Topic,
    /// The number up to which its changes are known. None if the recall began without a position:
    /// then only the last number is wanted.
    after: Option<u64>,
    /// The bytes of its answers so far.
    bytes: usize,
}

/// Asks all live nodes for the changes that were published there since this position.
pub(crate) fn recall(
    changes: &Arc<McpChanges>,
    membership: &Membership,
    transport: Option<&Transport>,
    scope: &Scope,
    server: &Topic,
    since: Option<&Position>,
    limit: Duration,
) -> Recall {
    let nodes = membership.view().nodes();
    let newest = |node: &NodeId| {
        let newest = nodes.iter().find(|other| other.run.node == *node)?;
        Some((newest.run.incarnation, newest.live, newest.left))
    };
    let runs = since.into_iter().flat_map(Position::iter);
    let unreachable = runs.filter_map(|(node, incarnation, _)| {
        unreachable_result(newest(node), node.clone(), incarnation)
    });
    let mut known: VecDeque<_> = unreachable.collect();
    let is_known = |run: &NodeRun| since.is_some_and(|since| since.has(&run.node, run.incarnation));
    let missing = nodes
        .iter()
        .filter(|node| !node.live && !node.left && !is_known(&node.run));
    known.extend(missing.map(|node| Recalled::Missing {
        node: node.run.node.clone(),
        incarnation: node.run.incarnation,
    }));
    let (mut open, mut asked) = (NodeQuestions::default(), Vec::new());
    for node in nodes.into_iter().filter(|node| node.is_self || node.live) {
        let run = node.run;
        let first = NodeRecall {
            run: run.clone(),
            changes: Arc::clone(changes),
            transport: transport.filter(|_| !node.is_self).cloned(),
            scope: scope.clone(),
            server: server.clone(),
            after: since.map(|since| since.number(&run.node, run.incarnation)),
            bytes: 0,
        };
        asked.push(run.clone());
        open.add(run, first.begin(membership.clone()));
    }
    Recall {
        known,
        open,
        asked,
        until: Instant::now() + limit,
    }
}

impl Recall {
    /// Returns the next result. None once every live node has sent all its changes or was reported
    /// as silent. Cancelling the call loses nothing.
    pub async fn next(&mut self) -> Option<Recalled> {
        if let Some(known) = self.known.pop_front() {
            return Some(known);
        }
        if let Ok(Some((run, (recalled, rest)))) = timeout_at(self.until, self.open.next()).await {
            match rest {
                Some(rest) => self.open.add(run, rest.ask()),
                None => self.asked.retain(|asked| *asked != run),
            }
            return Some(recalled);
        }
        let silent = self.asked.pop()?;
        self.open.retain(|run| *run != silent);
        Some(Recalled::Silent {
            node: silent.node,
            incarnation: silent.incarnation,
        })
    }
}

/// Returns the result for an incarnation that cannot be asked. None if it is live. `newest` is the
/// newest incarnation of its node, whether that is live, and whether it has left.
fn unreachable_result(
    newest: Option<(Incarnation, bool, bool)>,
    node: NodeId,
    incarnation: Incarnation,
) -> Option<Recalled> {
    match newest {
        Some((newest, ..)) if newest > incarnation => Some(Recalled::Gone { node, incarnation }),
        Some((newest, true, _)) if newest == incarnation => None,
        Some((newest, _, true)) if newest == incarnation => {
            Some(Recalled::Left { node, incarnation })
        }
        _ => Some(Recalled::Missing { node, incarnation }),
    }
}

impl NodeRecall {
    /// Asks for the first time.
    async fn begin(self, membership: Membership) -> (Recalled, Option<Self>) {
        // The node sends later changes by itself only if its routes have the
        // subscriptions of this one.
        if let Some(transport) = &self.transport {
            confirm(membership, transport.clone(), self.run.clone()).await;
        }
        self.ask().await
    }

    /// Asks for the next changes. Returns them, and the question for the rest if there is more.
    async fn ask(self) -> (Recalled, Option<Self>) {
        // Nothing comes after the greatest number, so the answer only has the last number.
        let after = self.after.unwrap_or(u64::MAX);
        let Some(transport) = &self.transport else {
            let answer = self.changes.since(&self.scope, &self.server, after);
            return self.take(answer, 0);
        };
        let question = ChangesQuery {
            scope: self.scope.clone(),
            server: self.server.clone(),
            after,
        };
        let reply = ask_until_answered(transport, &self.run, &question, |_| true).await;
        self.take(ChangesSince::decode(&reply), reply.len())
    }

    /// Handles an answer. It is none if the node keeps no log of changes, so that anything may have
    /// changed there.
    fn take(mut self, answer: Option<ChangesSince>, bytes: usize) -> (Recalled, Option<Self>) {
        let answer = answer.unwrap_or_else(|| ChangesSince {
            number: self.after.unwrap_or(0),
            ..ChangesSince::default()
        });
        self.bytes += bytes;
        let goes_on = self.after.is_some_and(|after| answer.number > after);
        // A node that sends more than a log can hold is broken.
        let may_go_on = goes_on && self.bytes <= 2 * BOUNDS.bytes_max;
        let has_more = answer.has_more && may_go_on;
        let messages = answer.messages.into_iter();
        let recalled = Recalled::Changes {
            node: self.run.node.clone(),
            incarnation: self.run.incarnation,
            number: answer.number,
            messages: messages
                .map(|(topic, payload)| Message::new(topic, payload))
                .collect(),
            is_complete: answer.is_complete && has_more == answer.has_more,
            has_more,
        };
        self.after = Some(answer.number);
        (recalled, has_more.then_some(self))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn an_unreachable_incarnation_is_known_to_be_gone_or_may_return() {
        let unreachable_result = |newest: Option<(u64, bool, bool)>| {
            let newest = newest.map(|(incarnation, live, left)| (incarnation.into(), live, left));
            unreachable_result(newest, "n1".parse().unwrap(), 7.into())
        };
        assert_eq!(unreachable_result(Some((7, true, false))), None);
        assert_matches!(
            unreachable_result(Some((7, false, true))),
            Some(Recalled::Left { .. })
        );
        for missing in [Some((7, false, false)), Some((6, true, false)), None] {
            assert_matches!(unreachable_result(missing), Some(Recalled::Missing { .. }));
        }
        for (live, left) in [(true, false), (false, true), (false, false)] {
            assert_matches!(
                unreachable_result(Some((8, live, left))),
                Some(Recalled::Gone { .. })
            );
        }
    }

    /// Returns the questions to an incarnation whose changes are known up to this number.
    fn asked(after: Option<u64>) -> NodeRecall {
        let run: NodeRun =
            NodeRun::new("n1".parse().unwrap(), 7.into(), ([127, 0, 0, 1], 1).into());
        let changes = McpChanges::new(run.node.clone(), run.incarnation, false);
        NodeRecall {
            run,
            changes: Arc::new(changes),
            transport: None,
            scope: Scope::default(),
            server: "mcp.weather".parse().unwrap(),
            after,
            bytes: 0,
        }
    }

    fn since(number: u64, has_more: bool) -> Option<ChangesSince> {
        Some(ChangesSince {
            number,
            messages: Vec::new(),
            is_complete: true,
            has_more,
        })
    }

    /// Returns `number`, `is_complete` and `has_more` of an answer.
    fn told(recalled: &Recalled) -> (u64, bool, bool) {
        let Recalled::Changes {
            number,
            is_complete,
            has_more,
            ..
        } = *recalled
        else {
            panic!("{recalled:?}");
        };
        (number, is_complete, has_more)
    }

    #[test]
    fn a_node_with_more_changes_is_asked_again_from_its_last_number() {
        let (recalled, rest) = asked(Some(5)).take(since(9, true), 10);
        assert_eq!(told(&recalled), (9, true, true));
        let rest = rest.unwrap();
        assert_eq!(rest.after, Some(9));
        let (recalled, rest) = rest.take(since(12, false), 10);
        assert_eq!((told(&recalled), rest.is_none()), ((12, true, false), true));
    }

    #[test]
    fn a_node_that_always_has_more_changes_is_not_asked_for_ever() {
        let (mut next, mut answers) = (Some(asked(Some(0))), 0);
        while let Some(asked) = next {
            answers += 1;
            let (recalled, rest) = asked.take(since(answers, true), 1 << 20);
            assert_eq!(told(&recalled), (answers, rest.is_some(), rest.is_some()));
            next = rest;
        }
        assert_eq!(answers, 33);
        // Neither is a node whose number does not grow.
        for after in [Some(9), Some(10), None] {
            let (recalled, rest) = asked(after).take(since(9, true), 10);
            assert_eq!((told(&recalled), rest.is_none()), ((9, false, false), true));
        }
    }

    #[test]
    fn a_node_without_a_change_log_gives_an_incomplete_answer() {
        for (after, number) in [(Some(5), 5), (None, 0)] {
            let (recalled, rest) = asked(after).take(None, 1);
            assert_eq!(
                (told(&recalled), rest.is_none()),
                ((number, false, false), true)
            );
        }
    }
}
