use tidings_membership::{QueueGroup, Scope};
use tidings_transport::{Frames, Headroom, Peer, SendError};

use super::envelope;
use super::envelope::{HeaderBytes, Origin, QUEUES_BYTES_MAX, Recipients};
use super::publisher::Publisher;
use super::receipt::Dispatch;
use crate::core::message::batch::Batch;
use crate::core::routing::inbox_locations::{InboxLocation, is_inbox};
use crate::core::routing::peer_handle::PeerHandle;

/// A batch on its way to peers, with the encoded header that most of them share.
pub(crate) struct Outgoing<'a> {
    pub(super) publisher: Publisher,
    pub(super) recipients: Recipients,
    pub(super) scope: &'a Scope,
    /// The node that has the message's reply inbox.
    pub(crate) inbox_location: InboxLocation,
    pub(super) batch: &'a Batch<'a>,
    pub(super) header: Option<HeaderBytes>,
}

impl Outgoing<'_> {
    /// Sends the message to a peer. Adds the peer's window to `dispatch` if the
    /// publisher should wait for room in it.
    pub(super) fn send(&mut self, remote: &PeerHandle, dispatch: &mut Dispatch) {
        // The asker should learn at once that nobody is there, instead of waiting for a timeout.
        let first = self.batch.first;
        if remote.is_held() && first.reply_to.is_some() && !is_inbox(&first.topic) {
            return;
        }
        dispatch.peers += self.batch.len() as u64;
        self.send_as(remote, None, dispatch);
    }

    /// Sends an answer to a peer that is not in the view yet, over the link of the question. The
    /// publisher has no window there, because credit for it would not arrive.
    pub(super) fn send_back(&mut self, peer: &Peer, dispatch: &mut Dispatch) {
        dispatch.peers += self.batch.len() as u64;
        let is_kept = self.queue(peer, None, None).is_ok();
        self.count(is_kept, dispatch);
    }

    /// Sends the message to a peer like [`send`](Self::send), and for these queue groups. One
    /// frame carries as many group names as fit; each other group takes a frame of its own.
    pub(super) fn send_to_queues(
        &mut self,
        remote: &PeerHandle,
        mut queues: Vec<QueueGroup>,
        dispatch: &mut Dispatch,
    ) {
        dispatch.peers += self.batch.len() as u64;
        let mut bytes = 0;
        let mut fits = |queue: &QueueGroup| {
            bytes += queue.as_str().len() + size_of::<u16>();
            bytes <= QUEUES_BYTES_MAX
        };
        let count = queues.iter().take_while(|queue| fits(queue)).count();
        let others = queues.split_off(count);
        self.send_as(remote, Some(&Recipients::Queues(queues)), dispatch);
        for queue in others {
            let nodes = dispatch.receipt.nodes;
            let recipients = Recipients::Passed { queue, times: 0 };
            self.send_as(remote, Some(&recipients), dispatch);
            // The receipt counts the node once, however many frames it takes.
            dispatch.receipt.nodes = nodes;
        }
    }

    /// Sends the message to a peer for `other` recipients, if given, in a frame of its own. Returns
    /// whether the link took it.
    pub(crate) fn send_as(
        &mut self,
        remote: &PeerHandle,
        other: Option<&Recipients>,
        dispatch: &mut Dispatch,
    ) -> bool {
        if self.publisher.drops_for_peer(remote) {
            for _ in 0..self.batch.len() {
                remote.peer.withhold(self.publisher.session.number());
            }
            self.count(false, dispatch);
            return false;
        }
        let window = remote.window(self.publisher.session);
        let (frames, bytes) = (self.batch.len(), self.batch.size_bytes());
        let sent = window.send(frames, bytes, |credit| {
            self.queue(&remote.peer, other, credit)
        });
        match sent.is_kept && remote.is_held() {
            true => dispatch.receipt.held += frames,
            false => self.count(sent.is_kept, dispatch),
        }
        if sent.must_wait {
            dispatch.full_queues.push(window);
        }
        sent.is_kept
    }

    /// Puts a frame for each message into the publisher's lane, behind the publisher's new subscriptions.
    fn queue(
        &mut self,
        peer: &Peer,
        other: Option<&Recipients>,
        credit_request: Option<u64>,
    ) -> Result<Headroom, SendError> {
        peer.order_after(self.publisher.session.number(), self.publisher.last_change);
        let origin = Origin {
            publisher: self.publisher.session.number(),
            credit_request,
        };
        let (recipients, first) = (other.unwrap_or(&self.recipients), self.batch.first);
        let (scope, inbox_location) = (self.scope, &self.inbox_location);
        let session = self.batch.sender.map(|sender| sender.load());
        let sender = first.sender().or(session.as_deref().map(AsRef::as_ref));
        let encode =
            || envelope::encode_header(origin, sender, recipients, scope, inbox_location, first);
        let header: &HeaderBytes = match (other, credit_request) {
            (None, None) => self.header.get_or_insert_with(encode),
            _ => &encode(),
        };
        let frames = Frames {
            header,
            payload: &first.payload,
            more: self.batch.more,
        };
        peer.send_all(origin.publisher, frames)
    }

    fn count(&self, is_kept: bool, dispatch: &mut Dispatch) {
        match is_kept {
            true => dispatch.receipt.nodes += self.batch.len(),
            false => dispatch.receipt.dropped += self.batch.len(),
        }
    }
}
