//! Subscribing and unsubscribing, within the limits and permissions of the session, and the metadata
//! of its memberships.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

use parking_lot::MutexGuard;
use tidings_bounds::accounts::{Refusal, Resource};
use tidings_identity::NodeRun;
use tidings_membership::{
    JoinError, MemberId, MembershipQuota, Metadata, Pattern, Profile, QueueGroup, Topic,
    UpdateError,
};

use super::errors::{PresenceError, SubscribeError, UnsubscribeError};
use super::{
    ENDED_AT_ONCE_MAX, Session, SessionState, SubscribeOptions, Subscription, Subscriptions,
};
use crate::core::access::permissions::Denied;
use crate::core::access::user::SESSIONS_DEFAULT;
use crate::core::limits::MEMBERSHIPS;
use crate::core::mailbox::Subscriber;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::is_private;
use crate::core::routing::route::RouteChange;
use crate::features::everywhere::{NotEverywhere, everywhere};
use crate::features::history::cursor::Start;
use crate::features::mcp_changes::position::Position;
use crate::features::mcp_changes::recall::{Recall, recall};

impl Session {
    /// Makes the session a member of this topic or pattern, and returns the id of the new
    /// membership. Subscribing n times makes n memberships, and each of them receives every
    /// message. This node shows the membership at once, connected nodes within milliseconds. The
    /// [kept](crate::Message::kept) messages of the matching topics come first.
    ///
    /// A node that delivers a later message or job of this session already routes to the membership.
    /// So a session can subscribe to a new topic and at once ask for answers on it.
    ///
    /// A topic or pattern that begins with `_INBOX.` is a reply *inbox*. It makes no member,
    /// and nobody else sees it. A message on it reaches the session from any node, at once, as
    /// long as a message published here named it as its [`reply_to`](crate::Message::reply_to).
    ///
    /// # Errors
    /// See [`SubscribeError`]; nothing has changed then.
    pub fn subscribe(&self, pattern: &Pattern) -> Result<MemberId, SubscribeError> {
        self.subscribe_with(pattern, SubscribeOptions::default())
    }

    /// Subscribes with these options: a tag, a queue group, and metadata.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::{Config, Message, Node, SessionOptions, SubscribeOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (workers, _inbox) = node.session(SessionOptions::default())?;
    /// for tag in 0..3 {
    ///     let options = SubscribeOptions {
    ///         tag,
    ///         queue: Some("workers".parse()?),
    ///         ..SubscribeOptions::default()
    ///     };
    ///     workers.subscribe_with(&"jobs.*".parse()?, options)?;
    /// }
    /// let receipt = workers.broadcast(Message::new("jobs.7".parse()?, "index"))?;
    /// assert_eq!(receipt.local, 1, "one of the three gets it");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe).
    pub fn subscribe_with(
        &self,
        pattern: &Pattern,
        options: SubscribeOptions,
    ) -> Result<MemberId, SubscribeError> {
        // One pattern has one result.
        self.state.subscribe(&[pattern], options).remove(0)
    }

    /// Like [`subscribe`](Self::subscribe), with a [tag](SubscribeOptions::tag) that its deliveries carry.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe).
    pub fn subscribe_tagged(
        &self,
        pattern: &Pattern,
        tag: u64,
    ) -> Result<MemberId, SubscribeError> {
        self.subscribe_with(
            pattern,
            SubscribeOptions {
                tag,
                ..SubscribeOptions::default()
            },
        )
    }

    /// Subscribes to many topics and patterns at once, without metadata. The results
    /// are in the order of the patterns: each has the new membership or the reason why
    /// there is none. A refusal changes nothing and does not affect the others. A
    /// pattern that is named n times makes n memberships.
    ///
    /// This is much faster than as many calls of [`subscribe`](Self::subscribe): it
    /// takes milliseconds for 10,000 topics. Other sessions that subscribe meanwhile
    /// wait for only a small part of that time. Until the call returns, this node's
    /// view may show only some of the memberships.
    pub fn subscribe_many<'a>(
        &self,
        patterns: impl IntoIterator<Item = &'a Pattern>,
    ) -> Vec<Result<MemberId, SubscribeError>> {
        // Collected before a lock is taken, because the iterator runs the caller's code.
        let patterns: Vec<_> = patterns.into_iter().collect();
        self.state.subscribe(&patterns, SubscribeOptions::default())
    }

    /// Returns the [kept](crate::Message::kept) message of a topic, as this node has it now.
    ///
    /// # Errors
    /// When the session may not subscribe to the topic.
    pub fn kept(&self, topic: &Topic) -> Result<Option<Arc<Message>>, Denied> {
        if let Some(grant) = &self.state.grant {
            grant.subscribe(&topic.into(), None)?;
        }
        Ok(self.state.node.features.kept.get(self.scope(), topic))
    }

    /// Ends one membership. The inbox still delivers the messages that wait in it.
    ///
    /// # Errors
    /// When the session has no such membership; nothing has changed then.
    pub fn unsubscribe(&self, member: MemberId) -> Result<(), UnsubscribeError> {
        self.state.unsubscribe(member)
    }

    /// Ends many memberships at once. The results are in the order of the members: each says
    /// whether the session had that membership. The inbox still delivers the messages that wait
    /// in it. Until the call returns, this node's view may still show some of the memberships.
    pub fn unsubscribe_many(
        &self,
        members: impl IntoIterator<Item = MemberId>,
    ) -> Vec<Result<(), UnsubscribeError>> {
        let mut ended = Vec::new();
        let results = members
            .into_iter()
            .map(|member| {
                let subscribed = self.state.take(member).ok_or(UnsubscribeError { member })?;
                ended.push((subscribed, member));
                Ok(())
            })
            .collect();
        self.state.end_memberships(&ended);
        results
    }

    /// Replaces the metadata of a membership, which stays a member all the while. Watches
    /// report it as [`Updated`](crate::view::Event::Updated), and of several updates since the last
    /// report only the latest. This node shows it at once, connected nodes within milliseconds.
    ///
    /// # Errors
    /// See [`PresenceError`]; nothing has changed then.
    pub fn update(&self, member: MemberId, metadata: Metadata) -> Result<(), PresenceError> {
        let state = &self.state;
        let mut subscriptions = state.subscriptions()?;
        let subscription = subscriptions.made.get(&member);
        let pattern = subscription
            .ok_or(PresenceError::NotSubscribed)?
            .pattern
            .clone();
        state.update(&mut subscriptions, &pattern, &[member], metadata)
    }

    /// [Updates](Self::update) all memberships of the session with exactly this topic
    /// or pattern, in one step. Returns their number.
    ///
    /// # Errors
    /// See [`PresenceError`]; nothing has changed then.
    pub fn update_all(
        &self,
        pattern: &Pattern,
        metadata: Metadata,
    ) -> Result<usize, PresenceError> {
        let state = &self.state;
        let mut subscriptions = state.subscriptions()?;
        let made = subscriptions.made.iter();
        let made = made.filter(|(_, made)| made.pattern == *pattern);
        let members: Vec<_> = made.map(|(member, _)| *member).collect();
        if members.is_empty() {
            return Err(PresenceError::NotSubscribed);
        }
        state.update(&mut subscriptions, pattern, &members, metadata)?;
        Ok(members.len())
    }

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
        let (changes, membership) = (&node.features.mcp_changes, &node.membership);
        let (transport, scope) = (node.transport.as_ref(), self.scope());
        recall(changes, membership, transport, scope, server, since, limit)
    }
}

impl SessionState {
    /// Makes a membership for each of these patterns. The results are in their order.
    pub(super) fn subscribe(
        &self,
        patterns: &[&Pattern],
        options: SubscribeOptions,
    ) -> Vec<Result<MemberId, SubscribeError>> {
        self.subscribe_from(patterns, None, options)
    }

    /// Like [`subscribe`](Self::subscribe). With a `start`, the memberships follow the history.
    pub(super) fn subscribe_from(
        &self,
        patterns: &[&Pattern],
        start: Option<&Start>,
        options: SubscribeOptions,
    ) -> Vec<Result<MemberId, SubscribeError>> {
        let profile = Profile {
            agent: self.agent.clone(),
            queue: options.queue,
            metadata: options.metadata,
        };
        let queue = profile.queue.as_ref();
        let mut guard = self.subscriptions.lock();
        let subscriptions = &mut *guard;
        let (mut count, mut bytes) = (subscriptions.made.len(), subscriptions.share.bytes());
        let mut admitted = Vec::new();
        let results = patterns.iter().map(|&pattern| {
            let member = self.admit_subscription(pattern, &profile, &mut count, &mut bytes);
            member.inspect(|member| admitted.push((pattern.clone(), *member)))
        });
        let results: Vec<_> = results.collect();
        if let Some(start) = start {
            for (pattern, member) in &admitted {
                self.follow(pattern, (*member, options.tag), start);
            }
        }
        // A replay already includes the kept messages of the topics that have a history.
        let replays = start.is_some_and(|start| *start != Start::Now);
        let wants_kept = |topic: &Topic| {
            !replays
                || !self
                    .node
                    .features
                    .histories
                    .has_history(&self.routes.scope, topic)
        };
        // The routes come before the memberships, so that messages reach every member
        // that others see.
        for some in admitted.chunks(ENDED_AT_ONCE_MAX) {
            let features = &self.node.features;
            let kept = features.last_values.kept.read();
            let changes = some.iter().map(|(pattern, member)| {
                let subscriber = self.subscriber(pattern, *member, options.tag, queue.cloned());
                let subscriber = Arc::new(subscriber);
                features.kept.replay(
                    &kept,
                    (&self.routes.scope, pattern),
                    &subscriber,
                    wants_kept,
                );
                (pattern, RouteChange::AddLocal(subscriber))
            });
            self.change_routes(changes.collect());
        }
        let (private, shown): (Vec<_>, Vec<_>) = admitted
            .into_iter()
            .partition(|(pattern, _)| is_private(pattern, queue));
        let (scope, share) = (&self.routes.scope, &mut subscriptions.share);
        for (pattern, _) in &private {
            share.take(scope, pattern, &profile);
        }
        let membership = &self.node.membership;
        let joined = membership.join_all_within(share, scope, &shown, &profile);
        if joined.iter().any(Result::is_ok) {
            self.record_change();
        }
        let private = private.into_iter().map(|admitted| (admitted, Ok(())));
        let (mut refused, mut errors) = (Vec::new(), BTreeMap::new());
        for ((pattern, member), joined) in private.chain(shown.into_iter().zip(joined)) {
            let queue = queue.cloned();
            let subscription = Subscription { pattern, queue };
            if let Err(error) = joined {
                self.account().accounts().report_shortage(MEMBERSHIPS);
                refused.push((subscription, member));
                errors.insert(member, error);
                continue;
            }
            if let Some(user) = self.access.user() {
                user.count_join(&subscription.pattern);
            }
            subscriptions.made.insert(member, subscription);
            if !profile.metadata.is_empty() {
                let metadata = profile.metadata.clone();
                subscriptions.metadata.insert(member, metadata);
            }
        }
        if !subscriptions.made.is_empty() {
            subscriptions.update_charge();
        }
        self.end_memberships(&refused);
        let mut result = |member| match errors.remove(&member) {
            Some(error) => Err(error.into()),
            None => Ok(member),
        };
        let results = results.into_iter();
        results
            .map(|admitted| admitted.and_then(&mut result))
            .collect()
    }

    /// Admits a subscription to this pattern and returns its id. `count` and `bytes` include all
    /// that were admitted before. The caller holds the lock of the subscriptions, so ending the
    /// session finds every one that was made before.
    pub(super) fn admit_subscription(
        &self,
        pattern: &Pattern,
        profile: &Profile,
        count: &mut usize,
        bytes: &mut usize,
    ) -> Result<MemberId, SubscribeError> {
        if let Some(grant) = &self.grant {
            grant.subscribe(pattern, profile.queue.as_ref().map(QueueGroup::as_str))?;
        }
        let limits = &self.node.limits;
        let (length, max) = (pattern.as_str().len(), limits.topic_bytes_max.get());
        if length > max {
            return Err(SubscribeError::TopicTooLong { bytes: length, max });
        }
        let (length, max) = (profile.metadata.bytes(), limits.metadata_bytes_max.get());
        if length > max {
            return Err(SubscribeError::MetadataTooLarge { bytes: length, max });
        }
        if self.ended.load(Relaxed) || self.mailbox.closed().is_some() {
            return Err(SubscribeError::Ended);
        }
        let max = self.subscriptions_max();
        if *count >= max {
            return Err(SubscribeError::TooMany { max });
        }
        // Limit a user's memberships in one topic, because every watcher of the topic receives all its members.
        if let Some(user) = self.access.user() {
            let max = 2 * self
                .access
                .sessions_max()
                .unwrap_or(0)
                .max(SESSIONS_DEFAULT);
            if user.memberships_in(pattern) >= max {
                return Err(SubscribeError::TooManyInTopic { max });
            }
        }
        let more = MembershipQuota::bytes_of(&self.routes.scope, pattern, profile);
        let sum = *bytes + more;
        let max = self
            .access
            .membership_bytes_max(limits.membership_bytes_per_session_max.get());
        if sum > max {
            return Err(SubscribeError::TooManyBytes { bytes: sum, max });
        }
        self.check_room(more)
            .map_err(|left| JoinError::Crowded { bytes: sum, left })?;
        (*count, *bytes) = (*count + 1, sum);
        Ok(self.node.next_member())
    }

    pub(super) fn subscriptions_max(&self) -> usize {
        let max = self.node.limits.subscriptions_per_session_max.get();
        let grant = self.grant.as_ref();
        grant.map_or(max, |grant| grant.subscriptions_max(max))
    }

    /// Checks that this many more bytes of memberships leave room for other accounts. The error is the number
    /// of bytes that this account may still take.
    fn check_room(&self, bytes: usize) -> Result<(), usize> {
        let (account, capacity) = (self.account(), self.node.membership.capacity());
        match account.check(MEMBERSHIPS, bytes, capacity) {
            Err(Refusal::KeptForOthers) => Err(account.room(Resource::Memberships, capacity)),
            // Membership knows the exact size, and refuses what does not fit.
            _ => Ok(()),
        }
    }

    /// The subscriber that the routes store for a subscription to this pattern.
    pub(super) fn subscriber(
        &self,
        pattern: &Pattern,
        member: MemberId,
        tag: u64,
        queue: Option<QueueGroup>,
    ) -> Subscriber {
        // A literal topic was allowed as a whole. Only a pattern can have parts that are denied.
        let grant = self.grant.as_ref().filter(|_| !pattern.is_literal());
        Subscriber {
            member,
            tag,
            session: self.id,
            is_private: is_private(pattern, queue.as_ref()),
            queue,
            mailbox: Arc::clone(&self.mailbox),
            grant: grant.cloned(),
        }
    }

    /// Adds or removes routes of subscriptions. A reply inbox has a second route, below the identity's prefix.
    pub(super) fn change_routes(&self, changes: Vec<(&Pattern, RouteChange)>) {
        for (pattern, change) in &changes {
            if let Some(private) = self.access.private_inboxes(pattern) {
                self.routes.change(&private, change.clone());
            }
        }
        self.routes.change_all(changes);
    }

    pub(super) fn unsubscribe(&self, member: MemberId) -> Result<(), UnsubscribeError> {
        let subscribed = self.take(member).ok_or(UnsubscribeError { member })?;
        self.end_memberships(&[(subscribed, member)]);
        Ok(())
    }

    /// Removes a subscription and frees its share of the room for memberships.
    pub(super) fn take(&self, member: MemberId) -> Option<Subscription> {
        let mut subscriptions = self.subscriptions.lock();
        let profile = self.profile(&subscriptions, member)?;
        let subscribed = subscriptions.made.remove(&member)?;
        subscriptions.metadata.remove(&member);
        let (scope, share) = (&self.routes.scope, &mut subscriptions.share);
        share.give_back(scope, &subscribed.pattern, &profile);
        subscriptions.update_charge();
        if let Some(user) = self.access.user() {
            user.count_leave(&subscribed.pattern);
        }
        Some(subscribed)
    }

    /// Removes these subscriptions from the routes and their memberships from the view, in steps
    /// that let others change them in between.
    pub(super) fn end_memberships(&self, ended: &[(Subscription, MemberId)]) {
        if ended.is_empty() {
            return;
        }
        for some in ended.chunks(ENDED_AT_ONCE_MAX) {
            let changes = some.iter().map(|(subscription, member)| {
                let change = RouteChange::RemoveLocal(*member, subscription.queue.clone());
                (&subscription.pattern, change)
            });
            self.change_routes(changes.collect());
        }
        if let Some(followers) = self.followers.get() {
            ended.iter().for_each(|(_, member)| followers.end(*member));
        }
        let scope = &self.routes.scope;
        let memberships = ended.iter().cloned();
        let memberships =
            memberships.map(|(subscription, member)| (scope.clone(), subscription.pattern, member));
        self.node.membership.leave_many(memberships);
        self.node
            .broker
            .record_change(self.node.membership.last_change());
    }

    /// Keeps the session's later messages from overtaking the change that it has just made.
    fn record_change(&self) {
        let number = self.node.membership.last_change();
        self.last_change.fetch_max(number, Release);
        self.node.broker.record_change(number);
    }

    fn profile(&self, subscriptions: &Subscriptions, member: MemberId) -> Option<Profile> {
        let metadata = subscriptions.metadata.get(&member);
        Some(Profile {
            agent: self.agent.clone(),
            queue: subscriptions.made.get(&member)?.queue.clone(),
            metadata: metadata.cloned().unwrap_or_default(),
        })
    }

    /// Locks the subscriptions, unless the session has ended.
    fn subscriptions(&self) -> Result<MutexGuard<'_, Subscriptions>, PresenceError> {
        let subscriptions = self.subscriptions.lock();
        if self.ended.load(Relaxed) {
            return Err(PresenceError::Ended);
        }
        Ok(subscriptions)
    }

    fn update(
        &self,
        subscriptions: &mut Subscriptions,
        pattern: &Pattern,
        members: &[MemberId],
        metadata: Metadata,
    ) -> Result<(), PresenceError> {
        let limits = &self.node.limits;
        let (bytes, max) = (metadata.bytes(), limits.metadata_bytes_max.get());
        if bytes > max {
            return Err(PresenceError::TooLarge { bytes, max });
        }
        let scope = &self.routes.scope;
        let (mut before, mut after) = (0, 0);
        for member in members {
            let profile = self.profile(subscriptions, *member);
            let mut profile = profile.ok_or(PresenceError::NotSubscribed)?;
            before += MembershipQuota::bytes_of(scope, pattern, &profile);
            profile.metadata = metadata.clone();
            after += MembershipQuota::bytes_of(scope, pattern, &profile);
        }
        let bytes = subscriptions.share.bytes() + after - before;
        let max = self
            .access
            .membership_bytes_max(limits.membership_bytes_per_session_max.get());
        if after > before && bytes > max {
            return Err(PresenceError::TooManyBytes { bytes, max });
        }
        self.check_room(after.saturating_sub(before))
            .map_err(|left| UpdateError::Crowded { left })?;
        let (share, membership) = (&mut subscriptions.share, &self.node.membership);
        membership.update_within(share, scope, pattern, members, &metadata)?;
        subscriptions.update_charge();
        self.record_change();
        for member in members {
            if metadata.is_empty() {
                subscriptions.metadata.remove(member);
            } else {
                subscriptions.metadata.insert(*member, metadata.clone());
            }
        }
        Ok(())
    }
}
