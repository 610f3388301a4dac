//! Questions whose answers may wait at another node, scheduled fairly for each peer.
//!
//! A link has room for only so many open questions, which others need too. So long polls have a
//! separate bound for each peer. The more of them there are, the shorter each one waits, so that
//! everybody has a turn several times a second. With very many, the rate of questions is limited
//! instead.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::{AskError, Transport};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// An incarnation of another node.
type Run = (NodeId, Incarnation);

/// Asks such questions. At most [`POLLERS_MAX`] callers on a node may do so at a time.
#[derive(Debug, Clone)]
pub(crate) struct LongPolls {
    questions: mpsc::UnboundedSender<LongPoll>,
    places: Arc<Semaphore>,
}

/// A question that waits to be asked.
pub(crate) struct LongPoll {
    run: Run,
    /// Encodes the question, whose reply may wait for at most this many milliseconds.
    question: Box<dyn FnOnce(u16) -> Bytes + Send>,
    reply: oneshot::Sender<PollReply>,
    /// The place of the caller. The question keeps it until it is sent, so
    /// the number of waiting questions is bounded.
    place: Arc<OwnedSemaphorePermit>,
}

pub(crate) type PollReply = Result<Bytes, AskError>;

impl LongPolls {
    /// Also returns the questions for [`send`].
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<LongPoll>) {
        #[expect(
            clippy::disallowed_methods,
            reason = "each question holds one of the places"
        )]
        let (questions, asked) = mpsc::unbounded_channel();
        let places = Arc::new(Semaphore::new(POLLERS_MAX));
        (Self { questions, places }, asked)
    }

    /// Returns a place for a caller, or `None` if there are too many.
    pub(crate) fn place(&self) -> Option<Arc<OwnedSemaphorePermit>> {
        let place = Arc::clone(&self.places).try_acquire_owned();
        place.ok().map(Arc::new)
    }

    /// Asks an incarnation of a node. The receiver closes without a reply if this node has stopped.
    pub(crate) fn ask(
        &self,
        run: Run,
        question: impl FnOnce(u16) -> Bytes + Send + 'static,
        place: &Arc<OwnedSemaphorePermit>,
    ) -> oneshot::Receiver<PollReply> {
        let (reply, answered) = oneshot::channel();
        let poll = LongPoll {
            run,
            question: Box::new(question),
            reply,
            place: Arc::clone(place),
        };
        drop(self.questions.send(poll));
        answered
    }
}

/// The waiting questions and the number of open ones, by peer.
struct PollScheduler<T>(BTreeMap<Run, Peer<T>>);

struct Peer<T> {
    waiting: VecDeque<T>,
    open: usize,
}

/// Sends the questions of all callers, for as long as the node runs.
pub(crate) async fn send(mut questions: mpsc::UnboundedReceiver<LongPoll>, transport: Transport) {
    let mut scheduler = PollScheduler(BTreeMap::new());
    let mut open = FuturesUnordered::new();
    loop {
        let run: Run = tokio::select! {
            poll = questions.recv() => match poll {
                Some(poll) => {
                    let run = poll.run.clone();
                    scheduler.add(run.clone(), poll);
                    run
                }
                None => return,
            },
            Some(run) = open.next(), if !open.is_empty() => {
                scheduler.answered(&run);
                run
            }
        };
        while let Some((poll, wait)) =
            scheduler.next(&run, |poll: &LongPoll| !poll.reply.is_closed())
        {
            open.push(ask(transport.clone(), poll, wait));
        }
    }
}

/// Asks a question, whose answer may wait for `wait`, and passes the answer to the caller.
async fn ask(transport: Transport, poll: LongPoll, wait: Duration) -> Run {
    let run = poll.run;
    drop(poll.place);
    let question = (poll.question)(u16::try_from(wait.as_millis()).unwrap_or(u16::MAX));
    let reply = transport.ask(&run.0, run.1, question).await;
    // The caller may be gone.
    let _ = poll.reply.send(reply);
    run
}

impl<T> PollScheduler<T> {
    fn add(&mut self, run: Run, request: T) {
        let peer = self.0.entry(run).or_insert_with(|| Peer {
            waiting: VecDeque::new(),
            open: 0,
        });
        peer.waiting.push_back(request);
    }

    /// Records that a question to a peer is no longer open.
    fn answered(&mut self, run: &Run) {
        if let Some(peer) = self.0.get_mut(run) {
            peer.open = peer.open.saturating_sub(1);
        }
    }

    /// Returns the next question that is still wanted, and how long it may wait at the peer. Forgets
    /// the peer if there are no more.
    fn next(&mut self, run: &Run, is_wanted: impl Fn(&T) -> bool) -> Option<(T, Duration)> {
        let peer = self.0.get_mut(run)?;
        while peer.open < OPEN_MAX
            && let Some(request) = peer.waiting.pop_front()
        {
            if is_wanted(&request) {
                peer.open += 1;
                return Some((request, wait_for(peer.open + peer.waiting.len())));
            }
        }
        if peer.open == 0 && peer.waiting.is_empty() {
            self.0.remove(run);
        }
        None
    }
}

/// How long a question waits at the peer when there are `questions` of them.
fn wait_for(questions: usize) -> Duration {
    if questions <= AT_EASE_MAX {
        return WAIT;
    }
    let turn = TURN * u32::try_from(OPEN_MAX).unwrap_or(1);
    (turn / u32::try_from(questions).unwrap_or(u32::MAX)).max(WAIT_MIN)
}

/// The number of callers on one node that may wait for answers of other nodes.
pub(crate) const POLLERS_MAX: usize = 2_048;
/// The number of these questions that may be open at one peer: half of the questions that a link allows.
const OPEN_MAX: usize = 16;
/// Up to this number, questions wait for the full time. The other places are free for new callers.
const AT_EASE_MAX: usize = 12;
/// The full time for which a question may wait.
const WAIT: Duration = Duration::from_secs(1);
/// The time within which every caller has a turn when there are more than [`AT_EASE_MAX`].
const TURN: Duration = Duration::from_millis(250);
/// The shortest wait. It limits the rate to 2,000 questions a second for each peer.
const WAIT_MIN: Duration = Duration::from_millis(8);

#[cfg(test)]
mod tests {
    use super::*;

    fn run() -> Run {
        ("n2".parse().unwrap(), 1.into())
    }

    #[test]
    fn followers_take_turns_and_leave_half_of_the_questions_to_others() {
        const { assert!(OPEN_MAX <= 32 / 2) };
        let mut scheduler = PollScheduler(BTreeMap::new());
        (0..1_000).for_each(|n| scheduler.add(run(), n));
        let (mut open, mut turn, mut asked) = (VecDeque::new(), Duration::ZERO, 0);
        for _ in 0..1_000 {
            while let Some((request, wait)) = scheduler.next(&run(), |_| true) {
                assert_eq!(request, asked % 1_000, "in turns");
                asked += 1;
                open.push_back((request, wait));
                assert!(open.len() <= OPEN_MAX);
            }
            let (request, wait) = open.pop_front().unwrap();
            turn += wait / u32::try_from(OPEN_MAX).unwrap();
            scheduler.answered(&run());
            scheduler.add(run(), request);
        }
        assert!(turn <= Duration::from_millis(600), "{turn:?}");
    }

    #[test]
    fn few_followers_wait_long_and_departed_ones_are_skipped() {
        let mut scheduler = PollScheduler(BTreeMap::new());
        (0..20).for_each(|n| scheduler.add(run(), n));
        let asked: Vec<_> = std::iter::from_fn(|| scheduler.next(&run(), |n| n % 2 == 0)).collect();
        let of: Vec<_> = asked.iter().map(|(n, _)| *n).collect();
        assert_eq!(of, [0, 2, 4, 6, 8, 10, 12, 14, 16, 18]);
        assert_eq!(asked.last().unwrap().1, WAIT);
        (0..10).for_each(|_| scheduler.answered(&run()));
        assert!(scheduler.next(&run(), |_| true).is_none());
        assert!(
            scheduler.0.is_empty(),
            "nothing is kept of who is not asked"
        );
    }
}
