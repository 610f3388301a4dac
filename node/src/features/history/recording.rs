//! Records the messages that are published on this node, and marks their live copies as recorded.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::MutexGuard;
use tidings_identity::Incarnation;
use tidings_membership::{Scope, Topic};
use tidings_transport::Peer;

use super::Histories;
use super::record::{Origin, Record};
use crate::core::broker::receipt::Dispatch;
use crate::core::message::Message;
use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::ENTRY;
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::assured::Safety;
use crate::features::last_values::value::micros;

/// A message that has been given a log number. It enters the history only when it is committed.
pub(crate) struct Recording<'a> {
    histories: &'a Histories,
    record: Record,
    /// Keeps later messages from entering the log first.
    _last_number: MutexGuard<'a, u64>,
}

impl Histories {
    /// Whether the messages of this topic are recorded. The caller is about to publish one.
    #[inline(always)]
    pub(crate) fn covers(&self, scope: &Scope, topic: &Topic) -> bool {
        let is_covered = self.has_rules.load(Relaxed) && self.has_history(scope, topic);
        if !is_covered && !self.has_unrecorded.load(Relaxed) && !is_inbox(topic) {
            self.has_unrecorded.store(true, Relaxed);
        }
        is_covered
    }

    pub(crate) fn has_history(&self, scope: &Scope, topic: &Topic) -> bool {
        self.rules.load().retention(scope, topic).is_some()
    }

    /// Returns the number by which records name a session that has no resume key.
    pub(crate) fn agent_number(&self, session: u64) -> u64 {
        self.log.0.wrapping_add(session)
    }

    /// Gives a log number to a message whose sender is already set. `skips` names the publisher if it
    /// does not want to receive its own messages.
    pub(crate) fn begin(
        &self,
        scope: &Scope,
        message: &mut Message,
        skips: Option<u64>,
        awaits_acks: bool,
    ) -> Recording<'_> {
        let names = message.sender().and_then(|sender| sender.names());
        let mut record = Record {
            number: 0,
            time_us: micros(self.clock.unix()),
            scope: scope.clone(),
            topic: message.topic.clone(),
            names: names
                .unwrap_or_default()
                .map(|name| Bytes::copy_from_slice(name.as_bytes())),
            skips,
            is_interactive: awaits_acks || message.reply_to.is_some(),
            // Copy the bytes, because a slice would keep its whole buffer alive.
            headers: Bytes::copy_from_slice(message.headers.as_block()),
            payload: Bytes::copy_from_slice(&message.payload),
        };
        let mut last_number = self.last_number.lock();
        *last_number = record.time_us.max(*last_number + 1);
        record.number = *last_number;
        let mut headers = message.headers.clone();
        headers.prepend(format_args!("{ENTRY}: {}", record.number));
        message.set_frame_headers(headers);
        message.set_recorded_as(self.log.0, record.number);
        Recording {
            histories: self,
            record,
            _last_number: last_number,
        }
    }
}

impl Recording<'_> {
    /// Returns the means to wait until the message would survive a crash of this node.
    pub(crate) fn safety(&self) -> Safety {
        let number = self.record.number;
        self.histories.last_assured.store(number, Relaxed);
        let progress = self.histories.progress.subscribe();
        let mut changing = progress.clone();
        Safety {
            settled: Some(Box::pin(async move {
                // Fails only when the node has stopped.
                let _ = changing
                    .wait_for(|progress| progress.is_settled(number))
                    .await;
            })),
            copies: Box::new(move || progress.borrow().copies_of(number)),
        }
    }

    pub(crate) fn commit(self, dispatch: &mut Dispatch) {
        let histories = self.histories;
        let bytes = self.record.bytes();
        let (mut state, now) = histories.lock();
        state.store.open(histories.log, &histories.origin);
        let key = state.store.append(histories.log, self.record, None, now);
        state.announce(key);
        if histories.backlog.add(bytes) {
            dispatch.full_queues.push(histories.backlog.clone());
            dispatch.receipt.must_wait = true;
        }
        drop(state);
        histories.recorded.notify_one();
        histories.unwritten.notify_one();
    }
}

/// Returns the log and the number of the message in a peer's frame, if that peer has recorded it.
#[inline]
pub(crate) fn recorded_as(
    headers: &Headers,
    from: &Peer,
    incarnation: Incarnation,
) -> Option<(u64, u64)> {
    let number = headers.get_for_node(ENTRY)?;
    let node = from.name().clone();
    Some((Origin { node, incarnation }.log().0, number.parse().ok()?))
}
