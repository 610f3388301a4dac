//! The quorum as features and operators use it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::NodeId;
use tidings_transport::Answering;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::lease::Lease;
use super::lessees::{Run, Work};
use super::listing::{VoterInfo, Voters};
use super::participant::Legacy;
use super::wire::QuorumQuestion;

#[derive(Debug)]
pub(crate) struct Quorum {
    /// The work for which features want the lease, and until when.
    pub(super) wanted: Mutex<(Work, Instant)>,
    /// Wakes the task when the lease is wanted anew.
    pub(super) is_wanted: Notify,
    pub(super) lease: watch::Sender<Arc<Lease>>,
    pub(super) voters: watch::Sender<Voters>,
    inputs: mpsc::UnboundedSender<Input>,
}

/// The task's end of its queue. A node without links drops it.
#[derive(Debug)]
pub(crate) struct Inputs(pub(super) mpsc::UnboundedReceiver<Input>);

/// The task drops a sender once it has done what the input asks for.
#[derive(Debug)]
pub(super) enum Input {
    Question(Run, Box<QuorumQuestion>, Answering),
    GiveUpMissing(oneshot::Sender<()>),
    Leave(Legacy, oneshot::Sender<()>),
}

impl Quorum {
    /// A node without links is its own majority.
    pub(crate) fn new(node: &NodeId, has_links: bool) -> (Arc<Self>, Inputs) {
        #[expect(
            clippy::disallowed_methods,
            reason = "each peer may have 32 open questions, and the other senders wait"
        )]
        let (inputs, receiver) = mpsc::unbounded_channel();
        let this_node = VoterInfo {
            node: node.clone(),
            is_missing: false,
        };
        let alone = Voters {
            voters: vec![this_node],
            has_majority: true,
        };
        let (lease, voters) = match has_links {
            true => Default::default(),
            false => (Lease::alone(), alone),
        };
        let quorum = Self {
            wanted: Mutex::new((Work::NONE, Instant::now())),
            is_wanted: Notify::new(),
            lease: watch::Sender::new(Arc::new(lease)),
            voters: watch::Sender::new(voters),
            inputs,
        };
        (Arc::new(quorum), Inputs(receiver))
    }

    /// Keeps the lease for this work for a few seconds. Call it at least once a second while the work goes on.
    pub(crate) fn want(&self, work: Work, now: Instant) {
        let (known, until) = &mut *self.wanted.lock();
        if *until <= now || !known.includes(work) {
            self.is_wanted.notify_one();
        }
        *known = known.and(work);
        *until = now + LINGER;
    }

    pub(crate) fn lease(&self) -> Arc<Lease> {
        Arc::clone(&self.lease.borrow())
    }

    pub(crate) fn leases(&self) -> watch::Receiver<Arc<Lease>> {
        self.lease.subscribe()
    }

    pub(crate) fn voters(&self) -> Voters {
        self.voters.borrow().clone()
    }

    pub(crate) fn receive(&self, asker: Run, question: QuorumQuestion, answering: Answering) {
        // Fails only when the node has stopped.
        let _ = (self.inputs).send(Input::Question(asker, Box::new(question), answering));
    }

    /// Makes the present nodes the voters, unless they have a majority already.
    pub(crate) async fn give_up_missing(&self) {
        self.ask_task(Input::GiveUpMissing).await;
    }

    /// Gives up this node's vote and its lease, and waits until the voters know.
    pub(crate) async fn leave(&self, legacy: Legacy) {
        self.ask_task(|done| Input::Leave(legacy, done)).await;
    }

    async fn ask_task(&self, input: impl FnOnce(oneshot::Sender<()>) -> Input) {
        let (done, dropped) = oneshot::channel();
        let _ = self.inputs.send(input(done));
        let _ = dropped.await;
    }
}

/// How long the lease is renewed after the last wish, so that a series of short pieces of work needs only one.
const LINGER: Duration = Duration::from_secs(3);
