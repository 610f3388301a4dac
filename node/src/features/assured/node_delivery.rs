use std::sync::Arc;
use std::time::Duration;

use tidings_transport::LinkNumber;
use tokio::time::Instant;

use super::receiver::PeerReceiver;
use crate::core::routing::peer_handle::PeerHandle;

/// The delivery of an assured message to one node.
#[derive(Debug)]
pub(crate) struct NodeDelivery {
    pub(crate) to: Destination,
    /// The number of the message at that node.
    pub(crate) number: u64,
    /// Whether the node has confirmed that it has the message.
    pub(crate) seen: bool,
    sending: Sending,
    /// The link over which the node was last asked.
    asked_over: Option<LinkNumber>,
    ask_at: Instant,
    ask_after: Duration,
    repeat_after: Duration,
}

/// The destination of a message.
#[derive(Debug, Clone)]
pub(crate) enum Destination {
    /// Members on this node.
    Local(Arc<PeerReceiver>),
    /// Members on a peer.
    Peer(Arc<PeerHandle>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sending {
    /// The message has to be sent, but not before this time.
    Due(Instant),
    /// The message is in the lane, or was taken by `link` or a later one.
    Sent {
        link: Option<LinkNumber>,
        at: Instant,
    },
}

impl Destination {
    /// Returns the link that takes the frames of this publisher.
    pub(crate) fn carrier(&self, publisher: u64) -> Option<LinkNumber> {
        match self {
            Self::Local(_) => None,
            Self::Peer(remote) => remote.peer.carrier(publisher),
        }
    }
}

impl NodeDelivery {
    /// Starts a delivery that is due now, while the link `carrier` serves the lane.
    pub(crate) fn new(
        to: Destination,
        number: u64,
        carrier: Option<LinkNumber>,
        now: Instant,
    ) -> Self {
        Self {
            to,
            number,
            seen: false,
            sending: Sending::Due(now),
            asked_over: carrier,
            ask_at: now + ASK_AFTER,
            ask_after: ASK_AFTER,
            repeat_after: REPEAT_AFTER,
        }
    }

    /// Returns the time at which the message is due; none if it was sent.
    pub(crate) fn due(&self) -> Option<Instant> {
        match self.sending {
            Sending::Due(at) => Some(at),
            Sending::Sent { .. } => None,
        }
    }

    /// Schedules the message to be sent, but not before this time.
    pub(crate) fn put_off(&mut self, until: Instant) {
        self.sending = Sending::Due(until);
    }

    /// Records an attempt to send the message. `link` is the link that served the lane before. If
    /// the lane had no room, the message is due again later.
    pub(crate) fn sent(&mut self, is_taken: bool, link: Option<LinkNumber>, now: Instant) {
        self.sending = match is_taken {
            true => Sending::Sent { link, at: now },
            false => Sending::Due(now + RETRY_AFTER),
        };
    }

    /// Handles a report that the node has not seen the message. If another link serves the lane
    /// now, the message is due at once. Over the same link it may still be on its way, so it is
    /// sent again only after a while, in case the node could not take it.
    pub(crate) fn handle_unseen(&mut self, carrier: Option<LinkNumber>, now: Instant) {
        if let Sending::Sent { link, at } = self.sending
            && !self.seen
        {
            if carrier != link {
                self.sending = Sending::Due(now);
            } else if now >= at + self.repeat_after {
                self.repeat_after *= 2;
                self.sending = Sending::Due(now);
            }
        }
    }

    /// Returns whether to ask the node now. If so, the caller has to ask.
    pub(crate) fn should_ask(&mut self, carrier: Option<LinkNumber>, now: Instant) -> bool {
        let is_time = now >= self.ask_at;
        // The link has changed, and the old one may have lost a report of the node.
        if !is_time && carrier == self.asked_over {
            return false;
        }
        self.asked_over = carrier;
        self.ask_at = now + self.ask_after;
        if is_time {
            self.ask_after = (2 * self.ask_after).min(ASK_AFTER_MAX);
        }
        true
    }
}

/// How long a node may be silent before it is asked. The interval then doubles up to
/// [`ASK_AFTER_MAX`].
const ASK_AFTER: Duration = Duration::from_millis(100);
const ASK_AFTER_MAX: Duration = Duration::from_secs(1);
/// How long to wait before sending a message again that found no room in the lane.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long to wait before sending a message over the same link again because the node has not seen
/// it. The node then had no memory for it, or lacked an earlier message of the publisher. The time
/// doubles with each repetition.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::stats::Counters;

    fn leg(now: Instant) -> NodeDelivery {
        let from = PeerReceiver::new(Arc::default(), Arc::new(Counters::default()), |_| {});
        NodeDelivery::new(Destination::Local(Arc::new(from)), 3, LINK, now)
    }

    const LINK: Option<LinkNumber> = None;

    fn another() -> Option<LinkNumber> {
        Some(LinkNumber::default())
    }

    #[test]
    fn an_unseen_message_is_sent_again_when_its_link_is_gone() {
        let now = Instant::now();
        let mut leg = leg(now);
        assert_eq!(leg.due(), Some(now));
        leg.sent(true, LINK, now);
        leg.handle_unseen(LINK, now);
        assert_eq!(leg.due(), None, "it is on its way");
        leg.handle_unseen(another(), now);
        assert_eq!(leg.due(), Some(now));
        leg.sent(true, another(), now);
        leg.seen = true;
        leg.handle_unseen(LINK, now);
        assert_eq!(leg.due(), None);
    }

    #[test]
    fn a_refused_message_is_sent_again_after_ever_longer_pauses() {
        let start = Instant::now();
        let (mut leg, mut now) = (leg(start), start);
        leg.sent(true, LINK, now);
        for times in [1, 2, 4] {
            let after = REPEAT_AFTER * times;
            leg.handle_unseen(LINK, now + after - Duration::from_millis(1));
            assert_eq!(leg.due(), None);
            now += after;
            leg.handle_unseen(LINK, now);
            assert_eq!(leg.due(), Some(now));
            leg.sent(true, LINK, now);
        }
        leg.sent(false, LINK, now);
        assert_eq!(leg.due(), Some(now + RETRY_AFTER), "the lane was full");
    }

    #[test]
    fn a_node_is_asked_after_ever_longer_pauses_and_at_once_over_a_new_link() {
        let start = Instant::now();
        let (mut leg, mut now, mut asked) = (leg(start), start, 0);
        while now < start + Duration::from_secs(10) {
            asked += u32::from(leg.should_ask(LINK, now));
            now += Duration::from_millis(10);
        }
        assert!((10..20).contains(&asked), "{asked}");
        assert!(leg.should_ask(another(), now) && !leg.should_ask(another(), now));
    }
}
