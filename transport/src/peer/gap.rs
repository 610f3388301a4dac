use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidings_identity::NodeId;
use tokio::sync::Notify;

/// Frames that did not get from one node to another, as far as the reporting node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The other node.
    pub peer: NodeId,
    /// The direction in which the frames were sent.
    pub direction: Direction,
    /// The number of frames. `None` means that it cannot be known, and may be zero.
    pub frames: Option<u64>,
}

/// A direction between this node and a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// From the peer to this node.
    Inbound,
    /// From this node to the peer.
    Outbound,
}

/// The gaps that are not reported yet. Gaps of the same peer and direction are added up, so there
/// are at most two for each peer, and there is always room.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    unreported: Mutex<BTreeMap<(NodeId, Direction), Option<u64>>>,
    /// Wakes the task that reports the gaps.
    found: Notify,
}

impl Gaps {
    /// Adds missing frames. `None` stands for an unknown number. Returns whether this makes the sum
    /// unknown that was known before.
    pub(crate) fn add(&self, peer: &NodeId, direction: Direction, frames: Option<u64>) -> bool {
        if frames == Some(0) {
            return false;
        }
        let mut unreported = self.unreported.lock();
        let sum = unreported
            .entry((peer.clone(), direction))
            .or_insert(Some(0));
        // A sum that is unknown stays unknown, whatever is added.
        let is_new = frames.is_none() && sum.is_some();
        *sum = sum.zip(frames).map(|(sum, more)| sum.saturating_add(more));
        drop(unreported);
        self.found.notify_one();
        is_new
    }

    /// Waits until there are gaps, and takes them.
    pub(crate) async fn take(&self) -> Vec<Gap> {
        loop {
            let unreported = std::mem::take(&mut *self.unreported.lock());
            if !unreported.is_empty() {
                let gap = |((peer, direction), frames)| Gap {
                    peer,
                    direction,
                    frames,
                };
                return unreported.into_iter().map(gap).collect();
            }
            self.found.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn gaps_of_a_peer_add_up_until_they_are_taken() {
        let gaps = Gaps::default();
        let (a, b): (NodeId, NodeId) = ("a".parse().unwrap(), "b".parse().unwrap());
        gaps.add(&a, Direction::Inbound, Some(0));
        gaps.add(&b, Direction::Inbound, Some(2));
        gaps.add(&b, Direction::Inbound, Some(3));
        gaps.add(&b, Direction::Outbound, Some(1));
        gaps.add(&b, Direction::Outbound, None);
        gaps.add(&b, Direction::Outbound, Some(1));
        let taken = gaps.take().await;
        let counts: Vec<_> = taken
            .iter()
            .map(|gap| (gap.direction, gap.frames))
            .collect();
        assert_eq!(
            counts,
            [(Direction::Inbound, Some(5)), (Direction::Outbound, None)]
        );
        gaps.add(&a, Direction::Inbound, Some(u64::MAX));
        gaps.add(&a, Direction::Inbound, Some(1));
        assert_eq!(gaps.take().await[0].frames, Some(u64::MAX));
    }
}
