use std::collections::VecDeque;

use crate::members::entry::Change;
use crate::members::quota::MembershipQuota;
use crate::members::size::topic_bytes;

/// The latest changes of this node's memberships, numbered from 1. All peers read from this one log.
///
/// It holds half as many bytes as the memberships have, and at least [`BYTES_MIN`]. Older changes are
/// dropped: a peer that lacks them gets a snapshot instead, which then costs little more.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    changes: VecDeque<Change>,
    /// The number of changes that were dropped.
    dropped: u64,
    bytes: usize,
}

impl ChangeLog {
    /// The number of the newest change, or 0.
    pub(crate) fn last(&self) -> u64 {
        self.dropped + self.changes.len() as u64
    }

    /// Adds a change, after which the memberships have `state_bytes`.
    pub(crate) fn push(&mut self, change: Change, state_bytes: usize) {
        self.bytes += bytes(&change);
        self.changes.push_back(change);
        while self.bytes > BYTES_MIN.max(state_bytes / 2)
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= bytes(&oldest);
            self.dropped += 1;
        }
    }

    /// Returns all changes after this number, or `None` if the log does not have them.
    pub(crate) fn after(&self, number: u64) -> Option<impl Iterator<Item = &Change>> {
        let skipped = usize::try_from(number.checked_sub(self.dropped)?).ok()?;
        (skipped <= self.changes.len()).then(|| self.changes.range(skipped..))
    }
}

fn bytes(change: &Change) -> usize {
    let (scope, pattern) = (&change.topic.scope, &change.topic.pattern);
    match &change.profile {
        Some(profile) => MembershipQuota::bytes_of(scope, pattern, profile),
        None => topic_bytes(scope, pattern, 1),
    }
}

const BYTES_MIN: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;
    use crate::members::entry::samples::join;

    #[test]
    fn log_has_all_changes_after_a_number_or_says_that_it_does_not() {
        let mut log = ChangeLog::default();
        for number in 1..=10_000 {
            log.push(join("a", number, Profile::default()), 0);
        }
        let after = |number| log.after(number).map(Iterator::count);
        assert_eq!(after(10_000), Some(0));
        assert_eq!(after(9_000), Some(1_000));
        assert_eq!((after(1), after(10_001)), (None, None));
        let next = log.after(9_000).unwrap().next();
        assert_eq!(next, Some(&join("a", 9_001, Profile::default())));
    }
}
