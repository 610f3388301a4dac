use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::Instant;

use crate::contact::Contact;
use crate::gossip::aliases::Aliases;
use crate::gossip::leave_tracker::LeaveTracker;
use crate::links::Links;
use crate::pipe::{Handover, Outbound};
use crate::rounds::Incoming;
use crate::stats::Counters;

/// State that the gossip socket shares with the rest of membership.
#[derive(Debug, Default)]
pub(crate) struct GossipShared {
    pub(crate) counters: Counters,
    /// Not set on a node without links.
    pub(crate) links: OnceLock<Box<dyn Links>>,
    /// chitchat has applied a delta, or a peer was heard for the first time. So the view may have
    /// to change.
    pub(crate) news: Notify,
    /// The probes that have arrived, up to [`PROBES_MAX`]. Further ones are dropped: probes repeat.
    probes: Mutex<Vec<(NodeRun, Incoming)>>,
    pub(crate) probed: Notify,
    /// This node's certificate was renewed.
    pub(crate) renewed: Notify,
    /// Every peer has received the leave announcement.
    pub(crate) leave_complete: Notify,
    /// A later incarnation of this node that has ended.
    pub(crate) outdated_by: watch::Sender<Option<Incarnation>>,
    /// The reason why gossip has failed for good.
    pub(crate) failure: SetOnce<String>,
    leave_tracker: Mutex<Option<LeaveTracker>>,
    /// The sender of the last delta that may have been truncated.
    pub(crate) truncated: Mutex<Option<NodeRun>>,
    /// The incarnation of each peer that sent a message last, and when.
    heard: Mutex<BTreeMap<NodeId, (NodeRun, Instant)>>,
    /// The peers with which there is more to exchange than the last messages could hold.
    pub(crate) unfinished: Mutex<BTreeSet<NodeRun>>,
    aliases: Mutex<Aliases>,
}

impl GossipShared {
    /// Returns the address under which chitchat knows a contact.
    pub(crate) fn address(&self, contact: Contact) -> SocketAddr {
        self.aliases.lock().address(contact)
    }

    /// Returns the contact that an address of chitchat stands for.
    pub(crate) fn contact(&self, addr: SocketAddr) -> Contact {
        self.aliases.lock().contact(addr)
    }

    /// Sends a message, and counts it. It goes by name if the links can do that.
    pub(crate) fn send(&self, outbound: &Outbound, to: &Contact, message: Bytes) -> Handover {
        let bytes = message.len();
        let handover = match to {
            Contact::Address(addr) => outbound(*addr, message),
            Contact::Peer(run) => {
                let links = self.links.get();
                let by_name = links.and_then(|links| links.gossip(run, &message));
                by_name.unwrap_or_else(|| outbound(run.addr, message))
            }
        };
        self.count(bytes, handover);
        handover
    }

    /// Starts to track which peers have received the leave announcement.
    pub(crate) fn track_leave(&self, tracker: LeaveTracker) {
        *self.leave_tracker.lock() = Some(tracker);
    }

    /// Returns the peers that still need the leave announcement.
    pub(crate) fn leave_pending(&self) -> Vec<NodeRun> {
        let tracker = self.leave_tracker.lock();
        tracker.iter().flat_map(LeaveTracker::pending).collect()
    }

    /// Records a message that came directly from this incarnation of a peer. Returns whether it is
    /// the first one.
    pub(crate) fn set_heard(&self, from: NodeRun) -> bool {
        let mut heard = self.heard.lock();
        let now = Instant::now();
        if heard.len() >= HEARD_MAX {
            heard.retain(|_, (_, at)| now.duration_since(*at) < HEARD_FOR);
        }
        let run = from.clone();
        let before = heard.insert(from.node.clone(), (from, now));
        before.is_none_or(|(before, _)| before != run)
    }

    /// Returns the incarnation of each peer that sent a message last, and when.
    pub(crate) fn heard(&self) -> BTreeMap<NodeId, (NodeRun, Instant)> {
        self.heard.lock().clone()
    }

    pub(crate) fn add_probe(&self, from: &NodeRun, probe: Incoming) {
        self.set_heard(from.clone());
        let mut probes = self.probes.lock();
        if probes.len() < PROBES_MAX {
            probes.push((from.clone(), probe));
        }
        self.probed.notify_one();
    }

    pub(crate) fn take_probes(&self) -> Vec<(NodeRun, Incoming)> {
        std::mem::take(&mut self.probes.lock())
    }

    /// Counts a message by the outcome of sending it.
    pub(crate) fn count(&self, bytes: usize, handover: Handover) {
        let counters = &self.counters;
        if handover == Handover::Dropped {
            counters.messages_dropped.fetch_add(1, Relaxed);
        } else {
            counters.messages_out.fetch_add(1, Relaxed);
            counters.bytes_out.fetch_add(bytes as u64, Relaxed);
        }
    }

    /// Records a message that chitchat built, and the outcome of sending it.
    pub(crate) fn record(&self, to: &Contact, is_syn: bool, bytes: usize, handover: Handover) {
        if let Some(tracker) = self.leave_tracker.lock().as_mut() {
            tracker.record(to.name(), is_syn, bytes, handover);
            if tracker.is_complete() {
                self.leave_complete.notify_one();
            }
        }
    }
}

const PROBES_MAX: usize = 256;
/// Above this number of peers, those that were silent for `HEARD_FOR` are forgotten.
const HEARD_MAX: usize = 4_096;
const HEARD_FOR: Duration = Duration::from_secs(60);
