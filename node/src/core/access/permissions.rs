use std::fmt;
use std::str::FromStr;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use tidings_bounds::{Count, Time};
use tidings_membership::{Pattern, TopicError};

use crate::core::stats::Counters;

/// The permissions of a session. The default allows everything, because a program that
/// embeds a node trusts itself.
///
/// The rules work as in the NATS server, so that existing configurations keep their
/// meaning. Without an allow list, everything is allowed. With one, only its entries
/// are. A denial always wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Permissions {
    /// The topics on which the session may publish, however far the message goes. Requests to the
    /// node itself are such topics, too.
    pub publish: Rules<Pattern>,
    /// The topics, patterns and queue groups to which the session may subscribe.
    ///
    /// A pattern is allowed if an allowed pattern covers all of it, and no denied pattern does. If
    /// a denied pattern covers a part of it, the session does not get the messages of that part.
    pub subscribe: Rules<SubscribeRule>,
    /// Whether and how the session may answer requests that it has received, on any reply topic. By
    /// default it may answer only where it may publish.
    pub responses: Option<Responses>,
    /// How much of the cluster the session may see. Default everything.
    pub sight: Visibility,
    /// Whether the session may not describe topics and their schemas. By default it may describe
    /// the topics on which it may publish.
    pub describes_nothing: bool,
    /// The number of sessions that may share the [`Access`](crate::access::Access) at a time. Default none:
    /// only the node limits them.
    pub sessions_max: Option<Count<1, 100_000_000>>,
    /// The number of subscriptions of one session. None, or more than the node's
    /// [limit](crate::config::Limits), means that limit.
    pub subscriptions_max: Option<Count<0, 100_000_000>>,
    /// The largest payload that the session may publish, in bytes. None, or more than the node's
    /// limit, means that limit.
    pub payload_bytes_max: Option<Count<0, { 64 << 20 }>>,
    /// The topics whose jobs a session may take and answer. By default, these are the topics to which
    /// it may subscribe outside a queue group.
    pub work: Option<Rules<Pattern>>,
    /// Whether the identity may drain the node. By default it may if it sees everything.
    pub operate: Option<bool>,
    /// Whether a session may submit jobs on the topics on which it may publish. By default it may,
    /// unless it belongs to a [user](crate::access::User).
    pub submit: Option<bool>,
    /// Whether the identity may declare and clear the history of the topics on which it may publish. By default it
    /// may if it may operate the node.
    pub history: Option<bool>,
    /// Whether a session may receive the answers to other identities, by subscribing to their reply inboxes or to
    /// `_INBOX.>`. By default it may, unless it belongs to a user.
    pub audit: Option<bool>,
}

impl Permissions {
    /// Returns [`work`](Self::work), or its default.
    pub fn work_rules(&self) -> Rules<Pattern> {
        let outside_groups = |rules: &[SubscribeRule]| {
            let rules = rules.iter().filter(|rule| rule.queue.is_none());
            rules.map(|rule| rule.pattern.clone()).collect()
        };
        let subscribe = &self.subscribe;
        self.work.clone().unwrap_or_else(|| Rules {
            allow: subscribe.allow.as_deref().map(outside_groups),
            deny: outside_groups(&subscribe.deny),
        })
    }

    /// Returns [`operate`](Self::operate), or its default.
    pub fn may_operate(&self) -> bool {
        let sees_everything = self.sight == Visibility::Everything;
        self.operate.unwrap_or(sees_everything)
    }

    /// Returns [`history`](Self::history), or its default.
    pub fn may_change_history(&self) -> bool {
        self.history.unwrap_or_else(|| self.may_operate())
    }
}

/// A right that an [operation](crate::access::Operation) can need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Right {
    /// Publishing on the operation's topic.
    Publish,
    /// Subscribing to the operation's topic.
    Subscribe,
    /// Working on the jobs of the operation's topic.
    Work,
    /// Having submitted the job, under the same identity.
    Submitter,
    /// Describing topics.
    Describe,
    /// Seeing the nodes, and the topics and members of a scope.
    ViewScope,
    /// Seeing all scopes, and the node's metrics.
    ViewEverything,
    /// Operating the node.
    Operate,
    /// Being a [user](crate::access::User) who may see the members of the operation's topic.
    ViewMembers,
    /// Declaring and clearing the history of topics.
    History,
}

/// A list of what is allowed, and a list of what is denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    bound(deserialize = "R: Deserialize<'de>")
)]
pub struct Rules<R> {
    /// The allowed entries. None allows everything, an empty list nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<R>>,
    /// The denied entries. They win over allowed ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<R>,
}

/// A kind of subscription to allow or deny: `kb.>`, or `kb.> workers` for subscriptions in that
/// queue group only. The name of the group may have wildcards, like a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SubscribeRule {
    /// The topics.
    pub pattern: Pattern,
    /// The queue groups; none for all subscriptions.
    pub queue: Option<Box<str>>,
}

/// How a session may answer the requests that it has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Responses {
    /// The number of answers to each request. Default 1, up to 1,000,000.
    #[serde(rename = "max")]
    pub answers_max: Count<1, 1_000_000>,
    /// How long after its arrival a request may be answered. Default 2 min, 1 ms to a day.
    #[serde(rename = "expires")]
    pub expiry: Time<1, 86_400_000>,
}

/// How much of the cluster a session may see: members, topics, nodes, and their changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Visibility {
    /// Nothing.
    Nothing,
    /// The nodes, and the topics and members of the session's own scope.
    Scope,
    /// All scopes, and what the node reports of itself, such as its metrics.
    #[default]
    Everything,
}

/// Why a text is not a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// The text has neither one part nor two.
    #[error("{0:?} is neither a topic nor a topic and a queue group separated by a space")]
    Parts(String),
    /// The first part is neither a topic nor a pattern.
    #[error("{text:?} is neither a topic nor a pattern")]
    Topic {
        /// The first part.
        text: String,
        /// The reason.
        source: TopicError,
    },
}

impl<R> Rules<R> {
    /// Allows only these entries.
    pub fn only(allow: impl IntoIterator<Item = R>) -> Self {
        Self {
            allow: Some(allow.into_iter().collect()),
            deny: Vec::new(),
        }
    }
}

impl<R> Default for Rules<R> {
    fn default() -> Self {
        Self {
            allow: None,
            deny: Vec::new(),
        }
    }
}

impl Default for Responses {
    fn default() -> Self {
        Self {
            answers_max: Count::of::<1>(),
            expiry: Time::of_ms::<120_000>(),
        }
    }
}

impl FromStr for SubscribeRule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let mut parts = text.split_ascii_whitespace();
        let (Some(pattern), queue, None) = (parts.next(), parts.next(), parts.next()) else {
            return Err(RuleError::Parts(text.to_owned()));
        };
        let pattern = Pattern::parse(pattern).map_err(|source| RuleError::Topic {
            text: pattern.to_owned(),
            source,
        })?;
        let queue = queue.map(Box::from);
        Ok(Self { pattern, queue })
    }
}

impl TryFrom<String> for SubscribeRule {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<SubscribeRule> for String {
    fn from(rule: SubscribeRule) -> Self {
        rule.to_string()
    }
}

impl From<Pattern> for SubscribeRule {
    fn from(pattern: Pattern) -> Self {
        Self {
            pattern,
            queue: None,
        }
    }
}

impl fmt::Display for SubscribeRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pattern.fmt(f)?;
        match &self.queue {
            Some(queue) => write!(f, " {queue}"),
            None => Ok(()),
        }
    }
}

/// An action that the permissions of an identity do not allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// Publishing on a topic.
    #[error("this identity may not publish on this topic; its role needs that in `publish`")]
    Publish,
    /// Subscribing to a topic or pattern.
    #[error(
        "this identity may not subscribe to this topic or pattern; its role needs that in `subscribe`"
    )]
    Subscribe,
    /// Seeing that part of the cluster.
    #[error("this identity may not see this part of the cluster with its `view`")]
    See,
    /// Describing a topic.
    #[error(
        "this identity may not describe this topic; its role needs `describe`, and the topic in `publish`"
    )]
    Describe,
    /// Publishing in another scope.
    #[error("this identity may not publish in this scope")]
    Scope,
    /// Working on the jobs of a topic or pattern.
    #[error(
        "this identity may not work on the jobs of this topic or pattern; its role needs that in `work`"
    )]
    Work,
    /// Operating the node.
    #[error("this identity may not operate the node; its role needs `operate`")]
    Operate,
    /// Asking for replies on a topic that is not one of the user's inboxes.
    #[error("this identity may not ask for replies outside its own inbox")]
    ReplyTo,
    /// Submitting any job.
    #[error("this identity may not submit jobs; for signed tokens, set `submit_jobs` in their key")]
    Submit,
    /// Storing something that would outlast a user's token.
    #[error("this identity may not keep messages, or delay or schedule jobs")]
    Store,
    /// Declaring or clearing the history of topics.
    #[error(
        "this identity may not declare or clear the history of topics; set `history` in its role"
    )]
    History,
}

impl Denied {
    /// Counts this refusal in the node's statistics.
    pub(super) fn count(self, counters: &Counters) {
        let counter = match self {
            Self::Publish
            | Self::Scope
            | Self::ReplyTo
            | Self::Submit
            | Self::Store
            | Self::History => &counters.denied_publish,
            Self::Subscribe | Self::Work => &counters.denied_subscribe,
            Self::See | Self::Describe | Self::Operate => &counters.denied_view,
        };
        counter.fetch_add(1, Relaxed);
    }
}
