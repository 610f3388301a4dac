//! The first moments of a node, in which it does not know all subscribers yet.

use std::sync::Arc;
use std::time::Duration;

use tidings_membership::{Topic, View};
use tokio::time::{Instant, timeout_at};

use super::{Session, SessionState, Sessions};

impl Session {
    /// Whether the node has just started, and may not know the subscribers on other nodes yet.
    pub fn is_joining(&self) -> bool {
        let until = self.state.node.joins_until;
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns a future that ends once the node knows whether anybody subscribes to this topic, or
    /// none if it knows already. A caller that reports a lack of subscribers waits for it before it
    /// publishes.
    pub fn seek_subscriber(
        &self,
        topic: &Topic,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let until = self.state.node.joins_until.filter(|_| self.is_joining())?;
        let (state, topic) = (Arc::clone(&self.state), topic.clone());
        // The routes have a subscriber before the view shows it.
        let is_known = move |view: &Arc<View>| {
            let SessionState { node, routes, .. } = &*state;
            routes.read().matching(&topic).has_any() || node.has_stopped() || view.shows_all_nodes()
        };
        let mut views = self.state.node.membership.views();
        if is_known(&views.borrow_and_update()) {
            return None;
        }
        Some(async move {
            // After this time, the node answers with what it knows.
            let _ = timeout_at(until, views.wait_for(is_known)).await;
        })
    }
}

impl Sessions {
    /// Waits until the node knows the peers that were there at its start.
    pub(crate) async fn joined(self: Arc<Self>) {
        if let Some(until) = self.joins_until {
            let mut views = self.membership.views();
            // After this time, the node goes on with the peers that it knows.
            let _ = timeout_at(until, views.wait_for(|view| view.shows_all_nodes())).await;
        }
    }
}

/// The longest time that a node with seeds takes to learn who subscribes. A node that finds no peer
/// answers with its own subscribers from then on.
pub(crate) const JOIN_MAX: Duration = Duration::from_secs(1);
