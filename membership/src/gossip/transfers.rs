use std::collections::BTreeMap;

use futures_core::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tidings_identity::NodeRun;

/// Lets only one long answer at a time travel to each peer.
///
/// Until an answer arrives, each digest of the peer asks for the same values again. On a slow link,
/// the repeated answers would queue up faster than they leave, and the next values would never arrive.
#[derive(Default)]
pub(super) struct Transfers {
    /// The peers to which an answer is on its way, and whether another has been withheld meanwhile.
    has_withheld: BTreeMap<NodeRun, bool>,
    deliveries: FuturesUnordered<BoxFuture<'static, NodeRun>>,
}

impl Transfers {
    pub(super) fn begin(&mut self, to: NodeRun, delivery: BoxFuture<'static, ()>) {
        self.has_withheld.insert(to.clone(), false);
        self.deliveries.push(Box::pin(delivery.map(|()| to)));
    }

    /// Returns whether a long answer to this peer must be withheld.
    pub(super) fn withhold(&mut self, to: &NodeRun) -> bool {
        let transfer = self.has_withheld.get_mut(to);
        transfer.map(|has_withheld| *has_withheld = true).is_some()
    }

    /// Waits for the end of a transfer during which an answer was withheld, and returns its peer.
    /// Returns `None` when no transfer is left. Cancel-safe.
    pub(super) async fn next_unanswered(&mut self) -> Option<NodeRun> {
        loop {
            let peer = self.deliveries.next().await?;
            if self.has_withheld.remove(&peer) == Some(true) {
                return Some(peer);
            }
        }
    }
}
