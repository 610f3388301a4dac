//! The rules that each change of a stored job keeps, whatever peers have sent.
//!
//! Builds with debug assertions check them at each write of the ledger. That includes the simulator.

use super::super::status::{HOLDERS_MAX, Holder, Status};
use super::Held;

/// Returns the rule that the store `me` breaks by writing `new` over `old`. `is_owed` says whether a holder
/// is going to get the new status.
pub(crate) fn broken_by(
    old: Option<Held<'_>>,
    new: Held<'_>,
    me: &Holder,
    is_owed: impl Fn(&Holder) -> bool,
) -> Option<&'static str> {
    let status = new.status;
    let has_fallen = old.is_some_and(|old| old.status.outranks(status) && !is_saturated(status));
    let has_risen = old.is_some_and(|old| status.outranks(old.status));
    let has_same_meaning = old.is_none_or(|old| {
        (old.status.state, old.status.attempt, old.is_owned)
            == (status.state, status.attempt, new.is_owned)
    });
    let is_named = status.owner == *me && status.holders.contains(me);
    let mut others = status.holders.iter().filter(|other| other.node != me.node);
    let rules = [
        (
            !has_fallen,
            "the rank of a job never falls, so a result is final",
        ),
        (
            has_risen || has_same_meaning || is_saturated(status),
            "the state, the attempt and the ownership of a job change only when its rank rises",
        ),
        (
            new.is_owned || status.owner != *me,
            "a store that a job names as its owner acts as the owner",
        ),
        (
            !new.is_owned || is_named || old.is_some() && !has_risen,
            "an owner that changes a job names itself as its owner and as a holder",
        ),
        (
            !(new.is_owned && has_risen) || others.all(is_owed),
            "an owner owes each change to all other holders",
        ),
        (
            status.holders.len() <= HOLDERS_MAX,
            "the holders of a job are bounded",
        ),
    ];
    let broken = rules.into_iter().find(|(holds, _)| !holds);
    broken.map(|(_, rule)| rule)
}

/// Whether a counter cannot rise any further. Only a lying peer brings that about.
fn is_saturated(status: &Status) -> bool {
    status.round == u32::MAX || status.term == u32::MAX || status.version == u64::MAX
}
