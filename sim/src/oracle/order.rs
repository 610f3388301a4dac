use std::collections::HashMap;

use tidings::MemberId;

use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};

/// A subscriber receives the messages of one publisher in the order of their
/// publication, over all topics. No membership receives a message twice.
///
/// Session numbers are never reused, so each pair of them stands for one pair of incarnations.
#[derive(Debug, Default)]
pub struct Order {
    /// The highest number that a session has received from a publisher.
    session: HashMap<(SessionNumber, SessionNumber), u64>,
    /// The highest number that a membership has received from a publisher.
    member: HashMap<(MemberId, SessionNumber), u64>,
}

impl Oracle for Order {
    fn check_event(&mut self, event: &TraceEvent, _: &GroundTruth) -> Result<(), String> {
        let TraceEvent::Delivered {
            session,
            member,
            from,
            number,
            ..
        } = event
        else {
            return Ok(());
        };
        let newest = self.session.entry((*session, *from)).or_insert(*number);
        if number < newest {
            return Err(format!(
                "order: session {session} received message {number} of {from} after {newest}"
            ));
        }
        *newest = *number;
        match self.member.insert((*member, *from), *number) {
            Some(last) if last >= *number => Err(format!(
                "duplicate: session {session} received message {number} of {from} again for the \
                 same membership {member}"
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(numbers: &[(u8, u64)]) -> Result<(), String> {
        let mut order = Order::default();
        let truth = GroundTruth::new(1);
        numbers.iter().try_for_each(|(member, number)| {
            let event = TraceEvent::Delivered {
                session: 0,
                member: MemberId::from_bytes([*member; 16]),
                from: 1,
                number: *number,
                topic: "a".parse().unwrap(),
            };
            order.check_event(&event, &truth)
        })
    }

    #[test]
    fn gaps_are_allowed_but_duplicates_and_reordering_are_not() {
        assert_eq!(receive(&[(1, 0), (2, 0), (1, 3), (2, 3)]), Ok(()));
        assert!(
            receive(&[(1, 0), (1, 0)])
                .unwrap_err()
                .starts_with("duplicate")
        );
        assert!(receive(&[(1, 1), (2, 0)]).unwrap_err().starts_with("order"));
    }
}
