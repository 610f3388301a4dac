//! Requests of a session to other nodes: the subscription barrier, and the changes that
//! it has missed.

use std::time::Duration;

use tidings_identity::NodeRun;
use tidings_membership::Topic;

use super::Session;
use crate::features::changes::position::Position;
use crate::features::changes::recall::{Recall, recall};
use crate::features::everywhere::{NotEverywhere, everywhere};

impl Session {
    /// Waits for at most `limit` until every live node has the session's subscriptions in its
    /// routes, as they are when this is called. Returns the nodes that have confirmed it, by name.
    ///
    /// From then on, a message published on one of these nodes is never missed for lack
    /// of a route. It is delivered, or its loss is reported like that of any other
    /// message, as long as that node does not consider this one dead. Messages that
    /// were published before the call returned may be missed.
    ///
    /// This node's [view](crate::Node::view) decides which nodes are live. A node that
    /// comes up meanwhile has to confirm too, and one that goes down no longer has to.
    /// A restarted node counts as a new one. So the call waits for an unreachable node
    /// until this node considers it dead. It does not ask nodes that this one does not
    /// know yet; they have all subscriptions before they show this node as live.
    ///
    /// The session may continue, or end, while this waits. Calls at the same time share their work.
    /// Answers to the session's own messages need no such wait: see [`subscribe`](Self::subscribe).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use tidings::{LocalCluster, Message, SessionOptions};
    ///
    /// let cluster = LocalCluster::start(2).await?;
    /// cluster.joined(Duration::from_secs(10)).await?;
    /// let (asker, mut answers) = cluster.nodes()[0].session(SessionOptions::default())?;
    /// asker.subscribe(&"answers.7".parse()?)?;
    /// let nodes = asker.everywhere(Duration::from_secs(5)).await?;
    /// assert_eq!(nodes[0].node, *cluster.nodes()[1].name());
    ///
    /// let (answerer, _inbox) = cluster.nodes()[1].session(SessionOptions::default())?;
    /// answerer.broadcast(Message::new("answers.7".parse()?, "42"))?;
    /// answers.recv().await?;
    /// # cluster.leave().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`NotEverywhere`], which names the nodes that have not confirmed. The
    /// subscriptions stay.
    pub fn everywhere(
        &self,
        limit: Duration,
    ) -> impl Future<Output = Result<Vec<NodeRun>, NotEverywhere>> + Send + use<> {
        let node = &self.state.node;
        let views = node.membership.views();
        everywhere(
            &node.features.barriers,
            views,
            node.transport.clone(),
            limit,
        )
    }

    /// Asks all live nodes which changes of an MCP server were published there after this position.
    /// `server` is the topic `mcp.<server>`, whose changes are published on `mcp.<server>.…`.
    ///
    /// Call it when changes may have been missed: after a
    /// [gap](tidings_membership::Event::Gap) or [missed](crate::Delivery::Missed) messages,
    /// when a node has come up, or when [numbers](crate::changes::ChangeNumber) are missing. Each
    /// answer says how far to [advance](Position::advance) the position. Later changes arrive
    /// by themselves, or their loss is reported, as long as the session is subscribed to them.
    /// Without a position the nodes return only their current numbers, from which to start.
    ///
    /// Each node keeps the last 65,536 distinct messages, up to 16 MiB, and says so if they do not
    /// reach back far enough. A node that has not returned everything within `limit` is reported
    /// as silent. No permissions are checked: the caller decides what its client may learn.
    pub fn recall(&self, server: &Topic, since: Option<&Position>, limit: Duration) -> Recall {
        let node = &self.state.node;
        let (changes, membership) = (&node.features.changes, &node.membership);
        let (transport, scope) = (node.transport.as_ref(), self.scope());
        recall(changes, membership, transport, scope, server, since, limit)
    }
}
