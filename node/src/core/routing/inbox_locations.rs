//! The nodes on which reply inboxes live.
//!
//! An inbox is a topic that begins with `_INBOX.`. Its subscriber is not a member, so no other node
//! is told of it. A request can therefore be answered before any view could have spread,
//! and any number of requests changes no view. To route the answer, each request to another
//! node names the node of its inbox. That is the sender, or the node that the sender has recorded
//! when it passes a request on. Nodes record the locations that they learn, for as many inboxes as
//! they have room. An answer to an inbox without a known location goes to all nodes.
//!
//! An inbox moves with its client. A node cannot tell that from a second client that subscribes to
//! the same inbox and sends a request, too. So an answer goes to each of the last few nodes that
//! were named as its location, and to all nodes if there are more. A second client may get copies
//! of answers, as on any other topic, but cannot divert them from their owner. On a node where the
//! inbox no longer exists, its answers find no subscriber.
//!
//! The subscriber of any other reply topic is a member, but an answer may come from a node that does not know it yet.
//! So requests name its node, too. Such a location counts only for [`SPREAD_MAX`].

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::NodeId;
use tidings_membership::{Pattern, QueueGroup, Scope, Topic};
use tokio::time::Instant;

/// The node of the reply inbox that a message names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum InboxLocation {
    /// The message names no inbox, or one whose node is not known.
    #[default]
    Unknown,
    /// The node that has sent the message.
    Sender,
    /// The node of this name.
    Node(NodeId),
}

/// The recently learnt locations of inboxes on other nodes: up to 65,536 clients, each with up to
/// five nodes. The least recently used are forgotten, and answers to them go to all nodes.
#[derive(Debug, Default)]
pub(crate) struct InboxLocations {
    hasher: RandomState,
    known: Mutex<Generations>,
    /// The [slots](prefix_slot) of all recorded reply topics that are not inboxes. Messages on
    /// other topics need no lookup.
    prefixes: OnceLock<Box<[AtomicBool; PREFIX_SLOTS]>>,
}

/// The nodes that were named for a reply topic, the last one first.
#[derive(Debug)]
struct Location {
    nodes: Vec<NodeId>,
    /// None for an inbox.
    expires: Option<Instant>,
}

/// Two generations of entries. When the young one is full, it replaces the old one. An old entry
/// that is used becomes young again.
#[derive(Debug, Default)]
struct Generations {
    young: HashMap<u64, Location>,
    old: HashMap<u64, Location>,
}

pub(crate) fn is_inbox(topic: &Topic) -> bool {
    topic.as_str().starts_with(PREFIX)
}

/// Returns whether a subscription is for the inboxes of one client, which other nodes do not learn
/// of. A subscription for inboxes of several clients (`_INBOX.>`), or in a queue group, is an
/// ordinary membership.
pub(crate) fn is_private(pattern: &Pattern, queue: Option<&QueueGroup>) -> bool {
    let name = pattern.as_str().strip_prefix(PREFIX);
    let is_of_one = |name: &str| !name.starts_with(['*', '>']);
    queue.is_none() && name.is_some_and(is_of_one)
}

/// Returns whether there are so many locations that some may have been forgotten.
pub(crate) fn are_many(nodes: &[NodeId]) -> bool {
    nodes.len() > NODES_MAX
}

impl InboxLocations {
    /// Records that the subscriber of a reply topic in this scope is on that node.
    pub(crate) fn learn(&self, scope: &Scope, reply_to: &Topic, node: &NodeId) {
        let expires = (!is_inbox(reply_to)).then(|| Instant::now() + SPREAD_MAX);
        if expires.is_some() {
            let empty = || Box::new([const { AtomicBool::new(false) }; PREFIX_SLOTS]);
            self.prefixes.get_or_init(empty)[prefix_slot(reply_to)].store(true, Relaxed);
        }
        let key = self.key(scope, reply_to);
        let mut known = self.known.lock();
        let nodes = known.get(key);
        if expires.is_none() && nodes.first() == Some(node) {
            return;
        }
        let others = nodes.iter().filter(|other| *other != node).take(NODES_MAX);
        let nodes = std::iter::once(node).chain(others).cloned().collect();
        known.insert(key, Location { nodes, expires });
    }

    /// Returns false if messages on this topic certainly go only where the routes lead.
    #[inline]
    pub(crate) fn may_know(&self, topic: &Topic) -> bool {
        let has_prefix = |prefixes: &[AtomicBool; _]| prefixes[prefix_slot(topic)].load(Relaxed);
        is_inbox(topic)
            || self
                .prefixes
                .get()
                .map(AsRef::as_ref)
                .is_some_and(has_prefix)
    }

    /// Returns the nodes on which a reply topic may have its subscriber, the last one learnt first.
    pub(crate) fn find(&self, scope: &Scope, reply_to: &Topic) -> Vec<NodeId> {
        let key = self.key(scope, reply_to);
        let mut known = self.known.lock();
        known.get(key).to_vec()
    }

    /// Returns the key of a reply topic. The inboxes of one client differ only in their last token,
    /// and share a key. The hash has a random seed, so that nobody can construct a collision.
    fn key(&self, scope: &Scope, reply_to: &Topic) -> u64 {
        let name = reply_to.as_str().strip_prefix(PREFIX);
        let client = name.map(|name| name.rsplit_once('.').map_or(name, |(client, _)| client));
        let name = client.ok_or(reply_to.as_str());
        self.hasher.hash_one((scope, name))
    }
}

/// Maps the beginning of a topic's first token to a number below [`PREFIX_SLOTS`].
fn prefix_slot(topic: &Topic) -> usize {
    let token = topic.as_str().bytes().take_while(|byte| *byte != b'.');
    let add = |slot: usize, byte: u8| (slot * 31 + usize::from(byte)) % PREFIX_SLOTS;
    token.take(PREFIX_BYTES_MAX).fold(0, add)
}

impl Generations {
    /// Returns the nodes of a key, and makes its entry young.
    fn get(&mut self, key: u64) -> &[NodeId] {
        if let Some(location) = self.old.remove(&key)
            && !self.young.contains_key(&key)
        {
            self.insert(key, location);
        }
        let counts = |location: &&Location| location.expires.is_none_or(|at| Instant::now() < at);
        let location = self.young.get(&key).filter(counts);
        location.map_or(&[], |location| &location.nodes)
    }

    fn insert(&mut self, key: u64, location: Location) {
        if self.young.len() >= LOCATIONS_MAX && !self.young.contains_key(&key) {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, location);
    }
}

/// The prefix of inboxes, as all NATS clients have it.
pub(crate) const PREFIX: &str = "_INBOX.";
/// The number of entries in one generation. Both together take some megabytes.
const LOCATIONS_MAX: usize = 32 << 10;
/// With more nodes than this, the answers for an inbox go to all nodes.
const NODES_MAX: usize = 4;
/// The longest time that a new member needs to reach the routes of all nodes, even over a slow link.
const SPREAD_MAX: Duration = Duration::from_secs(10);
const PREFIX_SLOTS: usize = 1_024;
const PREFIX_BYTES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn inbox(text: &str) -> Topic {
        Topic::parse(text).unwrap()
    }

    fn node(number: usize) -> NodeId {
        NodeId::parse(&format!("n{number}")).unwrap()
    }

    #[test]
    fn a_clients_location_covers_all_its_inboxes_in_its_scope() {
        let (homes, scope) = (InboxLocations::default(), Scope::default());
        let other = Scope::parse("other").unwrap();
        homes.learn(&scope, &inbox("_INBOX.x.1"), &node(1));
        for text in ["_INBOX.x.1", "_INBOX.x.2", "_INBOX.x"] {
            assert_eq!(homes.find(&scope, &inbox(text)), [node(1)]);
            assert_eq!(homes.find(&other, &inbox(text)), []);
        }
        assert_eq!(homes.find(&scope, &inbox("_INBOX.y.1")), []);
        homes.learn(&scope, &inbox("_INBOX.x.7"), &node(2));
        assert_eq!(homes.find(&scope, &inbox("_INBOX.x.1")), [node(2), node(1)]);
    }

    #[test]
    fn a_node_cannot_take_over_an_inbox_by_repeated_claims() {
        let (homes, scope, topic) = (
            InboxLocations::default(),
            Scope::default(),
            inbox("_INBOX.x.1"),
        );
        homes.learn(&scope, &topic, &node(2));
        homes.learn(&scope, &topic, &node(1));
        for _ in 0..100 {
            homes.learn(&scope, &topic, &node(2));
        }
        assert_eq!(homes.find(&scope, &topic), [node(2), node(1)]);
        assert!(!are_many(&homes.find(&scope, &topic)));
        (3..9).for_each(|n| homes.learn(&scope, &topic, &node(n)));
        assert!(are_many(&homes.find(&scope, &topic)));
    }

    #[tokio::test(start_paused = true)]
    async fn location_of_another_reply_topic_counts_until_gossip_has_spread() {
        let (homes, scope) = (InboxLocations::default(), Scope::default());
        let topic = inbox("replies.x.1");
        assert!(!homes.may_know(&topic));
        homes.learn(&scope, &topic, &node(1));
        assert!(homes.may_know(&topic) && !homes.may_know(&inbox("weather.x.1")));
        assert_eq!(homes.find(&scope, &topic), [node(1)]);
        assert_eq!(homes.find(&scope, &inbox("replies.x.2")), []);
        tokio::time::sleep(SPREAD_MAX).await;
        assert_eq!(homes.find(&scope, &topic), []);
    }

    #[test]
    fn only_patterns_for_inboxes_of_one_client_are_private() {
        let queue = QueueGroup::parse("q").unwrap();
        let private = |text: &str, queue| is_private(&Pattern::parse(text).unwrap(), queue);
        for pattern in ["_INBOX.x", "_INBOX.x.*", "_INBOX.x.>"] {
            assert!(private(pattern, None), "{pattern}");
            assert!(!private(pattern, Some(&queue)), "{pattern}");
        }
        for other in ["_INBOX.>", "_INBOX.*", "_INBOX.*.x", "_INBOX", ">", "a"] {
            assert!(!private(other, None), "{other}");
        }
    }

    #[test]
    fn inbox_locations_are_bounded_and_used_ones_stay_longest() {
        let (homes, scope) = (InboxLocations::default(), Scope::default());
        let name = |n: usize| inbox(&format!("_INBOX.{n}"));
        let known = |homes: &InboxLocations| {
            let known = homes.known.lock();
            known.young.len() + known.old.len()
        };
        for n in 0..5 * LOCATIONS_MAX {
            homes.learn(&scope, &name(n), &node(n % 7));
            if n % 1_000 == 0 {
                assert_eq!(homes.find(&scope, &name(0)), [node(0)], "at {n}");
            }
        }
        assert!(known(&homes) <= 2 * LOCATIONS_MAX);
        let last = 5 * LOCATIONS_MAX - 1;
        assert_eq!(homes.find(&scope, &name(last)), [node(last % 7)]);
        assert_eq!(homes.find(&scope, &name(1)), []);
    }
}
