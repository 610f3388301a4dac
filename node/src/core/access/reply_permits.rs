use std::hash::RandomState;

use lru::LruCache;
use parking_lot::Mutex;
use tidings_membership::Topic;
use tokio::time::Instant;

use super::permissions::Responses;

/// The reply topics on which a session may answer, because it has received requests that name them.
///
/// It keeps the newest [`PERMITS_MAX`]. A session that receives more requests before it answers
/// needs permission to publish on the topics.
#[derive(Debug)]
pub(super) struct ReplyPermits(Mutex<LruCache<Topic, ReplyPermit, RandomState>>);

#[derive(Debug)]
struct ReplyPermit {
    since: Instant,
    answers: usize,
}

impl ReplyPermits {
    pub(super) fn new() -> Self {
        // A bounded cache would allocate all its room at once, for each session.
        Self(Mutex::new(LruCache::unbounded_with_hasher(
            RandomState::new(),
        )))
    }

    pub(super) fn received(&self, topic: &Topic, since: Instant) {
        let mut permits = self.0.lock();
        permits.put(topic.clone(), ReplyPermit { since, answers: 0 });
        if permits.len() > PERMITS_MAX {
            permits.pop_lru();
        }
    }

    /// Returns whether the session may send one more answer to this topic, and counts it.
    pub(super) fn answer(&self, topic: &Topic, allowed: Responses, now: Instant) -> bool {
        let mut permits = self.0.lock();
        let Some(reply) = permits.peek_mut(topic) else {
            return false;
        };
        reply.answers += 1;
        let is_late = now.duration_since(reply.since) > allowed.expiry.get();
        if !is_late && reply.answers <= allowed.answers_max.get() {
            return true;
        }
        permits.pop(topic);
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
        let (replies, now) = (ReplyPermits::new(), Instant::now());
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
        let (replies, now) = (ReplyPermits::new(), Instant::now());
        for number in 0..2 * PERMITS_MAX {
            replies.received(&topic(number), now);
            replies.received(&topic(number), now);
        }
        assert_eq!(replies.0.lock().len(), PERMITS_MAX);
        let answer = |number| replies.answer(&topic(number), Responses::default(), now);
        assert!(!answer(PERMITS_MAX - 1) && answer(PERMITS_MAX) && answer(2 * PERMITS_MAX - 1));
    }
}
