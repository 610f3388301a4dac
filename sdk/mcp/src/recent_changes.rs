use std::hash::RandomState;

use lru::LruCache;
use tokio::time::Instant;

use crate::Change;

/// The last changes and their times, for clients that were acknowledged and begin to listen later.
///
/// It keeps a fixed number of changes (`RECENT_MAX`, 4,096). When it is full, it forgets the change
/// that has not occurred for the longest time. Then [`is_complete_since`](Self::is_complete_since)
/// returns false for earlier times, and clients from before are notified of everything.
#[derive(Debug)]
pub(crate) struct RecentChanges {
    last: LruCache<Change, Instant, RandomState>,
    changes_max: usize,
    /// Changes that occurred until this time may be missing.
    incomplete_until: Option<Instant>,
}

impl RecentChanges {
    pub(crate) fn new(changes_max: usize) -> Self {
        Self {
            last: LruCache::unbounded_with_hasher(RandomState::new()),
            changes_max,
            incomplete_until: None,
        }
    }

    pub(crate) fn add(&mut self, change: &Change, now: Instant) {
        if let Some(last) = self.last.get_mut(change) {
            *last = now;
            return;
        }
        self.last.put(change.clone(), now);
        if self.last.len() > self.changes_max {
            let forgotten = self.last.pop_lru().map(|(_, last)| last);
            self.incomplete_until = self.incomplete_until.max(forgotten);
        }
    }

    /// Records that unknown changes occurred until `now`.
    pub(crate) fn record_loss(&mut self, now: Instant) {
        self.incomplete_until = Some(now);
    }

    /// Returns whether all changes since `since` are known.
    pub(crate) fn is_complete_since(&self, since: Instant) -> bool {
        self.incomplete_until.is_none_or(|until| until < since)
    }

    /// Returns whether this change is known to have occurred since `since`.
    pub(crate) fn has(&self, change: &Change, since: Instant) -> bool {
        self.last.peek(change).is_some_and(|last| *last >= since)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Uri;

    fn resource(n: usize) -> Change {
        Change::Resource(Uri::parse(&format!("r:{n}")).unwrap())
    }

    #[test]
    fn recent_changes_are_remembered_up_to_the_limit() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut recent = RecentChanges::new(3);
        for (n, ms) in [(0, 0), (1, 1), (2, 2), (0, 3)] {
            recent.add(&resource(n), at(ms));
        }
        assert!(recent.is_complete_since(at(0)));
        assert!(recent.has(&resource(0), at(3)) && !recent.has(&resource(1), at(2)));
        // The change with the oldest last occurrence goes, and not the one that was added first.
        recent.add(&resource(3), at(4));
        assert!(recent.has(&resource(0), at(3)) && !recent.has(&resource(1), at(0)));
        assert!(!recent.is_complete_since(at(1)) && recent.is_complete_since(at(2)));
        recent.record_loss(at(5));
        assert!(!recent.is_complete_since(at(5)) && recent.is_complete_since(at(6)));
    }

    #[test]
    fn a_resource_that_changes_often_takes_one_entry() {
        let mut recent = RecentChanges::new(2);
        let begun = Instant::now();
        for _ in 0..100_000 {
            recent.add(&resource(0), begun);
        }
        assert_eq!(recent.last.len(), 1);
    }
}
