//! The methods with which a session reads the history of topics, and declares it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidings_identity::{NodeId, NodeRun};
use tidings_membership::{MemberId, Pattern};
use tokio::time::timeout;

use super::errors::SubscribeError;
use super::{Session, SessionState, SubscribeOptions};
use crate::core::access::compiled_permissions::Target;
use crate::features::everywhere::barriers::live_peers;
use crate::features::history::cursor::Start;
use crate::features::history::error::HistoryError;
use crate::features::history::followers::Followers;
use crate::features::history::reader::Interest;
use crate::features::history::requests::HistoryPage;
use crate::features::history::rules::{Retention, Rule};
use crate::features::last_values::repair::{MapKind, hand_over_map};
use crate::features::operations::{CHANGE_HISTORY, READ_HISTORY};

/// The histories of a session's scope. See [`Session::history`].
#[derive(Debug, Clone)]
pub struct History(Arc<SessionState>);

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct HistoryChange {
    /// Whether the pattern had a rule before.
    ///
    /// Always true for a clearing.
    pub had_rule: bool,
    /// The live nodes that have not confirmed the change within 5 s. They get it as soon as they can be reached.
    pub unconfirmed: Vec<NodeId>,
}

impl Session {
    /// Returns the handle with which the session declares, reads and clears the history of topics.
    pub fn history(&self) -> History {
        History(Arc::clone(&self.state))
    }

    /// Like [`subscribe_with`](Self::subscribe_with), but the subscription first replays the history from `start`. It
    /// misses and repeats nothing between the replay and the new messages, and also gets those that arrive late from a partition.
    ///
    /// Each message of a topic with a history has a [cursor](crate::Message::cursor). The inbox also delivers
    /// [notices](crate::Message::notice), which are not published messages. Topics without a history work as in any subscription.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::history::{Retention, Start};
    /// use tidings::{Config, Delivery, Message, Node, SessionOptions, SubscribeOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, mut inbox) = node.session(SessionOptions::default())?;
    /// session.history().keep(&"team.>".parse()?, Retention::default()).await?;
    /// session.broadcast(Message::new("team.shop".parse()?, "the cart is done"))?;
    ///
    /// session.subscribe_from(&"team.shop".parse()?, Start::Last(20), SubscribeOptions::default())?;
    /// if let Delivery::Message { message, .. } = inbox.recv().await? {
    ///     assert_eq!(message.payload, "the cart is done");
    ///     let next_time = Start::After(message.cursor().ok_or("it has one")?.parse()?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe), for a queue group, and for the cursor of another pattern.
    pub fn subscribe_from(
        &self,
        pattern: &Pattern,
        start: Start,
        options: SubscribeOptions,
    ) -> Result<MemberId, SubscribeError> {
        if options.queue.is_some() {
            return Err(SubscribeError::HistoryInQueue);
        } else if !start.is_for(pattern) {
            return Err(SubscribeError::ForeignCursor);
        }
        self.state
            .subscribe_from(&[pattern], Some(&start), options)
            .remove(0)
    }
}

impl History {
    /// Gives the topics of this pattern a history, on all nodes, or changes how much they have. Declaring the same again
    /// changes nothing. Once this returns, all nodes that have confirmed it record what is published on them.
    ///
    /// # Errors
    /// Without the right to [change the history](crate::access::Right::History), and to publish on all these topics.
    pub async fn keep(
        &self,
        pattern: &Pattern,
        retention: Retention,
    ) -> Result<HistoryChange, HistoryError> {
        self.change_rule(pattern, Some(retention)).await
    }

    /// Removes the rule with exactly this pattern, and the messages that no other rule covers.
    ///
    /// # Errors
    /// As [`keep`](Self::keep).
    pub async fn drop_rule(&self, pattern: &Pattern) -> Result<HistoryChange, HistoryError> {
        self.change_rule(pattern, None).await
    }

    /// Removes the messages that these topics have had so far, also from nodes that are away. The rules stay.
    ///
    /// # Errors
    /// As [`keep`](Self::keep), and if none of these topics has a history.
    pub async fn clear(&self, pattern: &Pattern) -> Result<HistoryChange, HistoryError> {
        self.0.authorise(&CHANGE_HISTORY, Target::of(pattern))?;
        let node = &self.0.node;

        node.features
            .histories
            .clear(&self.0.routes.scope, pattern)
            .await?;
        Ok(self.tell_peers(true).await)
    }

    /// Returns the rules of the scope, as far as the session may subscribe to their patterns.
    pub async fn rules(&self) -> Vec<Rule> {
        let SessionState {
            node,
            routes,
            grant,
            ..
        } = &*self.0;
        let mut rules = node.features.histories.rules(&routes.scope).await;
        rules.retain(|rule| {
            grant
                .as_ref()
                .is_none_or(|grant| grant.subscribes(&rule.pattern, None))
        });
        rules
    }

    /// Whether all topics of this pattern have a history, and all nodes record their messages. A subscription that
    /// follows such a history loses nothing when messages are lost between nodes, so its program can ignore that.
    pub fn has_all(&self, pattern: &Pattern) -> bool {
        let histories = &self.0.node.features.histories;
        histories.has_all(&self.0.routes.scope, pattern)
    }

    /// Returns up to `limit` messages from `start` on, as this node has them. A page ends early after half of the
    /// session's limit for a payload. It waits while the node is not [ready](crate::Node::is_ready).
    ///
    /// # Errors
    /// Without the permission to subscribe, if none of these topics has a history, and for the cursor of another pattern.
    pub async fn read(
        &self,
        pattern: &Pattern,
        start: &Start,
        limit: usize,
    ) -> Result<HistoryPage, HistoryError> {
        self.0.authorise(&READ_HISTORY, Target::of(pattern))?;
        let state = &*self.0;
        if !start.is_for(pattern) {
            return Err(HistoryError::ForeignCursor);
        }
        let bytes_max = state.node.limits.payload_bytes_max.get().div_ceil(2);
        let histories = &state.node.features.histories;
        histories
            .read(&state.interest(pattern), start, limit, bytes_max)
            .await
    }

    async fn change_rule(
        &self,
        pattern: &Pattern,
        retention: Option<Retention>,
    ) -> Result<HistoryChange, HistoryError> {
        self.0.authorise(&CHANGE_HISTORY, Target::of(pattern))?;
        let node = &self.0.node;
        let view = || node.membership.view();
        let histories = &node.features.histories;
        let had_rule = histories
            .keep(&self.0.routes.scope, pattern, retention, view)
            .await?;
        Ok(self.tell_peers(had_rule).await)
    }

    async fn tell_peers(&self, had_rule: bool) -> HistoryChange {
        let node = &self.0.node;
        let map = &node.features.last_values.history;
        let tell = async |peer: NodeRun| {
            let telling = hand_over_map(map, MapKind::History, node.transport.as_ref()?, &peer);
            (timeout(CONFIRM_MAX, telling).await != Ok(Some(true))).then_some(peer.node)
        };
        let told = live_peers(&node.membership.view()).into_iter().map(tell);
        HistoryChange {
            had_rule,
            unconfirmed: join_all(told).await.into_iter().flatten().collect(),
        }
    }
}

impl SessionState {
    /// Makes a new subscription follow the history.
    pub(super) fn follow(&self, pattern: &Pattern, subscription: (MemberId, u64), start: &Start) {
        let histories = &self.node.features.histories;
        let followers = self
            .followers
            .get_or_init(|| Followers::new(histories, self.id.number(), &self.mailbox));
        followers.add(
            subscription,
            self.interest(pattern),
            self.agent_number(),
            start.clone(),
        );
    }

    /// Returns the number by which the history knows the agent. With a resume key, it outlasts the session.
    pub(super) fn agent_number(&self) -> u64 {
        let of_session = || self.node.features.histories.agent_number(self.id.number());
        self.mark.get().map_or_else(of_session, |mark| mark.0.get())
    }

    fn interest(&self, pattern: &Pattern) -> Interest {
        Interest {
            scope: self.routes.scope.clone(),
            pattern: pattern.clone(),
            grant: self.grant.clone(),
        }
    }
}

const CONFIRM_MAX: Duration = Duration::from_secs(5);
