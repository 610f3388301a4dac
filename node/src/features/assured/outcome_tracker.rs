use std::ops::Range;

use tidings_identity::NodeId;
use tidings_membership::MemberId;

use super::control::DeliveryStatus;
use super::outcome::{MemberOutcome, Outcome, Outcomes, WaitFor};

/// The outcomes of one assured message so far, with each member that it is for.
///
/// Reports about a member may arrive repeatedly and in any order. The one that reveals the most
/// counts, so an outcome is never taken back.
#[derive(Debug)]
pub(crate) struct OutcomeTracker {
    /// The result if the message were closed now: a member without any report has timed out.
    outcomes: Outcomes,
    /// The nodes of the members, sorted.
    nodes: Vec<NodeMembers>,
    /// The number of members without a final outcome.
    open: usize,
}

/// The members on one node.
#[derive(Debug)]
struct NodeMembers {
    /// Their places in the outcomes.
    places: Range<usize>,
    open: usize,
    /// The place at which the next question about members begins.
    next: usize,
}

impl OutcomeTracker {
    /// Starts with these members, none of which has a report.
    pub(crate) fn new(wait_for: WaitFor, mut members: Vec<MemberOutcome>) -> Self {
        members.sort_unstable_by(|a, b| (&a.node, a.member).cmp(&(&b.node, b.member)));
        members.dedup_by(|a, b| (&a.node, a.member) == (&b.node, b.member));
        let mut from = 0;
        let nodes = members.chunk_by(|a, b| a.node == b.node).map(|of_node| {
            let places = from..from + of_node.len();
            from = places.end;
            NodeMembers {
                open: of_node.len(),
                next: places.start,
                places,
            }
        });
        Self {
            nodes: nodes.collect(),
            open: members.len(),
            outcomes: Outcomes {
                wait_for,
                members,
                copies: None,
            },
        }
    }

    /// Returns the nodes that have members. Other methods name a node by its index in this list.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        let firsts = self.nodes.iter().map(|node| node.places.start);
        firsts.map(|first| &self.outcomes.members[first].node)
    }

    /// Records the outcome with a member that its node has reported.
    pub(crate) fn record(&mut self, node: usize, member: MemberId, status: DeliveryStatus) {
        let places = self.nodes[node].places.clone();
        let members = &self.outcomes.members[places.clone()];
        // A member that joined after the message was published has no place.
        if let Ok(at) = members.binary_search_by_key(&member, |known| known.member) {
            self.update(node, places.start + at, status.into());
        }
    }

    pub(crate) fn record_lost(&mut self, node: usize) {
        for at in self.nodes[node].places.clone() {
            self.update(node, at, Outcome::NodeLost);
        }
    }

    /// Returns the number of members.
    pub(crate) fn len(&self) -> usize {
        self.outcomes.members.len()
    }

    /// Returns whether the outcome with every member is final.
    pub(crate) fn is_settled(&self) -> bool {
        self.open == 0
    }

    /// Returns whether the outcome with some member on this node is not final.
    pub(crate) fn is_open(&self, node: usize) -> bool {
        self.nodes[node].open > 0
    }

    /// Returns up to `max` members of a node without a final outcome. The next call
    /// continues where this one ended.
    pub(crate) fn due(&mut self, node: usize, max: usize) -> Vec<MemberId> {
        let Outcomes {
            wait_for, members, ..
        } = &self.outcomes;
        let NodeMembers { places, next, .. } = &mut self.nodes[node];
        let order = (*next..places.end).chain(places.start..*next);
        let open = order.filter(|at| !is_final(*wait_for, members[*at].outcome));
        let asked: Vec<usize> = open.take(max).collect();
        *next = match asked.last() {
            Some(last) if last + 1 < places.end => last + 1,
            _ => places.start,
        };
        asked.into_iter().map(|at| members[at].member).collect()
    }

    /// Returns the final result.
    pub(crate) fn close(self) -> Outcomes {
        self.outcomes
    }

    fn update(&mut self, node: usize, at: usize, outcome: Outcome) {
        let wait_for = self.outcomes.wait_for;
        let known = &mut self.outcomes.members[at].outcome;
        if rank(wait_for, *known) >= rank(wait_for, outcome) {
            return;
        }
        let was_final = is_final(wait_for, *known);
        *known = outcome;
        if !was_final && is_final(wait_for, outcome) {
            self.nodes[node].open -= 1;
            self.open -= 1;
        }
    }
}

impl From<DeliveryStatus> for Outcome {
    fn from(status: DeliveryStatus) -> Self {
        match status {
            DeliveryStatus::Taken => Self::Taken,
            DeliveryStatus::Acknowledged => Self::Acknowledged,
            DeliveryStatus::Refused => Self::Refused,
            DeliveryStatus::Left => Self::Left,
            DeliveryStatus::Died => Self::Died,
        }
    }
}

/// Returns whether the publisher waits for nothing more after this outcome.
fn is_final(wait_for: WaitFor, outcome: Outcome) -> bool {
    rank(wait_for, outcome) > 1
}

/// Ranks an outcome by how much it reveals. Outcomes above 1 are final, and `Taken` is one of them
/// only if the publisher does not wait for the agent.
fn rank(wait_for: WaitFor, outcome: Outcome) -> u8 {
    match (outcome, wait_for) {
        (Outcome::TimedOut, _) => 0,
        (Outcome::Taken, WaitFor::Acknowledged) => 1,
        (Outcome::NodeLost, _) => 2,
        (Outcome::Left, _) => 3,
        (Outcome::Died, _) => 4,
        (Outcome::Refused, _) => 5,
        (Outcome::Taken, WaitFor::Taken) => 6,
        (Outcome::Acknowledged, _) => 7,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FATES: [DeliveryStatus; 5] = [
        DeliveryStatus::Taken,
        DeliveryStatus::Acknowledged,
        DeliveryStatus::Refused,
        DeliveryStatus::Left,
        DeliveryStatus::Died,
    ];

    fn id(number: u8) -> MemberId {
        MemberId::from_bytes([number; 16])
    }

    fn member(node: u8, number: u8) -> MemberOutcome {
        MemberOutcome {
            node: format!("n{node}").parse().unwrap(),
            member: id(10 * node + number),
            agent: None,
            outcome: Outcome::TimedOut,
        }
    }

    /// Two nodes with two members each.
    fn account(wait_for: WaitFor) -> OutcomeTracker {
        let members = (0..2).flat_map(|node| (0..2).map(move |number| member(node, number)));
        OutcomeTracker::new(wait_for, members.collect())
    }

    fn outcomes(account: OutcomeTracker) -> Vec<Outcome> {
        let members = account.close().members.into_iter();
        members.map(|member| member.outcome).collect()
    }

    /// Applies one event: a node reports the outcome with a member, or is lost.
    fn happen(account: &mut OutcomeTracker, (node, number, what): (u8, u8, usize)) {
        match FATES.get(what) {
            Some(status) => account.record(node.into(), id(10 * node + number), *status),
            None => account.record_lost(node.into()),
        }
    }

    fn happenings() -> impl Strategy<Value = Vec<(u8, u8, usize)>> {
        // Includes members that the message is not for.
        prop::collection::vec((0..2_u8, 0..3_u8, 0..6_usize), 0..40)
    }

    fn wait_for() -> impl Strategy<Value = WaitFor> {
        prop_oneof![Just(WaitFor::Taken), Just(WaitFor::Acknowledged)]
    }

    #[test]
    fn a_message_settles_only_with_the_outcomes_that_it_waits_for() {
        for (wait_for, is_enough) in [(WaitFor::Taken, true), (WaitFor::Acknowledged, false)] {
            let mut account = account(wait_for);
            for (node, number) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                assert!(!account.is_settled());
                happen(&mut account, (node, number, 0));
            }
            assert_eq!(account.is_settled(), is_enough);
            assert_eq!(outcomes(account), [Outcome::Taken; 4]);
        }
    }

    #[test]
    fn unknown_outcomes_on_a_lost_node_become_node_lost() {
        let mut account = account(WaitFor::Taken);
        happen(&mut account, (0, 0, 0));
        account.record_lost(0);
        assert!(!account.is_settled() && !account.is_open(0) && account.is_open(1));
        assert_eq!(account.due(1, 9), [id(10), id(11)]);
        let expected = [
            Outcome::Taken,
            Outcome::NodeLost,
            Outcome::TimedOut,
            Outcome::TimedOut,
        ];
        assert_eq!(outcomes(account), expected);
    }

    #[test]
    fn a_node_cannot_hide_a_member_of_another_node_by_using_its_id() {
        let honest = member(1, 0);
        let impostor = MemberOutcome {
            member: honest.member,
            ..member(0, 0)
        };
        let mut account = OutcomeTracker::new(WaitFor::Taken, vec![honest, impostor]);
        account.record(0, id(10), DeliveryStatus::Taken);
        assert_eq!(outcomes(account), [Outcome::Taken, Outcome::TimedOut]);
    }

    #[test]
    fn every_open_member_is_asked_about_in_turn() {
        let members: Vec<MemberOutcome> = (0..7).map(|number| member(0, number)).collect();
        let mut account = OutcomeTracker::new(WaitFor::Acknowledged, members);
        account.record(0, id(2), DeliveryStatus::Refused);
        let asked: Vec<_> = (0..4).map(|_| account.due(0, 3)).collect();
        assert_eq!(asked[0], [id(0), id(1), id(3)]);
        assert_eq!(asked[1], [id(4), id(5), id(6)]);
        assert_eq!(asked[2], asked[0]);
    }

    proptest! {
        #[test]
        fn the_order_of_reports_does_not_matter(
            wait_for in wait_for(),
            (happened, shuffled) in happenings()
                .prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
            again in happenings(),
        ) {
            let mut one = account(wait_for);
            let mut other = account(wait_for);
            happened.iter().for_each(|what| happen(&mut one, *what));
            shuffled.iter().for_each(|what| happen(&mut other, *what));
            // A repeated report changes nothing.
            let twice = again.into_iter().filter(|what| happened.contains(what));
            twice.for_each(|what| happen(&mut other, what));
            prop_assert_eq!(one.is_settled(), other.is_settled());
            prop_assert_eq!(outcomes(one), outcomes(other));
        }

        #[test]
        fn every_outcome_was_reported_and_a_message_settles_once_all_are_final(
            wait_for in wait_for(),
            happened in happenings(),
        ) {
            let mut account = account(wait_for);
            for what in &happened {
                let was_settled = account.is_settled();
                happen(&mut account, *what);
                prop_assert!(account.is_settled() || !was_settled, "settled for good");
                for node in 0..2 {
                    prop_assert_eq!(account.is_open(node), !account.due(node, 9).is_empty());
                }
            }
            let is_settled = account.is_settled();
            let mut all_final = true;
            for member in account.close().members {
                let number = member.member.to_bytes()[0];
                let (node, number) = (number / 10, number % 10);
                let record = |what: usize| happened.iter().any(|event| match what {
                    5 => event.0 == node && event.2 == 5,
                    what => *event == (node, number, what),
                });
                let is_told = match member.outcome {
                    Outcome::NodeLost => record(5),
                    Outcome::TimedOut => !(0..6).any(record),
                    outcome => FATES.iter().position(|status| Outcome::from(*status) == outcome)
                        .is_some_and(record),
                };
                prop_assert!(is_told, "{:?}", member);
                all_final &= is_final(wait_for, member.outcome);
            }
            prop_assert_eq!(is_settled, all_final);
        }
    }
}
