//! The receiving end of the control stream of a link.
//!
//! The task passes each message on at once. It waits only while the peer's gossip queue is full.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quinn::RecvStream;
use tidings_identity::{
    Document, Documents, ForeignListError, LearnOutcome, RevocationList, RevocationListError,
    SignedPolicy, SignedPolicyError,
};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::Violation;
use crate::lane::unconfirmed::ConfirmError;
use crate::link::namesake;
use crate::link_io::{LinkReader, inquiries};
use crate::wire::control::{Control, ControlError};
use crate::wire::inquiry::Inquiry;

/// Why a message on the control stream breaks the protocol.
#[derive(Debug, thiserror::Error)]
enum MessageError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Confirm(#[from] ConfirmError),
    #[error("malformed revocation list: {0}")]
    RevocationList(#[from] RevocationListError),
    #[error("malformed policy: {0}")]
    Policy(#[from] SignedPolicyError),
    #[error(transparent)]
    ForeignList(#[from] ForeignListError),
    #[error(transparent)]
    Refused(#[from] Violation),
}

impl LinkReader {
    /// Reads the control stream until the link ends or the peer ends the stream.
    pub(crate) async fn read_control(self, mut stream: RecvStream) {
        while !self.link.is_violated.load(Relaxed) {
            let handled = match Control::read(&mut stream).await {
                Ok(message) => self.handle(message).await,
                // The connection is lost, or the peer is leaving.
                Err(ControlError::Read(_)) => return,
                Err(error) => Err(error.into()),
            };
            if let Err(error) = handled {
                return self.links.handle_violation(&self.link, &error);
            }
            // A peer that sends without a pause must not keep other tasks from running.
            consume_budget().await;
        }
    }

    async fn handle(&self, message: Control) -> Result<(), MessageError> {
        let (link, receiver) = (&*self.link, &self.receiver);
        let (peer, incarnation) = (&link.peer, link.run.incarnation);
        let credentials = &self.links.credentials;
        match message {
            Control::Gossip(message) => self.deliver_gossip(message).await,
            Control::Credit(credit) => receiver.credit(peer, incarnation, credit),
            Control::Confirm { lane, bytes } => self.confirm(lane, bytes)?,
            Control::Assurance(message) => receiver.assurance(peer, incarnation, message)?,
            Control::Lost(frames) => peer.record_lost_there(frames),
            Control::Revoked(list) => {
                self.learn(&credentials.revocations, &list, RevocationList::parse)?
            }
            Control::Policy(policy) => {
                self.learn(&credentials.policies, &policy, SignedPolicy::parse)?
            }
            Control::Ask { number, body } => {
                let answering = link.questions.accept_question(number)?;
                if let Some(copy) = namesake::parse(&body) {
                    self.links.refusals.log_namesake(copy, peer.name());
                } else if let Some(inquiry) = Inquiry::decode(&body) {
                    inquiries::answer(&self.links, &self.link, inquiry, answering);
                } else {
                    receiver.question(peer, incarnation, body, answering);
                }
            }
            Control::Answer { number, body } => link.questions.accept_answer(number, body)?,
            Control::Hello(_) | Control::Ready => {
                return Err(ControlError::Unexpected(message.into()).into());
            }
        }
        Ok(())
    }

    /// Records how far the peer has read a lane, and lets the lane's writer go on.
    fn confirm(&self, lane: u8, bytes: u64) -> Result<(), MessageError> {
        let (link, peer) = (&*self.link, &self.link.peer);
        let lane = peer.send_lanes.get(usize::from(lane));
        let lane = lane.ok_or(ControlError::Confirm)?;
        let mut queue = lane.queue.lock();
        let bytes = queue.confirm(link.number, bytes, peer.path().round_trip(), Instant::now())?;
        link.unconfirmed_bytes.fetch_sub(bytes, Relaxed);
        if queue.has_work() {
            lane.filled.notify_one();
        }
        Ok(())
    }

    /// Handles a revocation list or a policy. A new one applies at once, also to this link.
    fn learn<D: Document, E: Into<MessageError>>(
        &self,
        known: &Documents<D>,
        bytes: &[u8],
        parse: fn(&[u8]) -> Result<D, E>,
    ) -> Result<(), MessageError> {
        if known.is_known(bytes) {
            return Ok(());
        }
        let document = parse(bytes).map_err(Into::into)?;
        let learnt = known.learn(&document)?;
        let (peer, sequence, kind) = (&self.link.run.node, document.sequence(), D::KIND);
        match learnt {
            LearnOutcome::New => info!(%peer, sequence, "received a newer {kind} from a peer"),
            LearnOutcome::Conflict => warn!(
                %peer,
                sequence,
                "a {kind} has the number of another: sign with one copy of the authority only, and \
                 repeat the changes that the newest one lacks"
            ),
            // One of the two nodes is behind, or is changing from one authority to another.
            LearnOutcome::Known | LearnOutcome::Stranger => {
                debug!(%peer, sequence, ?learnt, "received a {kind} that changes nothing");
            }
        }
        Ok(())
    }

    /// Hands gossip to membership. While the peer's queue is full, this blocks its control stream.
    /// Drops the message if the link ends.
    async fn deliver_gossip(&self, message: Bytes) {
        let (links, run) = (&self.links, &self.link.run);
        let (counters, bytes) = (&links.counters, message.len() as u64);
        counters.gossip_received.fetch_add(1, Relaxed);
        counters.gossip_bytes_received.fetch_add(bytes, Relaxed);
        let is_taken = tokio::select! {
            biased;
            is_taken = links.gossip_inbox.push(run.clone(), message) => is_taken,
            _ = self.link.connection.closed() => false,
        };
        if !is_taken {
            counters.gossip_dropped.fetch_add(1, Relaxed);
        }
    }
}
