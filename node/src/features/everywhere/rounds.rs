//! The task that serves all barriers of a node.
//!
//! Each barrier takes a ticket. A *round* writes the gossip state once for all tickets so far, and asks
//! each live peer to confirm that version. A peer has one open question at most, and then continues
//! with the newest round. So a slow peer skips rounds, and does not hold up the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::OptionFuture;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeRun;
use tidings_membership::{Membership, View};
use tidings_transport::Transport;
use tokio::sync::watch;

use crate::core::announcements::announcer::{Announcer, Mark};
use crate::core::questions::node_questions::{NodeQuestions, ask_until_answered};
use crate::core::questions::{Body, Yes};

/// The barriers of a node. They wait in no queue, so any number of them takes the same work.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The last ticket that was taken.
    taken: watch::Sender<u64>,
    /// Wakes the barriers only when more tickets are complete.
    status: watch::Sender<Status>,
}

/// The last ticket that has reached each stage.
#[derive(Debug, Default)]
pub(super) struct Status {
    pub(super) written: u64,
    /// Has an entry for each live peer.
    pub(super) confirmed: BTreeMap<NodeRun, u64>,
    pub(super) has_stopped: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Round {
    ticket: u64,
    /// The announcer's number of the newest subscription.
    number: u64,
    version: u64,
}

/// Asks a node to reply `Yes` once its routes have the asker's gossip state up to this version. After
/// a while it replies `NotYet`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RoutesQuery {
    pub(crate) version: u64,
}

impl Body for RoutesQuery {
    const KIND: u8 = 0;
}

impl Status {
    /// Returns the last ticket that all live peers have confirmed.
    pub(super) fn complete(&self) -> u64 {
        self.confirmed
            .values()
            .copied()
            .fold(self.written, u64::min)
    }
}

/// Releases the barriers when the task ends with its node.
struct StopGuard(Arc<Rounds>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0
            .status
            .send_modify(|status| status.has_stopped = true);
    }
}

impl Rounds {
    /// Takes a ticket. It is served for as long as the receiver exists.
    pub(super) fn take_ticket(&self) -> (u64, watch::Receiver<Status>) {
        let status = self.status.subscribe();
        let mut ticket = 0;
        self.taken.send_modify(|taken| {
            *taken += 1;
            ticket = *taken;
        });
        (ticket, status)
    }

    pub(crate) fn run(
        self: Arc<Self>,
        announcer: Arc<Announcer>,
        membership: Membership,
        transport: Transport,
    ) -> impl Future<Output = ()> {
        let guard = StopGuard(Arc::clone(&self));
        let mut tickets = self.taken.subscribe();
        async move {
            let _guard = guard;
            while tickets.changed().await.is_ok() {
                tokio::select! {
                    _ = self.serve(&announcer, &membership, &transport) => return,
                    () = self.status.closed() => {}
                }
            }
        }
    }

    /// Runs rounds until membership ends.
    async fn serve(
        &self,
        announcer: &Arc<Announcer>,
        membership: &Membership,
        transport: &Transport,
    ) -> Option<()> {
        let mut tickets = self.taken.subscribe();
        let (_, mut nodes) = membership.watch_peers();
        let mut open = NodeQuestions::default();
        let mut round = Round::default();
        let mut writing = None;
        self.follow_view(membership, &mut open);
        loop {
            let mut is_any_idle = self.status.borrow().confirmed.is_empty();
            for (run, confirmed) in &self.status.borrow().confirmed {
                if *confirmed >= round.ticket {
                    is_any_idle = true;
                } else if !open.has(run) {
                    let confirmed =
                        round.confirm(Arc::clone(announcer), transport.clone(), run.clone());
                    open.add(run.clone(), confirmed);
                }
            }
            let ticket = *tickets.borrow_and_update();
            if is_any_idle && ticket > round.ticket && writing.is_none() {
                writing = Some(Box::pin(Round::write(ticket, announcer, membership)));
            }
            tokio::select! {
                _ = tickets.changed() => {}
                Some(written) = OptionFuture::from(writing.as_mut()) => {
                    writing = None;
                    round = written?;
                    self.follow_view(membership, &mut open);
                    self.update(|status| status.written = round.ticket);
                }
                Some((run, ticket)) = open.next() => {
                    self.update(|status| _ = status.confirmed.insert(run, ticket));
                }
                events = nodes.next() => {
                    events?;
                    self.follow_view(membership, &mut open);
                }
            }
        }
    }

    /// Adds the peers that are new in the view, and forgets those that are gone. A peer that comes
    /// back has to confirm again.
    fn follow_view(&self, membership: &Membership, open: &mut NodeQuestions<u64>) {
        let live = live_peers(&membership.view());
        open.retain(|run| live.contains(run));
        self.update(|status| {
            status.confirmed.retain(|run, _| live.contains(run));
            for run in live {
                status.confirmed.entry(run).or_default();
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.complete();
            change(status);
            status.complete() > before
        });
    }
}

impl Round {
    async fn write(ticket: u64, announcer: &Announcer, membership: &Membership) -> Option<Self> {
        Some(Self {
            ticket,
            number: announcer.newest(),
            version: membership.written().await?,
        })
    }

    /// Returns the ticket once the peer has confirmed the round.
    async fn confirm(self, announcer: Arc<Announcer>, transport: Transport, run: NodeRun) -> u64 {
        confirm_subscriptions(&announcer, transport, run, self.number, self.version).await;
        self.ticket
    }
}

pub(crate) fn live_peers(view: &View) -> BTreeSet<NodeRun> {
    let nodes = view.nodes().into_iter();
    let live = nodes.filter(|node| node.live && !node.is_self);
    live.map(|node| node.run).collect()
}

/// Asks a node until it confirms that its routes have this node's state up to `version`.
pub(crate) async fn confirm(transport: Transport, run: NodeRun, version: u64) {
    let is_yes = |reply: &[u8]| Yes::decode(reply).is_some();
    ask_until_answered(&transport, &run, &RoutesQuery { version }, is_yes).await;
}

/// Like [`confirm`], for a version that includes the subscriptions up to `number`. They need not be
/// announced to that node afterwards.
pub(crate) async fn confirm_subscriptions(
    announcer: &Announcer,
    transport: Transport,
    run: NodeRun,
    number: u64,
    version: u64,
) {
    let peer = transport.peer(&run.node);
    let mark = Mark::new(&peer, number);
    confirm(transport, run, version).await;
    announcer.confirm(&peer, mark);
}
