use std::collections::BTreeMap;

use tidings_membership::MemberId;

use super::wire::Announced;
use crate::core::questions::encode_into;

/// The present memberships of this node, numbered from 1 in the order in which they were made. The
/// limits on memberships bound it.
#[derive(Debug, Default)]
pub(super) struct SubscriptionLog {
    pub(super) newest: u64,
    by_number: BTreeMap<u64, Announced>,
    /// Within one session, member ids and numbers have the same order.
    by_session: BTreeMap<(u64, MemberId), u64>,
}

impl SubscriptionLog {
    /// Returns the number of the subscription.
    pub(super) fn add(&mut self, session: u64, subscription: Announced) -> u64 {
        self.newest += 1;
        self.by_session
            .insert((session, subscription.member), self.newest);
        self.by_number.insert(self.newest, subscription);
        self.newest
    }

    pub(super) fn remove(&mut self, session: u64, member: MemberId) {
        if let Some(number) = self.by_session.remove(&(session, member)) {
            self.by_number.remove(&number);
        }
    }

    /// Drops all subscriptions. Later ones continue the numbers.
    pub(super) fn clear(&mut self) {
        self.by_number.clear();
        self.by_session.clear();
    }

    /// Returns the numbers above `known`, in ascending order.
    pub(super) fn after(&self, known: u64) -> impl Iterator<Item = u64> {
        self.by_number.range(known + 1..).map(|(number, _)| *number)
    }

    /// Returns one session's numbers above `known`, in ascending order.
    pub(super) fn of_session_after(&self, session: u64, known: u64) -> Vec<u64> {
        let [first, last] = [0, u8::MAX].map(|byte| (session, MemberId::from_bytes([byte; 16])));
        let numbers = self
            .by_session
            .range(first..=last)
            .map(|(_, number)| *number);
        let mut numbers: Vec<_> = numbers.rev().take_while(|number| *number > known).collect();
        numbers.reverse();
        numbers
    }

    /// Encodes as many of these subscriptions as fill one frame, and skips those that have ended.
    /// Also returns the last number that it has taken.
    pub(super) fn encode(&self, numbers: &mut impl Iterator<Item = u64>) -> Option<(Vec<u8>, u64)> {
        let mut payload = Vec::new();
        let mut last = None;
        while payload.len() < FULL_BYTES
            && let Some(number) = numbers.next()
        {
            if let Some(subscription) = self.by_number.get(&number) {
                encode_into(subscription, &mut payload);
                last = Some(number);
            }
        }
        Some((payload, last?))
    }
}

/// With the longest subscription on top, a frame stays below the 12 KiB that every node accepts.
const FULL_BYTES: usize = 6 << 10;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::release_0_4::wire::{HEADER, decode};

    proptest! {
        #[test]
        fn frames_carry_the_new_subscriptions_of_one_session_that_have_not_ended(
            made in prop::collection::vec((1..4_u64, 1..250_usize, any::<bool>()), 0..400),
            known in 0..100_u64,
        ) {
            let mut log = SubscriptionLog::default();
            let mut expected = Vec::new();
            for (id, (session, length, has_ended)) in (0_u128..).zip(made) {
                let subscription = Announced {
                    member: MemberId::from_bytes(id.to_be_bytes()),
                    scope: Default::default(),
                    pattern: "a".repeat(length).parse().unwrap(),
                    queue: None,
                };
                let number = log.add(session, subscription.clone());
                if has_ended {
                    log.remove(session, subscription.member);
                } else if session == 2 && number > known {
                    expected.push(subscription);
                }
            }
            let mut numbers = log.of_session_after(2, known).into_iter();
            let mut received = Vec::new();
            while let Some((payload, _)) = log.encode(&mut numbers) {
                prop_assert!(payload.len() < FULL_BYTES + 300);
                received.extend(decode(&[HEADER, &payload].concat()).unwrap());
            }
            prop_assert_eq!(received, expected);
        }
    }
}
