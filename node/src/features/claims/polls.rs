//! Collects the verdicts of all live peers on this node's tickets.
//!
//! A peer has one open question at most, which covers all polls that have begun since the last one.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_membership::MemberId;
use tokio::time::Instant;

use super::lines::Lines;
use super::ticket::{Name, Terms, Ticket};
use super::wire::{ClaimReply, QUERY_BYTES_MAX, Run, Verdict};
use crate::core::questions::node_questions::ASK_AGAIN;

#[derive(Debug, Default)]
pub(super) struct Polls {
    peers: BTreeMap<NodeId, Peer>,
    /// At most one poll for each local claim, by number.
    open: BTreeMap<u64, Poll>,
    last_number: u64,
}

#[derive(Debug)]
struct Peer {
    run: NodeRun,
    /// The last poll that it has answered.
    answered: u64,
    /// When its open question was sent, and the polls in it.
    question: Option<(Instant, Vec<u64>)>,
    /// Whether it gets a question even without polls.
    is_due: bool,
    /// Since when it has had no link, and when to try again.
    unlinked: Option<(Instant, Instant)>,
    /// Whether polls go on without it, because it stays live only through a witness.
    is_skipped: bool,
}

#[derive(Debug)]
struct Poll {
    name: Name,
    id: MemberId,
    terms: Terms,
    began: Instant,
    awaited: usize,
    is_vouched: bool,
    objection: Option<Outcome>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// No peer objects. `is_vouched` says whether any has vouched for a resumption.
    Agreed { is_vouched: bool },
    /// This ticket of this peer goes first.
    Behind(NodeId, MemberId),
    /// A node that this one cannot ask has a ticket too.
    UnreachableRival,
    /// The poll has to be repeated.
    Void,
}

impl Polls {
    pub(super) fn add_peer(&mut self, run: NodeRun, is_due: bool) {
        let peer = Peer {
            run,
            answered: 0,
            question: None,
            is_due,
            unlinked: None,
            is_skipped: false,
        };
        self.peers.insert(peer.run.node.clone(), peer);
    }

    pub(super) fn remove_peer(&mut self, node: &NodeId) {
        self.peers.remove(node);
    }

    pub(super) fn incarnation(&self, node: &NodeId) -> Option<Incarnation> {
        Some(self.peers.get(node)?.run.incarnation)
    }

    pub(super) fn is_skipped(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_skipped)
    }

    /// Whether a poll waits for this peer.
    pub(super) fn asks(&self, (node, incarnation): &Run) -> bool {
        let peer = self.peers.get(node);
        peer.is_some_and(|peer| peer.run.incarnation == *incarnation && !peer.is_skipped)
    }

    /// Returns the number of peers that a poll waits for.
    pub(super) fn count_asked(&self) -> usize {
        self.peers.values().filter(|peer| !peer.is_skipped).count()
    }

    pub(super) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn skips_peer(&self) -> bool {
        self.peers.values().any(|peer| peer.is_skipped)
    }

    /// Whether a peer has owed an answer for this long.
    pub(super) fn has_silent_peer(&self, now: Instant, time: Duration) -> bool {
        self.peers.values().any(|peer| {
            let asked_at = peer.question.as_ref().map(|(at, _)| *at);
            let since = peer.unlinked.map(|(since, _)| since).or(asked_at);
            !peer.is_skipped && since.is_some_and(|since| now >= since + time)
        })
    }

    /// Begins a poll, and returns its number.
    pub(super) fn begin(&mut self, name: &Name, ticket: &Ticket, now: Instant) -> u64 {
        let poll = Poll {
            name: name.clone(),
            id: ticket.id,
            terms: ticket.terms.clone(),
            began: now,
            awaited: self.count_asked(),
            is_vouched: false,
            objection: None,
        };
        self.last_number += 1;
        self.open.insert(self.last_number, poll);
        self.last_number
    }

    pub(super) fn is_open(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    pub(super) fn end(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Ends all polls, and returns their names. A poll is valid only for one set of peers.
    pub(super) fn end_all(&mut self) -> impl Iterator<Item = Name> + use<> {
        std::mem::take(&mut self.open)
            .into_values()
            .map(|poll| poll.name)
    }

    /// Returns none while the poll goes on. For a claim that needs a majority, it is void once it `is_stale`.
    pub(super) fn outcome(
        &self,
        number: u64,
        is_stale: impl Fn(Instant) -> bool,
    ) -> Option<Outcome> {
        let poll = self.open.get(&number)?;
        if poll.objection.is_some() || poll.awaited > 0 {
            return poll.objection.clone();
        }
        Some(if poll.terms.needs_quorum() && is_stale(poll.began) {
            Outcome::Void
        } else {
            Outcome::Agreed {
                is_vouched: poll.is_vouched,
            }
        })
    }

    /// Gives each peer a question, even without polls.
    pub(super) fn ask_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.is_due = true);
    }

    /// Whether all peers with a link have answered since [`ask_all`](Self::ask_all).
    pub(super) fn have_all_answered(&self) -> bool {
        let mut linked = self.peers.values().filter(|peer| peer.unlinked.is_none());
        linked.all(|peer| !peer.is_due && peer.question.is_none())
    }

    /// Returns the questions to send now.
    pub(super) fn questions(&mut self, now: Instant) -> Vec<(NodeRun, Vec<(Name, MemberId)>)> {
        let mut questions = Vec::new();
        for peer in self.peers.values_mut() {
            if peer.question.is_some() || peer.unlinked.is_some_and(|(_, retry)| now < retry) {
                continue;
            }
            let mut bytes = 0;
            let polls = self
                .open
                .range(peer.answered + 1..)
                .take_while(|(_, poll)| {
                    bytes += poll.name.scope.as_str().len() + poll.name.topic.as_str().len() + 20;
                    bytes <= QUERY_BYTES_MAX
                });
            let (numbers, tickets): (Vec<_>, Vec<_>) = polls
                .map(|(number, poll)| (*number, (poll.name.clone(), poll.id)))
                .unzip();
            if std::mem::take(&mut peer.is_due) || !tickets.is_empty() {
                peer.question = Some((now, numbers));
                questions.push((peer.run.clone(), tickets));
            }
        }
        questions
    }

    /// Records that a question was lost. Returns the names to review.
    pub(super) fn record_loss(&mut self, node: &NodeId, now: Instant) -> Vec<Name> {
        let Some(peer) = self.peers.get_mut(node) else {
            return Vec::new();
        };
        let since = peer.unlinked.map_or(now, |(since, _)| since);
        peer.unlinked = Some((since, now + ((now - since) / 4).clamp(ASK_AGAIN, RETRY_MAX)));
        peer.question = None;
        peer.is_due = true;
        if peer.is_skipped || now < since + LINK_WAIT {
            return Vec::new();
        }
        peer.is_skipped = true;
        self.end_all().collect()
    }

    /// Records an answer. Returns the names to review.
    pub(super) fn record_reply(
        &mut self,
        node: &NodeId,
        reply: ClaimReply,
        lines: &Lines,
    ) -> Vec<Name> {
        let Some(peer) = self.peers.get_mut(node) else {
            return Vec::new();
        };
        let Some((_, mut numbers)) = peer.question.take() else {
            return Vec::new();
        };
        numbers.truncate(reply.verdicts.len());
        peer.answered = numbers.last().copied().unwrap_or(peer.answered);
        peer.unlinked = None;
        if std::mem::take(&mut peer.is_skipped) {
            return self.end_all().collect();
        }
        let verdicts = numbers.into_iter().zip(reply.verdicts);
        verdicts
            .filter_map(|(number, verdict)| self.count(number, node, verdict, lines))
            .collect()
    }

    /// Counts a verdict, and returns the name if its poll has an outcome now.
    fn count(
        &mut self,
        number: u64,
        node: &NodeId,
        verdict: Verdict,
        lines: &Lines,
    ) -> Option<Name> {
        let poll = self.open.get_mut(&number)?;
        // A skipped peer speaks only through its tickets, which may not have arrived yet.
        let is_shown =
            |run: &Run| !poll.terms.needs_quorum() && lines.has_ticket_from(&poll.name, run);
        let is_heard = |run @ (rival, incarnation): &Run| {
            self.peers.get(rival).is_some_and(|peer| {
                peer.run.incarnation == *incarnation && (!peer.is_skipped || is_shown(run))
            })
        };
        match verdict {
            Verdict::Vouched => {
                poll.awaited -= 1;
                poll.is_vouched = true;
            }
            Verdict::Clear(rivals)
                if poll.terms.fence.or(poll.terms.resumes).is_some()
                    || rivals.iter().all(is_heard) =>
            {
                poll.awaited -= 1
            }
            Verdict::Clear(_) => poll.objection = Some(Outcome::UnreachableRival),
            Verdict::Behind(id) => poll.objection = Some(Outcome::Behind(node.clone(), id)),
            Verdict::Unknown => poll.objection = Some(Outcome::Void),
        }
        (poll.awaited == 0 || poll.objection.is_some()).then(|| poll.name.clone())
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        let idle = self.peers.values().filter(|peer| peer.question.is_none());
        idle.filter_map(|peer| Some(peer.unlinked?.1)).min()
    }
}

/// How long polls wait for a live peer without a link. A relay or a tunnel usually comes up sooner.
const LINK_WAIT: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
