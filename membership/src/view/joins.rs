use std::sync::Arc;

use crate::MemberId;
use crate::event::Event;
use crate::members::Members;
use crate::members::entry::{MemberEntry, TopicKey};
use crate::view::View;
use crate::view::difference::join_event;
use crate::view::node_view::NodeView;
use crate::view::watch_filter::WatchFilter;

/// Lists the watched memberships of a view as join events: the initial state of a watch, in the
/// same form as the events that follow.
///
/// Each item has the events of one part of a node, in no order, and may be empty. So a caller can
/// do other work between items, and memory never holds more events than one part has.
///
/// ```
/// # use tidings_identity::NodeRun;
/// # use tidings_membership::*;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local_run = NodeRun::new("n1".parse()?, 1.into(), "10.0.0.1:7946".parse()?);
/// # let membership = Membership::start(
/// #     Config::default(), local_run, Default::default(), &[], Network::default(),
/// #     |task| drop(tokio::spawn(task)), Default::default(),
/// # ).await?;
/// membership.join(&Scope::default(), &"kb.updates".parse()?, MemberIds::default().next(0), None)?;
/// membership.join(&Scope::default(), &"weather".parse()?, MemberIds::default().next(0), None)?;
///
/// let watched = WatchFilter::Topic(Scope::default(), "kb.*".parse()?);
/// let (view, _watch) = membership.watch_only(watched.clone());
/// let members: Vec<_> = Joins::new(&view, watched).flatten().collect();
/// assert!(matches!(&members[..], [Event::Joined { pattern, .. }] if pattern.as_str() == "kb.updates"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Joins {
    watched: WatchFilter,
    /// The nodes that remain. The next one is last.
    nodes: Vec<Arc<NodeView>>,
    /// The last membership of that node that was read.
    after: Option<(TopicKey, MemberId)>,
}

impl Joins {
    /// Lists the memberships in this view.
    pub fn new(view: &View, watched: WatchFilter) -> Self {
        let peers = view.remote.values().rev();
        Self {
            watched,
            nodes: peers.chain([&view.local]).cloned().collect(),
            after: None,
        }
    }
}

impl Iterator for Joins {
    type Item = Vec<Event>;

    fn next(&mut self) -> Option<Vec<Event>> {
        let node = self.nodes.last()?;
        let event = |(topic, entry): (&TopicKey, &MemberEntry)| {
            join_event(&node.run.node, topic, entry.member, &entry.profile)
        };
        if let Some(few) = few_watched(&node.members, &self.watched) {
            let events = few.into_iter().map(event).collect();
            self.nodes.pop();
            return Some(events);
        }
        let part = node.members.entries_after(self.after.as_ref());
        let mut part: Vec<_> = part.take(PART_MAX).collect();
        self.after = part.last().map(|(topic, it)| ((*topic).clone(), it.member));
        part.retain(|(topic, _)| self.watched.has(&topic.scope, &topic.pattern));
        let events = part.into_iter().map(event).collect();
        if self.after.is_none() {
            self.nodes.pop();
        }
        Some(events)
    }
}

/// Returns the watched members if they fit into one item, and can be found without reading the others.
fn few_watched<'a>(
    members: &'a Members,
    watched: &WatchFilter,
) -> Option<Vec<(&'a TopicKey, &'a MemberEntry)>> {
    let topics = match watched {
        WatchFilter::Nodes => return Some(Vec::new()),
        WatchFilter::Topic(scope, topic) if topic.is_literal() => members.overlapping(scope, topic),
        _ => return None,
    };
    let mut few = Vec::new();
    for (topic, list) in topics {
        if few.len() + list.len() > PART_MAX {
            return None;
        }
        few.extend(list.iter().map(|entry| (topic, entry)));
    }
    Some(few)
}

/// The most memberships that one item reads.
const PART_MAX: usize = 1_024;
