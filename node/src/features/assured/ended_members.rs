use std::collections::{HashSet, VecDeque};

use parking_lot::Mutex;
use tidings_membership::MemberId;

/// Recent members of this node whose sessions have ended. They tell a member that died
/// from one that left. The oldest are forgotten beyond [`DIED_MAX`].
#[derive(Debug, Default)]
pub(crate) struct EndedMembers(Mutex<Remembered>);

#[derive(Debug, Default)]
struct Remembered {
    members: HashSet<MemberId>,
    order: VecDeque<MemberId>,
}

impl EndedMembers {
    /// Records the memberships of a session that has ended.
    pub(crate) fn add(&self, members: impl Iterator<Item = MemberId>) {
        let mut remembered = self.0.lock();
        for member in members {
            if remembered.order.len() == DIED_MAX
                && let Some(oldest) = remembered.order.pop_front()
            {
                remembered.members.remove(&oldest);
            }
            remembered.order.push_back(member);
            remembered.members.insert(member);
        }
    }

    /// Returns whether the session of this member has ended, as far as the node remembers.
    pub(crate) fn has_died(&self, member: MemberId) -> bool {
        self.0.lock().members.contains(&member)
    }
}

/// The number of memberships to remember. They take some 3 MiB.
const DIED_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_dead_members_are_remembered() {
        let member = |number: u32| {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&number.to_be_bytes());
            MemberId::from_bytes(bytes)
        };
        let departed = EndedMembers::default();
        let all = DIED_MAX as u32 + 10;
        departed.add((0..all).map(member));
        assert!(!departed.has_died(member(9)) && departed.has_died(member(10)));
        assert!(departed.has_died(member(all - 1)) && !departed.has_died(member(all)));
        assert_eq!(departed.0.lock().members.len(), DIED_MAX);
    }
}
