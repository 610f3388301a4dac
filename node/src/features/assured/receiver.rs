//! The assured messages that this node has received: their numbers, so that none is
//! delivered twice, and their outcomes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_identity::Incarnation;
use tidings_membership::MemberId;
use tokio::time::Instant;

use super::control::{AssuredControl, DeliveryStatus, MEMBERS_MAX as ASKED_MAX};
use super::ended_members::EndedMembers;
use crate::core::broker::envelope::{AssuredHeader, MemberIdBytes};
use crate::core::mailbox::delivery::RecvError;
use crate::core::mailbox::{Mailbox, PushOutcome, Subscriber};
use crate::core::message::acknowledger::{AckTicket, Acknowledge};
use crate::core::stats::Counters;

/// The assured messages that one node has sent here: up to [`RECORDS_MAX`], with [`MEMBERS_MAX`]
/// members. When there is no room, a message is not taken, and its node sends it again later.
///
/// Sequence numbers grow by one but may arrive out of order. So all numbers below
/// `next` have arrived, except those in `missing`.
#[derive(derive_more::Debug)]
#[debug("PeerReceiver {{ .. }}")]
pub(crate) struct PeerReceiver {
    /// Sends a report to that node.
    send_report: Box<dyn Fn(&AssuredControl) + Send + Sync>,
    ended_members: Arc<EndedMembers>,
    counters: Arc<Counters>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The node's incarnation that the numbers belong to.
    run: Incarnation,
    next: u64,
    missing: BTreeSet<u64>,
    /// The messages that the node may still ask about, by number.
    records: BTreeMap<u64, DeliveryRecord>,
    /// The number of members in all records.
    members: usize,
}

/// The outcome of a message on this node.
#[derive(Debug)]
struct DeliveryRecord {
    /// When the publisher stops waiting.
    until: Instant,
    statuses: HashMap<MemberId, MemberState>,
}

#[derive(Debug)]
enum MemberState {
    /// The outcome is final.
    Final(DeliveryStatus),
    /// The message is, or was, in this mailbox and is not acknowledged yet.
    Waiting(Arc<Mailbox>),
}

/// Acknowledges one message of one incarnation of a node.
#[derive(Debug)]
struct AckHandle {
    from: Arc<PeerReceiver>,
    run: Incarnation,
    number: u64,
}

impl PeerReceiver {
    pub(crate) fn new(
        ended_members: Arc<EndedMembers>,
        counters: Arc<Counters>,
        send_report: impl Fn(&AssuredControl) + Send + Sync + 'static,
    ) -> Self {
        Self {
            send_report: Box::new(send_report),
            ended_members,
            counters,
            state: Mutex::default(),
        }
    }

    /// Handles a message from this incarnation of the node, and reports its outcome.
    ///
    /// The message is delivered unless it has arrived before or its predecessor is
    /// missing. `push` calls the function that it is given for each subscriber.
    pub(crate) fn receive(
        self: &Arc<Self>,
        run: Incarnation,
        header: &AssuredHeader,
        push: impl FnOnce(AckTicket, &mut dyn FnMut(&Arc<Subscriber>, PushOutcome)),
    ) {
        let number = header.number;
        let mut state = self.state.lock();
        if !state.is_of(run) {
            return;
        }
        if state.has(number) {
            self.counters.assured_known.fetch_add(1, Relaxed);
        } else {
            let is_early = header.after.is_some_and(|after| !state.has(after));
            if is_early || !state.has_room(Instant::now()) {
                // No report is sent, so the node asks and sends it again.
                return;
            }
            state.add(number);
            let handle = || AckHandle {
                from: Arc::clone(self),
                run,
                number,
            };
            let ticket = AckTicket(header.acknowledged.then(|| Arc::new(handle()) as _));
            let mut statuses = HashMap::new();
            // Under the lock, so that nothing is reported before the message is in the mailbox.
            push(ticket, &mut |subscriber, pushed| {
                let outcome = MemberState::new(&subscriber.mailbox, pushed, header.acknowledged);
                statuses.insert(subscriber.member, outcome);
            });
            state.members += statuses.len();
            let until = Instant::now() + header.left();
            let record = DeliveryRecord { until, statuses };
            state.records.insert(number, record);
        }
        let record = state.records.get(&number).into_iter();
        let members = record.flat_map(|record| &record.statuses);
        let statuses = members.map(|(member, outcome)| (*member, outcome.status()));
        let statuses: Vec<_> = statuses.collect();
        drop(state);
        AssuredControl::reports(number, &statuses).for_each(|report| (self.send_report)(&report));
    }

    /// Answers this incarnation of the node, which asks for the outcome of a message
    /// for these members.
    pub(crate) fn answer(&self, run: Incarnation, number: u64, members: Vec<MemberIdBytes>) {
        let mut state = self.state.lock();
        if !state.is_of(run) {
            return;
        }
        let report = match state.records.get(&number) {
            _ if !state.has(number) => AssuredControl::Unseen { number },
            // The publisher's node has settled the message, or its time is over.
            None => return,
            Some(record) => {
                let status = |id| {
                    let member = MemberId::from_bytes(id);
                    match record.statuses.get(&member) {
                        Some(outcome) => (id, outcome.status()),
                        None if self.ended_members.has_died(member) => (id, DeliveryStatus::Died),
                        None => (id, DeliveryStatus::Left),
                    }
                };
                let statuses = members.into_iter().take(ASKED_MAX).map(status).collect();
                AssuredControl::Report { number, statuses }
            }
        };
        drop(state);
        (self.send_report)(&report);
    }

    /// Forgets the outcome of a message that this incarnation of the node has settled.
    pub(crate) fn settled(&self, run: Incarnation, number: u64) {
        let mut state = self.state.lock();
        if state.is_of(run)
            && let Some(record) = state.records.remove(&number)
        {
            state.members -= record.statuses.len();
        }
    }
}

impl State {
    /// Whether the numbers belong to this incarnation. A later incarnation starts them anew.
    fn is_of(&mut self, run: Incarnation) -> bool {
        if run > self.run {
            *self = Self {
                run,
                ..Self::default()
            };
        }
        run == self.run
    }

    /// Whether a message has arrived, or is too old to be accepted.
    fn has(&self, number: u64) -> bool {
        number < self.next && !self.missing.contains(&number)
    }

    fn add(&mut self, number: u64) {
        if number < self.next {
            self.missing.remove(&number);
            return;
        }
        // A peer may send any number, so the gap that is remembered is bounded.
        let from = self.next.max(number.saturating_sub(MISSING_MAX));
        self.missing.extend(from..number);
        while self.missing.len() as u64 > MISSING_MAX {
            self.missing.pop_first();
        }
        self.next = number.saturating_add(1);
    }

    /// Whether there is room for one more record. Expired records are removed if there is not.
    fn has_room(&mut self, now: Instant) -> bool {
        let is_full =
            |state: &Self| state.records.len() >= RECORDS_MAX || state.members >= MEMBERS_MAX;
        if is_full(self) {
            self.records.retain(|_, record| record.until > now);
            let members = self.records.values().map(|record| record.statuses.len());
            self.members = members.sum();
        }
        !is_full(self)
    }
}

impl MemberState {
    fn new(mailbox: &Arc<Mailbox>, pushed: PushOutcome, acknowledged: bool) -> Self {
        match pushed {
            PushOutcome::Kept | PushOutcome::KeptWithBackpressure | PushOutcome::KeptLosing(_) => {
                match acknowledged {
                    true => Self::Waiting(Arc::clone(mailbox)),
                    false => Self::Final(DeliveryStatus::Taken),
                }
            }
            PushOutcome::Lost { .. } | PushOutcome::CutOff(_) | PushOutcome::Denied => {
                Self::Final(DeliveryStatus::Refused)
            }
            PushOutcome::Closed => Self::Final(DeliveryStatus::Died),
        }
    }

    fn status(&self) -> DeliveryStatus {
        match self {
            Self::Final(status) => *status,
            // When the node leaves, the agent still receives what waits in the mailbox.
            Self::Waiting(mailbox) => match mailbox.closed() {
                None | Some(RecvError::NodeStopped) => DeliveryStatus::Taken,
                Some(_) => DeliveryStatus::Died,
            },
        }
    }
}

impl Acknowledge for AckHandle {
    fn acknowledge(&self, member: MemberId) {
        let mut state = self.from.state.lock();
        if state.run != self.run {
            return;
        }
        let record = state.records.get_mut(&self.number);
        let Some(outcome) = record.and_then(|record| record.statuses.get_mut(&member)) else {
            return;
        };
        *outcome = MemberState::Final(DeliveryStatus::Acknowledged);
        drop(state);
        let statuses = [(member, DeliveryStatus::Acknowledged)];
        AssuredControl::reports(self.number, &statuses)
            .for_each(|report| (self.from.send_report)(&report));
    }
}

/// The number of missing messages that are remembered for each node. Older ones are not
/// accepted any more.
const MISSING_MAX: u64 = 4 << 10;
/// The number of outcomes that are remembered for each node: as many as a node may have open.
pub(crate) const RECORDS_MAX: usize = 4 << 10;
/// The number of members in all those outcomes, some 16 MiB.
pub(crate) const MEMBERS_MAX: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use tidings_transport::Budget;

    use super::*;
    use crate::core::mailbox::MailboxConfig;
    use crate::core::registry::SessionId;

    const RUN: Incarnation = Incarnation::new(7);

    /// The state for one node, and the reports that were sent to it.
    fn from() -> (Arc<PeerReceiver>, Arc<Mutex<Vec<AssuredControl>>>) {
        let report = Arc::<Mutex<Vec<AssuredControl>>>::default();
        let heard = Arc::clone(&report);
        let send_report = move |word: &AssuredControl| heard.lock().push(word.clone());
        let from = PeerReceiver::new(Arc::default(), Arc::new(Counters::default()), send_report);
        (Arc::new(from), report)
    }

    fn subscriber(number: u8) -> Arc<Subscriber> {
        let budget = Arc::new(Budget::new(usize::MAX));
        Arc::new(Subscriber {
            member: MemberId::from_bytes([number; 16]),
            tag: 0,
            session: SessionId::new(1),
            is_private: false,
            queue: None,
            mailbox: Arc::new(Mailbox::new(MailboxConfig::default(), &budget)),
            grant: None,
        })
    }

    fn header(number: u64, after: Option<u64>) -> AssuredHeader {
        AssuredHeader::new(number, after, true, Duration::from_secs(1))
    }

    /// Whether a message with this number is delivered.
    fn receive(from: &Arc<PeerReceiver>, run: Incarnation, header: &AssuredHeader) -> bool {
        let mut is_delivered = false;
        from.receive(run, header, |_, _| is_delivered = true);
        is_delivered
    }

    #[test]
    fn a_repeated_message_is_reported_again_but_not_delivered_again() {
        let (from, report) = from();
        let subscriber = subscriber(1);
        let mut tickets = Vec::new();
        for _ in 0..3 {
            from.receive(RUN, &header(0, None), |ticket, pushed| {
                pushed(&subscriber, PushOutcome::Kept);
                tickets.push(ticket);
            });
        }
        assert_eq!(tickets.len(), 1);
        let statuses = |status| AssuredControl::Report {
            number: 0,
            statuses: vec![([1; 16], status)],
        };
        assert_eq!(
            std::mem::take(&mut *report.lock()),
            vec![statuses(DeliveryStatus::Taken); 3]
        );

        let ticket = tickets.remove(0).0.unwrap();
        ticket.acknowledge(subscriber.member);
        ticket.acknowledge(MemberId::from_bytes([2; 16]));
        from.answer(RUN, 0, vec![[1; 16]]);
        subscriber.mailbox.close(RecvError::Ended);
        from.answer(RUN, 0, vec![[1; 16]]);
        assert_eq!(
            *report.lock(),
            vec![statuses(DeliveryStatus::Acknowledged); 3]
        );

        from.settled(RUN, 0);
        assert!(!receive(&from, RUN, &header(0, None)));
        from.answer(RUN, 0, vec![[1; 16]]);
        assert_eq!(report.lock().len(), 3, "nobody waits for it");
    }

    #[test]
    fn the_outcome_is_reported_for_each_member() {
        let (from, report) = from();
        let members: Vec<_> = (0..7).map(subscriber).collect();
        let pushed = [
            PushOutcome::KeptWithBackpressure,
            PushOutcome::KeptLosing(3),
            PushOutcome::Lost { backpressure: true },
            PushOutcome::CutOff(2),
            PushOutcome::Closed,
            PushOutcome::Denied,
        ];
        from.receive(RUN, &header(0, None), |_, tell| {
            let each = members.iter().zip(pushed);
            each.for_each(|(subscriber, pushed)| tell(subscriber, pushed));
        });
        members[1].mailbox.close(RecvError::Ended);
        from.ended_members.add([members[6].member].into_iter());
        report.lock().clear();
        from.answer(RUN, 0, (0..8).map(|number| [number; 16]).collect());
        let statuses = [
            DeliveryStatus::Taken,
            DeliveryStatus::Died,
            DeliveryStatus::Refused,
            DeliveryStatus::Refused,
            DeliveryStatus::Died,
            DeliveryStatus::Refused,
            DeliveryStatus::Died,
            DeliveryStatus::Left,
        ];
        let statuses = (0..8).map(|number| [number; 16]).zip(statuses).collect();
        assert_eq!(
            *report.lock(),
            [AssuredControl::Report {
                number: 0,
                statuses
            }]
        );
    }

    #[test]
    fn a_message_ahead_of_its_turn_is_refused() {
        let (from, report) = from();
        assert!(receive(&from, RUN, &header(1, None)));
        assert!(!receive(&from, RUN, &header(3, Some(2))));
        assert!(!receive(&from, RUN, &header(2, Some(0))), "0 was lost");
        from.answer(RUN, 3, vec![[1; 16]]);
        assert_eq!(*report.lock(), [AssuredControl::Unseen { number: 3 }]);
        for (number, after) in [(0, None), (2, Some(0)), (3, Some(2))] {
            assert!(receive(&from, RUN, &header(number, after)));
        }
    }

    #[test]
    fn a_new_incarnation_restarts_the_numbers_and_an_old_one_is_ignored() {
        let (from, report) = from();
        assert!(receive(&from, RUN, &header(0, None)));
        let later = Incarnation::new(8);
        assert!(receive(&from, later, &header(0, None)));
        assert!(!receive(&from, RUN, &header(1, None)));
        from.answer(RUN, 0, vec![[1; 16]]);
        assert!(report.lock().is_empty());
    }

    #[test]
    fn a_peer_that_invents_numbers_uses_bounded_memory() {
        let (from, _) = from();
        assert!(receive(&from, RUN, &header(u64::MAX - 1, None)));
        assert!(!receive(&from, RUN, &header(u64::MAX - 1, None)));
        for number in (0..3 * MISSING_MAX).map(|number| number * number) {
            receive(&from, RUN, &header(number, None));
        }
        let state = from.state.lock();
        assert!(state.missing.len() as u64 <= MISSING_MAX);
        assert!(state.records.len() <= RECORDS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_with_too_many_open_messages_is_served_again_after_they_expire() {
        let (from, _) = from();
        for number in 0..RECORDS_MAX as u64 {
            assert!(receive(&from, RUN, &header(number, None)));
        }
        let next = header(RECORDS_MAX as u64, None);
        assert!(!receive(&from, RUN, &next));
        from.settled(RUN, 5);
        assert!(receive(&from, RUN, &next), "there is room for one");
        let next = header(RECORDS_MAX as u64 + 1, None);
        assert!(!receive(&from, RUN, &next));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(receive(&from, RUN, &next));
    }

    proptest! {
        #[test]
        fn each_message_is_delivered_once_in_any_order_of_arrival(
            order in Just((0..40_u64).collect::<Vec<_>>()).prop_shuffle(),
            again in prop::collection::vec(0..40_u64, 0..40),
        ) {
            let (from, _) = from();
            let mut delivered = BTreeSet::new();
            for number in order.into_iter().take(30).chain(again) {
                let is_new = delivered.insert(number);
                prop_assert_eq!(receive(&from, RUN, &header(number, None)), is_new);
            }
        }
    }
}
