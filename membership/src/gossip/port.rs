//! The gossip task's end of the links. It counts all messages, and reports the faulty ones.

use std::error::Error;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use futures_util::stream::Fuse;
use itertools::Itertools;
use tidings_identity::NodeRun;
use tokio::time::Instant;
use tracing::warn;

use crate::contact::Contact;
use crate::exchange::Answer;
use crate::fault::Fault;
use crate::gossip::shared::GossipShared;
use crate::gossip::transfers::Transfers;
use crate::links::Links;
use crate::wire::message_error::MessageError;

pub(super) struct Port {
    pub(super) links: Arc<dyn Links>,
    inbound: Fuse<BoxStream<'static, (NodeRun, Bytes)>>,
    pub(super) shared: Arc<GossipShared>,
    transfers: Transfers,
    warned_at: Option<Instant>,
}

pub(super) enum Arrival {
    Message(NodeRun, Bytes),
    /// An answer to this peer was withheld, and its link has room again.
    Unanswered(NodeRun),
}

impl Port {
    pub(super) fn new(
        links: Arc<dyn Links>,
        inbound: BoxStream<'static, (NodeRun, Bytes)>,
        shared: Arc<GossipShared>,
    ) -> Self {
        Self {
            links,
            inbound: inbound.fuse(),
            shared,
            transfers: Transfers::default(),
            warned_at: None,
        }
    }

    /// Cancel-safe. Pends forever once no more messages arrive.
    pub(super) async fn next(&mut self) -> Arrival {
        let arrived = tokio::select! {
            biased;
            Some(peer) = self.transfers.next_unanswered() => return Arrival::Unanswered(peer),
            arrived = self.inbound.next() => arrived,
        };
        let Some((from, bytes)) = arrived else {
            return pending().await;
        };
        let mut stats = self.shared.stats.lock();
        stats.messages_in += 1;
        stats.bytes_in += bytes.len() as u64;
        Arrival::Message(from, bytes)
    }

    /// Sends a message. The contact is dialled if necessary.
    pub(super) fn send(&self, to: &Contact, message: impl Into<Bytes>) {
        let message = message.into();
        let bytes = message.len();
        let is_sent = match to {
            Contact::Address(addr) => self.links.gossip(*addr, message),
            Contact::Peer(run) => self.links.gossip_to(run, message),
        };
        self.count(bytes, is_sent);
    }

    /// Sends a SynAck or an Ack, unless it is long and another long one is on its way to this peer.
    ///
    /// The digest does not count. A withheld answer makes the exchange begin again, so one with
    /// several pages might never reach its last page.
    pub(super) fn answer(&mut self, to: &NodeRun, answer: Answer) {
        let is_long = answer.delta_bytes >= LONG_BYTES_MIN;
        if is_long && self.transfers.withhold(to) {
            return;
        }
        self.send(&to.clone().into(), answer.message);
        if is_long && let Some(delivery) = self.links.gossip_delivery(to) {
            self.transfers.begin(to.clone(), delivery);
        }
    }

    /// Sends a probe, which is dropped unless the peer has a link.
    pub(super) fn probe(&self, to: &NodeRun, probe: Bytes) {
        self.count(probe.len(), true);
        self.links.probe(to, probe);
    }

    /// Blames the sender of a rejected message, because no honest node sends or forwards one.
    pub(super) fn reject(&self, from: &NodeRun, error: &MessageError) {
        self.shared.stats.lock().faults.add(error.fault(), 1);
        let mut causes = std::iter::successors(Some(error as &dyn Error), |&error| error.source());
        self.links
            .blame(from, &format!("bad gossip: {}", causes.join(": ")));
    }

    /// Counts the dropped parts of a message. The sender is not blamed, because it may have them from others.
    pub(super) fn note(&mut self, from: &NodeRun, dropped: [u64; Fault::ALL.len()], now: Instant) {
        let faults = Fault::ALL.into_iter().zip(dropped);
        for (fault, times) in faults.filter(|(_, times)| *times > 0) {
            self.shared.stats.lock().faults.add(fault, times);
            if self.warned_at.is_none_or(|at| now >= at + WARN_INTERVAL) {
                self.warned_at = Some(now);
                warn!(
                    peer = %from.node, addr = %from.addr, %fault, times,
                    "skipped a part of a gossip message"
                );
            }
        }
    }

    fn count(&self, bytes: usize, is_sent: bool) {
        let mut stats = self.shared.stats.lock();
        if is_sent {
            stats.messages_out += 1;
            stats.bytes_out += bytes as u64;
        } else {
            stats.messages_dropped += 1;
        }
    }
}

/// A delta below this size is so cheap that its delivery is not tracked.
const LONG_BYTES_MIN: usize = 4_096;
/// The least time between two warnings about dropped parts.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
