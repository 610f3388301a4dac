use std::collections::BTreeMap;
use std::time::Duration;

use tidings::MemberId;
use tidings::view::Incarnation;

/// One incarnation of the node on a host.
pub type Run = (usize, Incarnation);

/// A node starts its hold and takes a peer back at about, but not exactly, the time when its watch
/// reports it. So a hold that ends within this time of a peer's return may have run out.
const TOLERANCE: Duration = Duration::from_millis(20);

/// The periods in which nodes took other nodes for down, and what follows for their holds.
#[derive(Debug, Default)]
pub struct Absences {
    /// The time that a node holds messages for a peer that is down.
    pub hold: Duration,
    /// The absences in order of time, by the observing node and the absent one.
    pairs: BTreeMap<(Run, Run), Vec<Absence>>,
}

/// A period in which one node took another for down.
#[derive(Debug)]
pub struct Absence {
    /// The step at which it began.
    pub step: u64,
    /// The time when it began.
    pub since: Duration,
    /// The members of the absent node that were shown last.
    pub members: Vec<MemberId>,
    /// The step and the time at which the node was back in the view.
    back: Option<(u64, Duration)>,
}

impl Absences {
    /// Starts without absences, for nodes that hold messages for this long.
    pub fn new(hold: Duration) -> Self {
        let pairs = BTreeMap::new();
        Self { hold, pairs }
    }

    /// Records that `on` has taken `peer` for down.
    pub(super) fn begin(&mut self, on: Run, peer: Run, now: (u64, Duration), members: &[MemberId]) {
        let (step, since) = now;
        self.pairs.entry((on, peer)).or_default().push(Absence {
            step,
            since,
            members: members.to_vec(),
            back: None,
        });
    }

    /// Records that `on` shows `peer` as up.
    pub(super) fn end(&mut self, on: Run, peer: Run, now: (u64, Duration)) {
        let absences = self.pairs.get_mut(&(on, peer));
        if let Some(last) = absences.and_then(|absences| absences.last_mut()) {
            last.back.get_or_insert(now);
        }
    }

    /// Returns the present absence of `peer` from the view of `on`.
    pub fn present(&self, on: Run, peer: Run) -> Option<&Absence> {
        let last = self.pairs.get(&(on, peer))?.last();
        last.filter(|absence| absence.back.is_none())
    }

    /// Returns whether `peer` was absent from the view of `on` at this step.
    pub fn was_absent(&self, on: Run, peer: Run, step: u64) -> bool {
        let mut absences = self.pairs.get(&(on, peer)).into_iter().flatten();
        absences
            .any(|absence| absence.step < step && absence.back.is_none_or(|(back, _)| back > step))
    }

    /// Returns the present absence of `peer`, if `on` certainly still holds messages for it.
    pub fn held(&self, on: Run, peer: Run, now: Duration) -> Option<&Absence> {
        let absence = self.present(on, peer);
        absence.filter(|absence| !self.may_have_run_out(absence, now))
    }

    /// Returns whether `peer` is down for `on`, and the hold may not have run out yet.
    pub fn may_be_held(&self, on: Run, peer: Run, now: Duration) -> bool {
        let absence = self.present(on, peer);
        absence.is_some_and(|absence| now < absence.since + self.hold + TOLERANCE)
    }

    /// Returns the first absence of `peer` that was not over at `step` and outlasted its hold.
    pub fn run_out_after(&self, on: Run, peer: Run, step: u64, now: Duration) -> Option<&Absence> {
        let absences = self.pairs.get(&(on, peer))?.iter();
        absences
            .filter(|absence| absence.back.is_none_or(|(back, _)| back > step))
            .find(|absence| self.may_have_run_out(absence, now))
    }

    /// Returns whether the hold of an absence of `peer` is due at exactly this time.
    pub fn runs_out_at(&self, on: Run, peer: Run, at: Duration) -> bool {
        let mut absences = self.pairs.get(&(on, peer)).into_iter().flatten();
        absences.any(|absence| absence.since + self.hold == at)
    }

    /// Returns the number of peers that came back within the hold, and of those that came later.
    pub fn count_returns(&self) -> (u64, u64) {
        let absences = self.pairs.values().flatten();
        let lengths = absences.filter_map(|absence| Some(absence.back?.1 - absence.since));
        let (in_time, late): (Vec<_>, Vec<_>) = lengths.partition(|length| *length < self.hold);
        let late = if self.hold.is_zero() { 0 } else { late.len() };
        (in_time.len() as u64, late as u64)
    }

    fn may_have_run_out(&self, absence: &Absence, now: Duration) -> bool {
        let until = absence.back.map_or(now, |(_, at)| at);
        until + TOLERANCE >= absence.since + self.hold
    }
}
