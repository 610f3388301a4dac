use std::sync::Arc;

use parking_lot::Mutex;
use tidings_membership::{MemberId, Pattern, Topic};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::info;

use super::compiled_permissions::Target;
use super::handle::Access;
use super::permissions::Right;
use super::permissions::{Denied, Rules};
use super::reply_permits::ReplyPermits;
use crate::core::stats::Counters;

/// The permissions of one session, and the reply topics on which it may answer. A session that may
/// do everything has no grant.
#[derive(Debug)]
pub(crate) struct Grant {
    access: Access,
    replies: ReplyPermits,
    counters: Arc<Counters>,
    /// Memberships that a change of permissions has ended and that the agent has not learnt of yet:
    /// at most as many as it had. None if the permissions have not changed since the last report.
    disallowed: Mutex<Option<Vec<Disallowed>>>,
    changed: Notify,
}

/// A membership that has ended because the permissions of its session have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disallowed {
    /// The id of the membership.
    pub member: MemberId,
    /// The topic or pattern that it was subscribed to.
    pub pattern: Pattern,
}

impl Grant {
    /// Returns the grant of a session with this access; none if the access is unrestricted.
    pub(crate) fn new(access: &Access, counters: &Arc<Counters>) -> Option<Arc<Self>> {
        access.rules()?;
        Some(Arc::new(Self {
            access: access.clone(),
            replies: ReplyPermits::new(),
            counters: Arc::clone(counters),
            disallowed: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    /// Checks whether the session may publish on this topic. Returns true if only a received request
    /// allows it: the message then counts as one of the answers to that request.
    pub(crate) fn publish(&self, topic: &Topic) -> Result<bool, Denied> {
        let Some(rules) = self.access.rules().filter(|rules| !rules.publishes(topic)) else {
            return Ok(false);
        };
        let answers = |allowed| self.replies.answer(topic, allowed, Instant::now());
        let is_answer = rules.permissions.responses.is_some_and(answers);
        self.check(is_answer, Denied::Publish, topic.as_str())?;
        Ok(true)
    }

    /// Returns whether the session may publish any number of messages on this topic.
    pub(crate) fn publishes(&self, topic: &Topic) -> bool {
        self.access
            .rules()
            .is_none_or(|rules| rules.publishes(topic))
    }

    /// Runs a closure on the current rules for publishing.
    pub(crate) fn with_publish_rules<T>(
        &self,
        read: impl FnOnce(&Rules<Pattern>) -> Option<T>,
    ) -> Option<T> {
        read(&self.access.rules()?.permissions.publish)
    }

    /// Checks whether the session may publish on every topic that the pattern matches.
    pub(crate) fn publish_all(&self, pattern: &Pattern) -> Result<(), Denied> {
        let rules = self.access.rules();
        let publishes = rules.is_none_or(|rules| rules.publishes_all(pattern));
        self.check(publishes, Denied::Publish, pattern.as_str())
    }

    /// Checks whether the session may name this reply topic. A user could otherwise make a responder
    /// publish for it, with the responder's rights and identity.
    pub(crate) fn reply_to(&self, topic: &Topic) -> Result<(), Denied> {
        let user = self.access.user();
        let is_allowed = user.is_none_or(|user| user.owns_inbox(topic.as_str()));
        self.check(is_allowed, Denied::ReplyTo, topic.as_str())
    }

    /// Checks whether the session may submit jobs at all.
    #[cfg(feature = "jobs")]
    pub(crate) fn submit(&self, topic: &Topic) -> Result<(), Denied> {
        let rules = self.access.rules();
        let submits = rules.is_none_or(|rules| rules.permissions.submit != Some(false));
        self.check(submits, Denied::Submit, topic.as_str())
    }

    /// Checks whether the session may keep a message, or delay or schedule a job.
    pub(crate) fn store(&self, topic: &Topic) -> Result<(), Denied> {
        let is_trusted = self.access.user().is_none();
        self.check(is_trusted, Denied::Store, topic.as_str())
    }

    /// Checks whether the session may send the node a request with this subject.
    pub(crate) fn ask(&self, subject: &Pattern) -> Result<(), Denied> {
        match self.access.rules() {
            Some(rules) if rules.lets_user_ask(subject) => Ok(()),
            _ => self.publish_all(subject),
        }
    }

    /// Checks whether the session may listen to the node's reports on this subject.
    pub(crate) fn listen(&self, subject: &Pattern) -> Result<(), Denied> {
        match self.access.rules() {
            Some(rules) if rules.lets_user_listen(subject) => Ok(()),
            _ => self.subscribe(subject, None),
        }
    }

    /// Checks whether the session may subscribe to this pattern, in this
    /// queue group if one is given.
    pub(crate) fn subscribe(&self, pattern: &Pattern, queue: Option<&str>) -> Result<(), Denied> {
        let subscribes = self.subscribes(pattern, queue);
        self.check(subscribes, Denied::Subscribe, pattern.as_str())
    }

    /// Like [`subscribe`](Self::subscribe), but a refusal is neither counted nor logged.
    pub(crate) fn subscribes(&self, pattern: &Pattern, queue: Option<&str>) -> bool {
        let rules = self.access.rules();
        rules.is_none_or(|rules| rules.subscribes(pattern, queue))
    }

    /// Returns whether a message on this topic may be delivered to a subscription of the session,
    /// in this queue group if one is given. A subscription `is_private` if it names the inboxes of a single client.
    pub(crate) fn receives(&self, topic: &Topic, queue: Option<&str>, is_private: bool) -> bool {
        let rules = self.access.rules();
        rules.is_none_or(|rules| rules.receives(topic, queue, is_private))
    }

    /// Checks whether the session may work on the jobs of these topics. A refusal is neither counted
    /// nor logged.
    pub(crate) fn work(&self, topics: &Pattern) -> Result<(), Denied> {
        self.access.permits(&[&[Right::Work]], Target::of(topics))
    }

    /// Records that the session has received a request with this reply topic.
    pub(crate) fn received(&self, reply_to: &Topic) {
        let rules = self.access.rules();
        if rules.is_some_and(|rules| rules.permissions.responses.is_some()) {
            self.replies.received(reply_to, Instant::now());
        }
    }

    /// Returns the number of subscriptions that the session may have: its own limit,
    /// or `max` if that is lower.
    pub(crate) fn subscriptions_max(&self, max: usize) -> usize {
        let rules = self.access.rules();
        let limit = rules.and_then(|rules| rules.permissions.subscriptions_max);
        limit.map_or(max, |limit| limit.get().min(max))
    }

    /// Returns the largest payload that the session may publish: its own limit,
    /// or `max` if that is lower.
    pub(crate) fn payload_bytes_max(&self, max: usize) -> usize {
        let rules = self.access.rules();
        let limit = rules.and_then(|rules| rules.permissions.payload_bytes_max);
        limit.map_or(max, |limit| limit.get().min(max))
    }

    /// Records a change of permissions, and the memberships that it has ended.
    pub(crate) fn record_ended(&self, memberships: impl IntoIterator<Item = Disallowed>) {
        self.disallowed
            .lock()
            .get_or_insert_default()
            .extend(memberships);
        self.changed.notify_one();
    }

    /// Waits for a change of permissions since the last call, and returns the
    /// memberships that have ended.
    pub(crate) async fn disallowed(&self) -> Vec<Disallowed> {
        loop {
            let changed = self.changed.notified();
            let ended = self.disallowed.lock().take();
            if let Some(ended) = ended {
                return ended;
            }
            changed.await;
        }
    }

    /// Counts and logs an action that is not allowed.
    fn check(&self, is_allowed: bool, action: Denied, subject: &str) -> Result<(), Denied> {
        if is_allowed {
            return Ok(());
        }
        action.count(&self.counters);
        info!(identity = self.access.name(), %subject, "refused: {action}");
        Err(action)
    }
}
