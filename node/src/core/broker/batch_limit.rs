//! Decides how many messages form a batch, so that subscribers see the same as with single
//! messages.

use tidings_transport::PathState;

use super::publisher::Publisher;
use crate::core::flow::congestion::Congestion;
use crate::core::mailbox::budget_charge::MESSAGE_BYTES;
use crate::core::message::batch::BATCH_BYTES_MAX;
use crate::core::message::{Message, batch};
use crate::core::routing::inbox_locations::is_inbox;
use crate::core::routing::routes::Matching;

/// The largest batch that may be delivered now. By default it is a single message.
#[derive(Debug, Default)]
pub(crate) struct BatchLimit {
    messages: usize,
    /// The bytes of all messages, with their topics and the fixed cost of each.
    bytes: usize,
}

impl BatchLimit {
    /// Returns the limit for messages of a peer. They are under way already, and cannot wait.
    pub(super) fn of_peer(matching: &Matching<'_>) -> Self {
        Self {
            messages: matching.batch_len_max(),
            bytes: BATCH_BYTES_MAX,
        }
    }

    /// Returns the limit for a publisher on this node. It learns only after the batch whether it
    /// should wait, so the batch has to be small compared with every queue on its path.
    pub(crate) fn of_publisher(
        matching: &Matching<'_>,
        publisher: Publisher,
        first: &Message,
    ) -> Self {
        let groups = matching.groups();
        let mut elsewhere = groups.iter().filter(|group| !group.is_local());
        let names = elsewhere.clone().map(|group| group.name.as_str().len());
        // Answers go one by one, because the routes do not show their destination. So do messages
        // for a queue group on several nodes, because each may go to another node.
        if publisher.congestion == Congestion::Drop
            || is_inbox(&first.topic)
            || names.sum::<usize>() > GROUP_NAMES_BYTES_MAX
            || elsewhere.any(|group| group.only_peer().is_none())
        {
            return Self::default();
        }
        let messages = matching.batch_len_max();
        if messages == 1 {
            return Self::default();
        }
        // All mailboxes and lanes draw on the budget of the node.
        let queues = matching.local().count() + matching.peers().count() + groups.len();
        let peers = matching
            .peers()
            .chain(groups.iter().filter_map(|group| group.only_peer()));
        // Nobody waits for an unreachable peer, so it must not slow the messages of the others.
        let peers = peers.filter(|remote| remote.peer.path().state() != PathState::Unreachable);
        let peers = peers.map(|remote| {
            let lane = batch::part_of(remote.peer.free_bytes(publisher.session.number()), queues);
            lane.min(remote.window(publisher.session).batch_bytes_max())
        });
        let mailboxes = matching
            .all_local()
            .map(|subscriber| subscriber.mailbox.batch_bytes_max(queues));
        let bytes = peers.chain(mailboxes).fold(BATCH_BYTES_MAX, usize::min);
        Self { messages, bytes }
    }

    /// Returns as many payloads as may follow the first message.
    pub(crate) fn take<'a>(
        &self,
        first: &Message,
        more: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<&'a [u8]> {
        let topics = first.reply_to.iter().chain([&first.topic]);
        let topics: usize = topics.map(|topic| topic.as_str().len()).sum();
        let fixed = MESSAGE_BYTES + topics + first.headers.as_block().len();
        let mut bytes = fixed + first.payload.len();
        let fits = |payload: &&[u8]| {
            bytes += fixed + payload.len();
            bytes <= self.bytes
        };
        more.take(self.messages.saturating_sub(1))
            .take_while(fits)
            .collect()
    }
}

/// Each frame repeats the names of its queue groups, and the size of a batch leaves them out.
const GROUP_NAMES_BYTES_MAX: usize = 256;
