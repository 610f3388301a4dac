//! Explains what a node knows of a topic and how, and whether the other nodes see the same.
//!
//! The node asks each other node over its link for a [`TopicFingerprint`] of each node: the number of the
//! topic's members and a digest of them. The questions change nothing in gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_membership::{Member, Membership, NodeSummary, Pattern, Scope, TopicFingerprint, View};
use tidings_transport::{AskError, LinkInfo, Transport};
use tokio::time::{Instant, sleep, timeout_at};

use crate::core::questions::Body;
use crate::core::questions::node_questions::{ASK_AGAIN, NodeQuestions};

/// All that a node knows of a topic, and how the views of the other nodes compare.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Explanation {
    /// This node and all others that it knows, by name.
    pub nodes: Vec<ExplainedNode>,
    /// The views of the other live nodes, as they report them, by name.
    pub others: Vec<OtherView>,
}

/// The members of a topic on one node, and how this node knows of them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExplainedNode {
    /// The node with its newest incarnation, and whether it is live.
    pub node: NodeSummary,
    /// Its [members](View::members) of the topic. None are shown if the node is not live.
    pub members: Vec<Member>,
    /// The version of its state that this node knows. It grows with each change of the node's
    /// memberships and of its gossip state. None if the node is not live, or its state is not
    /// complete here yet.
    pub version: Option<u64>,
    /// How long ago this node took in that state. None for this node itself.
    pub age: Option<Duration>,
    /// How long ago the node itself was last heard over its own link, and not by way of others.
    pub heard: Option<Duration>,
    /// The link that a message to the node takes, and the losses on it. None for this node itself,
    /// and for a node that is not kept as a peer.
    pub link: Option<LinkInfo>,
}

/// Another node's view of the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OtherView {
    /// The node and its incarnation.
    pub run: NodeRun,
    /// Its answer.
    pub says: ViewComparison,
}

/// How the view of another node compares with that of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ViewComparison {
    /// It shows the same members on the same nodes.
    Same,
    /// It differs on these nodes, by name. After a recent change, one of the two may
    /// not know of it yet.
    Differs(Vec<Difference>),
    /// There is no link to the node, so it could not be asked.
    NoLink,
    /// The node did not answer in time, or does not know such questions.
    NoAnswer,
}

/// A node whose members two other nodes see differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct Difference {
    /// The node whose members differ.
    pub node: NodeId,
    /// The view of the answering node, or `None` if it considers that node gone.
    pub here: Option<ObservedState>,
    /// The view of the other node, or `None` if it considers that node gone.
    pub there: Option<ObservedState>,
}

/// One node's view of the topic's members on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemars", schemars(rename = "ObservedMembers"))]
pub struct ObservedState {
    /// The incarnation of the node with the members.
    pub incarnation: Incarnation,
    /// The version of that node's gossip state that the
    /// view is based on. `None` in a node's view of itself.
    pub version: Option<u64>,
    /// The number of members.
    ///
    /// The members may differ even if their numbers are equal.
    pub members: usize,
}

/// Explains a topic. The other nodes have until `limit` to answer.
pub(crate) async fn explain(
    membership: Membership,
    transport: Option<Transport>,
    scope: Scope,
    pattern: Pattern,
    limit: Duration,
) -> Explanation {
    let until = Instant::now() + limit;
    let announced = membership.version() + membership.last_change();
    let others = match &transport {
        Some(transport) => ask(&membership, transport, &scope, &pattern, until).await,
        None => Vec::new(),
    };
    let links = transport.as_ref().map(Transport::links);
    let links = links.unwrap_or_default().into_iter();
    let mut links: BTreeMap<_, _> = links.map(|link| (link.peer.clone(), link)).collect();
    // Idle peers exchange little gossip, so any packet counts.
    let mut heard: BTreeMap<_, _> = membership.heard().into_values().collect();
    for (run, at) in transport.iter().flat_map(Transport::heard) {
        let last = heard.entry(run).or_insert(at);
        *last = at.max(*last);
    }
    let (view, now) = (membership.view(), Instant::now());
    let mut members: BTreeMap<NodeId, Vec<Member>> = BTreeMap::new();
    for member in view.members(&scope, &pattern) {
        let of_node = members.entry(member.node.clone()).or_default();
        of_node.push(member);
    }
    let explained = |node: NodeSummary| {
        let name = &node.run.node;
        let known = view.known(name);
        let heard = heard.get(&node.run);
        ExplainedNode {
            members: members.remove(name).unwrap_or_default(),
            version: match node.is_self {
                true => Some(announced),
                false => known
                    .as_ref()
                    .map(|known| known.version + changes(&view, name, node.run.incarnation)),
            },
            age: known.map(|known| now.duration_since(known.since)),
            heard: heard.map(|at| now.duration_since(*at)),
            link: links.remove(name),
            node,
        }
    };
    Explanation {
        nodes: view.nodes().into_iter().map(explained).collect(),
        others,
    }
}

/// Asks one node. A question that is lost with its link is repeated for a moment, because a link on a
/// better path may be about to take its place.
async fn ask_one(transport: Transport, run: NodeRun, question: Bytes) -> Result<Bytes, AskError> {
    const REPEATS_MAX: u32 = 25;
    let had_link = transport.is_linked(&run);
    let mut repeats = 0;
    loop {
        let answer = transport.ask(&run.node, run.incarnation, question.clone());
        match answer.await {
            Err(AskError::NoLink) if had_link && repeats < REPEATS_MAX => sleep(ASK_AGAIN).await,
            answer => return answer,
        }
        repeats += 1;
    }
}

/// Asks each live node for its view, and compares that with the view here.
async fn ask(
    membership: &Membership,
    transport: &Transport,
    scope: &Scope,
    pattern: &Pattern,
    until: Instant,
) -> Vec<OtherView> {
    let view = membership.view();
    let others = view.nodes().into_iter();
    let others = others.filter(|node| node.live && !node.is_self);
    let mut answers: BTreeMap<NodeRun, Answer> = others.map(|node| (node.run, None)).collect();
    let question = TopicQuery {
        scope: scope.clone(),
        pattern: pattern.clone(),
    }
    .encode();
    let mut questions = NodeQuestions::default();
    for run in answers.keys() {
        let asking = ask_one(transport.clone(), run.clone(), question.clone());
        questions.add(run.clone(), asking);
    }
    let before = by_node(sights(&view, scope, pattern));
    while let Ok(Some((run, answer))) = timeout_at(until, questions.next()).await {
        answers.insert(run, Some(answer));
    }
    let after = by_node(sights(&membership.view(), scope, pattern));
    let testimony = |answer: Answer| match answer {
        Some(Ok(answer)) => match TopicReply::decode(&answer) {
            Some(TopicReply { sights, is_all }) => compare(&before, &after, sights, is_all),
            None => ViewComparison::NoAnswer,
        },
        Some(Err(AskError::NoLink)) => ViewComparison::NoLink,
        _ => ViewComparison::NoAnswer,
    };
    let other = |(run, answer)| OtherView {
        run,
        says: testimony(answer),
    };
    answers.into_iter().map(other).collect()
}

/// The answer of a node, or the error; none if it has not answered in time.
type Answer = Option<Result<Bytes, AskError>>;

/// The observed state of a topic, by node.
type Sights = BTreeMap<NodeId, TopicFingerprint>;

/// Summarises the topic on each node, with the [version](ExplainedNode::version) that users see.
fn sights(view: &View, scope: &Scope, pattern: &Pattern) -> impl Iterator<Item = TopicFingerprint> {
    view.sights(scope, pattern).map(|mut sight| {
        if sight.version > 0 {
            sight.version += changes(view, &sight.node, sight.incarnation);
        }
        sight
    })
}

fn changes(view: &View, node: &NodeId, incarnation: Incarnation) -> u64 {
    view.last_change(node, incarnation).unwrap_or(0)
}

fn by_node(sights: impl IntoIterator<Item = TopicFingerprint>) -> Sights {
    let sights = sights.into_iter();
    sights.map(|sight| (sight.node.clone(), sight)).collect()
}

/// Compares another view with the view here before the question and after the answers. It differs
/// on a node if it agrees with neither. If the answer is cut short (`is_all` is false), the nodes
/// that it omits do not count.
fn compare(
    before: &Sights,
    after: &Sights,
    there: Vec<TopicFingerprint>,
    is_all: bool,
) -> ViewComparison {
    let there = by_node(there);
    let nodes: BTreeSet<_> = after.keys().chain(there.keys()).collect();
    let differs = |node: &&NodeId| match there.get(*node) {
        None if !is_all => false,
        there => !same(before.get(*node), there) && !same(after.get(*node), there),
    };
    let difference = |node: &NodeId| Difference {
        node: node.clone(),
        here: after.get(node).map(ObservedState::from),
        there: there.get(node).map(ObservedState::from),
    };
    let different = nodes.into_iter().filter(differs);
    let differences: Vec<_> = different.map(difference).collect();
    match differences.is_empty() {
        true => ViewComparison::Same,
        false => ViewComparison::Differs(differences),
    }
}

fn same(here: Option<&TopicFingerprint>, there: Option<&TopicFingerprint>) -> bool {
    let brief = |sight: &TopicFingerprint| (sight.incarnation, sight.members, sight.digest);
    here.map(brief) == there.map(brief)
}

/// Asks a node what its view shows of a topic.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TopicQuery {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
}

/// The members of a topic on each node, as one view shows them.
#[derive(Serialize, Deserialize)]
pub(crate) struct TopicReply {
    pub(crate) sights: Vec<TopicFingerprint>,
    /// False if not all nodes fit into the reply.
    pub(crate) is_all: bool,
}

impl Body for TopicQuery {
    const KIND: u8 = 1;
}

impl Body for TopicReply {
    const KIND: u8 = 3;
}

impl TopicQuery {
    pub(crate) fn reply(&self, view: &View) -> TopicReply {
        let mut all = sights(view, &self.scope, &self.pattern);
        let sights = all.by_ref().take(SIGHTS_MAX).collect();
        let is_all = all.next().is_none();
        TopicReply { sights, is_all }
    }
}

impl From<&TopicFingerprint> for ObservedState {
    fn from(sight: &TopicFingerprint) -> Self {
        Self {
            incarnation: sight.incarnation,
            version: (sight.version > 0).then_some(sight.version),
            members: sight.members,
        }
    }
}

/// The number of nodes in one answer. They fit even if their names are as long as possible.
const SIGHTS_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    fn sight(node: &str, version: u64, members: usize, digest: u64) -> TopicFingerprint {
        TopicFingerprint {
            node: node.parse().unwrap(),
            incarnation: 1.into(),
            version,
            members,
            digest,
        }
    }

    fn different(
        before: &[TopicFingerprint],
        after: &[TopicFingerprint],
        there: &[TopicFingerprint],
        is_all: bool,
    ) -> Vec<String> {
        let (before, after) = (by_node(before.to_vec()), by_node(after.to_vec()));
        match compare(&before, &after, there.to_vec(), is_all) {
            ViewComparison::Same => Vec::new(),
            ViewComparison::Differs(nodes) => nodes.iter().map(|d| d.node.to_string()).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn two_views_differ_exactly_where_members_or_incarnations_differ() {
        let here = [
            sight("n0", 0, 2, 7),
            sight("n1", 5, 1, 3),
            sight("n2", 8, 0, 0),
        ];
        let [n0, n1, n2] = here.clone();
        let same = [sight("n0", 4, 2, 7), sight("n1", 0, 1, 3), n2.clone()];
        let against = |there: &[TopicFingerprint]| different(&here, &here, there, true);
        assert!(against(&same).is_empty(), "they may know another version");
        assert_eq!(
            against(&[n0.clone(), sight("n1", 5, 1, 4), n2.clone()]),
            ["n1"]
        );
        assert_eq!(
            against(&[n0.clone(), n1.clone()]),
            ["n2"],
            "it takes n2 for gone"
        );
        let mut restarted = n1.clone();
        restarted.incarnation = 2.into();
        assert_eq!(against(&[n0.clone(), restarted, n2.clone()]), ["n1"]);
        let more = [&here[..], &[sight("n3", 1, 0, 0)]].concat();
        assert_eq!(against(&more), ["n3"], "it is gone here");
        assert!(different(&here, &here, &[n0, n1], false).is_empty());
    }

    #[test]
    fn a_change_during_the_query_is_not_a_difference() {
        let (old, new) = (sight("n1", 5, 1, 3), sight("n1", 6, 2, 9));
        let (before, after) = ([old.clone()], [new.clone()]);
        for there in [[old], [new]] {
            assert!(different(&before, &after, &there, true).is_empty());
        }
        assert_eq!(
            different(&before, &after, &[sight("n1", 7, 3, 8)], true),
            ["n1"]
        );
        assert!(
            different(&before, &[], &before, true).is_empty(),
            "it has gone just now"
        );
        assert!(different(&before, &[], &[], true).is_empty());
    }

    #[test]
    fn an_answer_about_very_many_nodes_fits_the_size_limit() {
        let name = |n: usize| format!("{n:0>63}");
        let sights = (0..SIGHTS_MAX).map(|n| sight(&name(n), u64::MAX, usize::MAX, u64::MAX));
        let sights = sights.map(|sight| TopicFingerprint {
            incarnation: u64::MAX.into(),
            ..sight
        });
        let sights = sights.collect();
        let reply = TopicReply {
            sights,
            is_all: false,
        };
        assert!(reply.encode().len() <= 64 << 10);
    }
}
