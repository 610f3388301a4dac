use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use tidings_membership::Topic;
use tokio::time::Instant;

use super::permissions::Responses;

/// The reply topics on which a session may answer, because it has received requests that name them.
///
/// It keeps the newest [`PERMITS_MAX`]. A session that receives more requests before it answers
/// needs permission to publish on the topics.
#[derive(Debug, Default)]
pub(super) struct ReplyPermits(Mutex<Permits>);

#[derive(Debug, Default)]
struct Permits {
    by_topic: HashMap<Topic, ReplyPermit>,
    /// The topics in the order of their last request.
    by_age: BTreeMap<u64, Topic>,
    received: u64,
}

#[derive(Debug)]
struct ReplyPermit {
    number: u64,
    since: Instant,
    answers: usize,
}

impl ReplyPermits {
    pub(super) fn received(&self, topic: &Topic, now: Instant) {
        let mut permits = self.0.lock();
        permits.received += 1;
        let number = permits.received;
        let reply = ReplyPermit {
            number,
            since: now,
            answers: 0,
        };
        if let Some(before) = permits.by_topic.insert(topic.clone(), reply) {
            permits.by_age.remove(&before.number);
        }
        permits.by_age.insert(number, topic.clone());
        if permits.by_age.len() > PERMITS_MAX
            && let Some((_, oldest)) = permits.by_age.pop_first()
        {
            permits.by_topic.remove(&oldest);
        }
    }

    /// Returns whether the session may send one more answer to this topic, and counts it.
    pub(super) fn answer(&self, topic: &Topic, allowed: Responses, now: Instant) -> bool {
        let mut permits = self.0.lock();
        let Some(reply) = permits.by_topic.get_mut(topic) else {
            return false;
        };
        reply.answers += 1;
        let is_late = now.duration_since(reply.since) > allowed.expiry.get();
        if !is_late && reply.answers <= allowed.answers_max.get() {
            return true;
        }
        let number = reply.number;
        permits.by_topic.remove(topic);
        permits.by_age.remove(&number);
        false
    }
}

/// The number of reply topics to keep, as in the NATS server.
const PERMITS_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidings_bounds::{Count, Time};

    use super::*;

    fn topic(number: usize) -> Topic {
        Topic::parse(&format!("reply.{number}")).unwrap()
    }

    #[test]
    fn answers_to_a_request_are_limited_in_number_and_time() {
        let (replies, now) = (ReplyPermits::default(), Instant::now());
        let allowed = Responses {
            answers_max: Count::of::<2>(),
            expiry: Time::of_ms::<1_000>(),
        };
        let answer = |number, after| {
            replies.answer(&topic(number), allowed, now + Duration::from_millis(after))
        };
        assert!(!answer(1, 0), "nobody has asked");
        replies.received(&topic(1), now);
        assert_eq!(
            [answer(1, 0), answer(1, 1_000), answer(1, 1_000)],
            [true, true, false]
        );
        replies.received(&topic(2), now);
        assert!(!answer(2, 1_001), "too late");
        assert!(!answer(2, 0), "and then it is forgotten");
        replies.received(&topic(1), now);
        assert!(answer(1, 0), "a new request is a new one");
    }

    #[test]
    fn the_number_of_remembered_requests_is_bounded() {
        let (replies, now) = (ReplyPermits::default(), Instant::now());
        for number in 0..2 * PERMITS_MAX {
            replies.received(&topic(number), now);
            replies.received(&topic(number), now);
        }
        let permits = replies.0.lock();
        assert_eq!(
            (permits.by_topic.len(), permits.by_age.len()),
            (PERMITS_MAX, PERMITS_MAX)
        );
        drop(permits);
        let answer = |number| replies.answer(&topic(number), Responses::default(), now);
        assert!(!answer(PERMITS_MAX - 1) && answer(PERMITS_MAX) && answer(2 * PERMITS_MAX - 1));
    }
}
