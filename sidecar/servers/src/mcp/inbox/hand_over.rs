use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{OptionFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

/// The result of a call that is on its way from an inbox to an agent at another node.
///
/// The link between the nodes may break at any moment. So the other node may ask for the result
/// again, and passes it to its agent only after this node has forgotten it. Then no other call can
/// get the same messages, and none are lost if an answer does not arrive.
#[derive(Debug, Default)]
pub(crate) struct HandOver {
    state: Mutex<State>,
    /// Notified when the other node gets an answer, or confirms.
    asked: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the call, and its result in JSON.
    open: Option<(u64, Bytes)>,
    /// Closes when the other node has fetched the newest answer. Earlier ones were lost with a link.
    fetching: Option<Shared<oneshot::Receiver<()>>>,
    /// The last [`RETURNED_MAX`] calls whose messages returned to the inbox. All other calls count
    /// as confirmed: a node that got no answer confirms again, after any number of other calls.
    returned: VecDeque<u64>,
}

impl HandOver {
    /// Keeps the result of a call for the node that asked.
    pub(crate) fn begin(&self, call: u64, result: Bytes) {
        let mut state = self.state.lock();
        state.returned.retain(|returned| *returned != call);
        state.open = Some((call, result));
    }

    /// Returns the result of this call, if it is still kept.
    pub(crate) fn result(&self, call: u64) -> Option<Bytes> {
        let state = self.state.lock();
        let (_, result) = state.open.as_ref().filter(|(id, _)| *id == call)?;
        Some(result.clone())
    }

    /// Notes an answer with the result of this call. The other node does not count as silent until
    /// `fetching` closes, however slow the link is.
    pub(crate) fn sent(&self, call: u64, fetching: oneshot::Receiver<()>) {
        let mut state = self.state.lock();
        if state.open.as_ref().is_some_and(|(id, _)| *id == call) {
            state.fetching = Some(fetching.shared());
            self.asked.notify_one();
        }
    }

    /// Forgets the result of this call, which has arrived. Returns false if the messages
    /// have returned to the inbox, so that the other node must not use them.
    pub(crate) fn confirm(&self, call: u64) -> bool {
        let mut state = self.state.lock();
        if state.open.take_if(|(id, _)| *id == call).is_some() {
            self.asked.notify_one();
        }
        !state.returned.contains(&call)
    }

    /// Waits until the other node confirms a call. Returns false, and forgets the result, if that
    /// node is silent for too long.
    pub(crate) async fn is_confirmed(&self, call: u64) -> bool {
        while self.state.lock().open.is_some() {
            let fetching = OptionFuture::from(self.state.lock().fetching.clone());
            tokio::select! {
                biased;
                () = self.asked.notified() => continue,
                () = fetching.then(|_| sleep(SILENCE_MAX)) => {}
            }
            let mut state = self.state.lock();
            // It may have been confirmed in this moment.
            if state.open.take().is_some() {
                state.returned.push_front(call);
                state.returned.truncate(RETURNED_MAX);
                return false;
            }
        }
        true
    }
}

/// How long the other node may be silent: longer than a new link takes.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Each return takes [`SILENCE_MAX`], so these cover minutes. The other node gives up in seconds.
const RETURNED_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_one_side_has_the_messages_in_the_end() {
        let hand_over = HandOver::default();
        hand_over.begin(1, Bytes::new());
        assert!(hand_over.result(1).is_some() && hand_over.result(2).is_none());
        assert!(hand_over.confirm(1) && hand_over.confirm(1), "asked twice");
        assert!(hand_over.is_confirmed(1).await);

        hand_over.begin(3, Bytes::new());
        assert!(!hand_over.is_confirmed(3).await, "nobody confirms it");
        assert!(hand_over.result(3).is_none() && !hand_over.confirm(3));
    }

    #[tokio::test(start_paused = true)]
    async fn silence_begins_when_the_newest_answer_has_been_fetched() {
        for confirms in [true, false] {
            let hand_over = HandOver::default();
            hand_over.begin(1, Bytes::new());
            let (_lost_with_its_link, fetching) = oneshot::channel();
            hand_over.sent(1, fetching);
            let slow_peer = async {
                sleep(3 * SILENCE_MAX).await;
                assert!(hand_over.result(1).is_some(), "the retry finds the result");
                let (repeated, fetching) = oneshot::channel();
                hand_over.sent(1, fetching);
                sleep(3 * SILENCE_MAX).await;
                drop(repeated);
                sleep(SILENCE_MAX / 2).await;
                assert!(!confirms || hand_over.confirm(1));
            };
            let outcome = tokio::time::timeout(10 * SILENCE_MAX, hand_over.is_confirmed(1));
            assert_eq!(tokio::join!(outcome, slow_peer).0, Ok(confirms));
        }
    }

    #[test]
    fn a_confirmation_holds_when_other_calls_come_before_its_repetition() {
        let hand_over = HandOver::default();
        for call in 0..1_000 {
            hand_over.begin(call, Bytes::new());
            assert!(hand_over.confirm(call));
        }
        assert!(hand_over.confirm(0));
    }
}
