use tidings_identity::Incarnation;

use crate::LinkNumber;
use crate::wire::frame::{LaneHeader, Withheld};

/// The receiving end of a lane: how far the node has received it.
#[derive(Debug, Default)]
pub(crate) struct ReceivePosition {
    /// The peer's incarnation that numbered the frames.
    incarnation: Incarnation,
    /// The incarnation that the lane carried before. Its gap, if it left one, is reported.
    previous: Incarnation,
    /// The link that the lane is read from.
    link: LinkNumber,
    next: u64,
    /// The number of frames received from this incarnation of the peer.
    pub(crate) received: u64,
    /// The number of frames from this incarnation of the peer that were lost with links.
    pub(crate) lost: u64,
    withheld: Withheld,
    state: LaneState,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum LaneState {
    /// Nothing has been read yet, or more may come.
    #[default]
    Open,
    /// The peer ended the lane, so no more frames come.
    Finished,
    /// The link ended before the peer ended the lane.
    Interrupted,
}

/// The frames that are missing before a lane continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MissingFrames {
    /// The number of frames that were lost with the previous link.
    pub(crate) lost: u64,
    /// The number of frames that the peer withheld.
    pub(crate) withheld: u64,
    /// Whether more frames may be missing, in an unknown number.
    pub(crate) unknown: bool,
}

impl ReceivePosition {
    /// Continues the lane over `link`. Returns the frames that are missing before it, or `None` if
    /// a later link already carries the lane.
    pub(crate) fn open(
        &mut self,
        incarnation: Incarnation,
        link: LinkNumber,
        header: &LaneHeader,
    ) -> Option<MissingFrames> {
        if link < self.link {
            return None;
        }
        let mut missing = MissingFrames::default();
        if incarnation != self.incarnation {
            let is_first = self.incarnation == Incarnation::default();
            missing.unknown = !is_first && self.state != LaneState::Finished;
            *self = Self {
                incarnation,
                previous: self.incarnation,
                ..Self::default()
            };
        }
        self.link = link;
        self.state = LaneState::Open;
        missing.lost = header.first.saturating_sub(self.next);
        self.next = self.next.max(header.first);
        self.lost = self.lost.saturating_add(missing.lost);
        let Withheld { frames, absences } = header.withheld;
        missing.withheld = frames.saturating_sub(self.withheld.frames);
        missing.unknown |= absences > self.withheld.absences;
        self.withheld = header.withheld;
        Some(missing)
    }

    /// Lets the peer's next link carry the lane, whatever its number is.
    pub(crate) fn renumber_links(&mut self) {
        self.link = LinkNumber::default();
    }

    /// Adds frames that the peer has withheld. 0 stands for an unknown number.
    pub(crate) fn withheld(&mut self, frames: u32) {
        // A peer may send any numbers, so the sums must not overflow.
        let sum = &mut self.withheld;
        sum.frames = sum.frames.saturating_add(frames.into());
        sum.absences = sum.absences.saturating_add(u64::from(frames == 0));
    }

    /// Records that the peer ended the lane on `link`.
    pub(crate) fn finish(&mut self, link: LinkNumber) {
        if self.is_read_from(link) {
            self.state = LaneState::Finished;
        }
    }

    /// Records that `link` ended before the lane did. Returns whether it still carried the lane.
    pub(crate) fn interrupt(&mut self, link: LinkNumber) -> bool {
        let was_read = self.is_read_from(link);
        if was_read {
            self.state = LaneState::Interrupted;
        }
        was_read
    }

    /// Returns whether frames of this incarnation may be missing that no link is delivering.
    /// It leaves out the gap that [`open`](Self::open) has reported for the previous one.
    pub(crate) fn is_interrupted(&self, incarnation: Incarnation) -> bool {
        if incarnation == self.incarnation {
            self.state == LaneState::Interrupted
        } else {
            incarnation != self.previous
        }
    }

    /// Returns whether `link` still carries the lane.
    pub(crate) fn is_read_from(&self, link: LinkNumber) -> bool {
        self.link == link
    }

    /// Returns how many of `count` frames from number `first` on have a number that was used before.
    pub(crate) fn stale(&self, first: u64, count: usize) -> usize {
        let stale = self.next.saturating_sub(first);
        usize::try_from(stale).map_or(count, |stale| stale.min(count))
    }

    /// Counts the next frame as lost.
    pub(crate) fn skip(&mut self) {
        self.next = self.next.saturating_add(1);
        self.lost = self.lost.saturating_add(1);
    }

    /// Counts the next frames as received.
    pub(crate) fn advance(&mut self, frames: u64) {
        // A peer may begin with any number, so this must not overflow.
        self.next = self.next.saturating_add(frames);
        self.received += frames;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ReceivePosition {
        /// Receives one frame, unless it is stale.
        fn admit(&mut self, number: u64) -> bool {
            let is_new = self.stale(number, 1) == 0;
            self.advance(is_new.into());
            is_new
        }
    }

    fn number(counter: u64) -> LinkNumber {
        LinkNumber::new(1.into(), counter)
    }

    fn header(first: u64, frames: u64, absences: u64) -> LaneHeader {
        LaneHeader {
            lane: 0,
            first,
            withheld: Withheld { frames, absences },
        }
    }

    fn missing(lost: u64, withheld: u64, unknown: bool) -> Option<MissingFrames> {
        Some(MissingFrames {
            lost,
            withheld,
            unknown,
        })
    }

    #[test]
    fn gap_between_links_counts_as_lost_frames() {
        let mut position = ReceivePosition::default();
        assert_eq!(
            position.open(7.into(), number(1), &header(0, 0, 0)),
            missing(0, 0, false)
        );
        assert!(position.admit(0) && position.admit(1));
        assert_eq!(
            position.open(7.into(), number(2), &header(5, 0, 0)),
            missing(3, 0, false)
        );
        assert!(!position.is_read_from(number(1)));
        assert_eq!(position.open(7.into(), number(1), &header(2, 0, 0)), None);
        assert!(!position.admit(4));
        assert!(position.admit(5));
        assert_eq!(position.lost, 3);
    }

    #[test]
    fn withheld_frames_are_reported_once() {
        let mut position = ReceivePosition::default();
        assert_eq!(
            position.open(7.into(), number(1), &header(0, 2, 0)),
            missing(0, 2, false)
        );
        position.withheld(3);
        assert_eq!(
            position.open(7.into(), number(2), &header(0, 6, 0)),
            missing(0, 1, false)
        );
        assert_eq!(
            position.open(7.into(), number(3), &header(0, 6, 1)),
            missing(0, 0, true)
        );
        position.withheld(0);
        assert_eq!(
            position.open(7.into(), number(4), &header(0, 6, 2)),
            missing(0, 0, false)
        );
    }

    #[test]
    fn unfinished_run_leaves_an_unknown_gap() {
        let mut position = ReceivePosition::default();
        assert_eq!(
            position.open(7.into(), number(1), &header(0, 0, 0)),
            missing(0, 0, false)
        );
        assert!(!position.is_interrupted(7.into()) && position.is_interrupted(8.into()));
        assert!(position.interrupt(number(1)) && position.is_interrupted(7.into()));
        assert_eq!(
            position.open(8.into(), number(2), &header(0, 0, 0)),
            missing(0, 0, true)
        );
        assert!(
            !position.interrupt(number(1)),
            "another link carries the lane"
        );
        position.finish(number(2));
        assert_eq!(
            position.open(9.into(), number(3), &header(4, 0, 0)),
            missing(4, 0, false)
        );
    }

    #[test]
    fn highest_possible_frame_number_does_no_harm() {
        let mut position = ReceivePosition::default();
        position.open(7.into(), number(1), &header(u64::MAX, u64::MAX, u64::MAX));
        assert!(position.admit(u64::MAX));
        position.withheld(1);
        position.withheld(0);
        position.open(7.into(), number(2), &header(u64::MAX, 0, 0));
    }
}
