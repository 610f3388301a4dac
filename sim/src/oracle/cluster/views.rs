use std::collections::{BTreeMap, BTreeSet};

use tidings::view::{Incarnation, View};
use tidings::{MemberId, Metadata, NodeId, Pattern, Scope, Topic};

use crate::journal::{GroundTruth, SessionNumber};
use crate::name;

/// The contents of all views, once they match the ground truth.
#[derive(Debug)]
pub struct Expected {
    /// The running nodes and their incarnations.
    nodes: BTreeSet<(NodeId, Incarnation)>,
    /// The number of memberships of each pattern in each scope.
    topics: BTreeMap<(Scope, Pattern), usize>,
    /// The members that a view shows for each pattern. Those of a topic include matching wildcards.
    members: BTreeMap<(Scope, Pattern), BTreeSet<Shown>>,
}

/// A member: its node, its id and its metadata.
type Shown = (NodeId, MemberId, Metadata);

impl Expected {
    /// Returns what the views should show at this moment.
    pub fn of(truth: &GroundTruth, name: impl Fn(usize) -> NodeId) -> Self {
        let names: Vec<NodeId> = (0..truth.hosts.len()).map(name).collect();
        let describe = |(number, member): (SessionNumber, MemberId)| {
            let node = names[truth.sessions[number].host].clone();
            (node, member, truth.metadata(number, member).clone())
        };
        let mut by_topic: BTreeMap<_, BTreeSet<Shown>> = BTreeMap::new();
        for (number, member, pattern) in truth.members() {
            let members = by_topic.entry((&truth.sessions[number].scope, pattern));
            members.or_default().insert(describe((number, member)));
        }
        let shown = |scope: &Scope, pattern: &Pattern| match Topic::try_from(pattern) {
            Ok(topic) => truth
                .members_of(&topic)
                .filter(|(number, _)| truth.sessions[*number].scope == *scope)
                .map(describe)
                .collect(),
            Err(_) => by_topic[&(scope, pattern)].clone(),
        };
        Self {
            nodes: truth
                .running()
                .map(|(host, run)| (names[host].clone(), run))
                .collect(),
            topics: by_topic
                .iter()
                .map(|(topic, members)| (owned(topic), members.len()))
                .collect(),
            members: by_topic
                .keys()
                .map(|(scope, pattern)| (owned(&(*scope, *pattern)), shown(scope, pattern)))
                .collect(),
        }
    }

    /// Returns how a view differs from the ground truth, if it does.
    pub fn disagreement(&self, view: &View) -> Option<String> {
        let live = view.nodes().into_iter().filter(|node| node.live);
        // Byzantine members may be shown or not.
        let live = live.filter(|node| !name::is_liar(node.run.node.as_str()));
        let nodes = live
            .map(|node| (node.run.node, node.run.incarnation))
            .collect();
        if let Some(text) = compare("nodes", &self.nodes, &nodes) {
            return Some(text);
        }
        let topics: BTreeMap<(Scope, Pattern), usize> = view
            .topics()
            .into_iter()
            // The ground truth leaves out the memberships of replicas.
            .filter(|topic| topic.scope != name::replica_scope())
            .map(|topic| ((topic.scope, topic.pattern), topic.members))
            .collect();
        let pairs = |topics: &BTreeMap<_, usize>| topics.clone().into_iter().collect();
        if let Some(text) = compare("topics", &pairs(&self.topics), &pairs(&topics)) {
            return Some(text);
        }
        self.members
            .iter()
            .find_map(|((scope, pattern), expected)| {
                let members = view.members(scope, pattern).into_iter();
                let members = members
                    .map(|member| (member.node, member.member, member.metadata))
                    .collect();
                let what = format!("members of {pattern} in {scope}");
                compare(&what, expected, &members)
            })
    }
}

fn owned((scope, pattern): &(&Scope, &Pattern)) -> (Scope, Pattern) {
    ((*scope).clone(), (*pattern).clone())
}

/// Returns how two views differ in the records of topics, if they do.
/// They are compared with each other, because the simulator cannot know
/// which record is the latest: that depends on stamps of the nodes.
pub fn compare_topic_records(one: &View, other: &View) -> Option<String> {
    let records_of = |view: &View| -> BTreeSet<String> {
        let topics = view.described_topics().into_iter();
        let records = topics.filter_map(|topic| {
            let of = topic.pattern.as_str().parse().ok()?;
            view.topic_info(&topic.scope, &of)
        });
        records.map(|record| format!("{record:?}")).collect()
    };
    compare("topic records", &records_of(one), &records_of(other))
}

/// The number of differences that are listed.
const LISTED_MAX: usize = 5;

fn compare<T: Ord + std::fmt::Debug>(
    what: &str,
    expected: &BTreeSet<T>,
    seen: &BTreeSet<T>,
) -> Option<String> {
    if expected == seen {
        return None;
    }
    let lacks: Vec<_> = expected.difference(seen).take(LISTED_MAX).collect();
    let wrong: Vec<_> = seen.difference(expected).take(LISTED_MAX).collect();
    Some(format!(
        "lacks the {what} {lacks:?} and wrongly shows {wrong:?}"
    ))
}
