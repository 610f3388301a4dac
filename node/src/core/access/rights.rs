use tidings_membership::Pattern;

use super::permissions::{Permissions, Rules, SubscribeRule, Visibility};

/// [`Permissions`], and the rights to work on jobs and to operate the node.
///
/// ```
/// use tidings::access::{Access, Rights, Rules};
///
/// let mut rights = Rights::default();
/// rights.permissions.publish = Rules::only([]);
/// rights.work = Some(Rules::only([]));
/// rights.operate = Some(false);
/// let auditor = Access::with_rights("auditor", rights);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Rights {
    /// The permissions for messages and for seeing the cluster.
    pub permissions: Permissions,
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

impl Rights {
    /// Returns [`work`](Self::work), or its default.
    pub fn work_rules(&self) -> Rules<Pattern> {
        let outside_groups = |rules: &[SubscribeRule]| {
            let rules = rules.iter().filter(|rule| rule.queue.is_none());
            rules.map(|rule| rule.pattern.clone()).collect()
        };
        let subscribe = &self.permissions.subscribe;
        self.work.clone().unwrap_or_else(|| Rules {
            allow: subscribe.allow.as_deref().map(outside_groups),
            deny: outside_groups(&subscribe.deny),
        })
    }

    /// Returns [`operate`](Self::operate), or its default.
    pub fn may_operate(&self) -> bool {
        let sees_everything = self.permissions.sight == Visibility::Everything;
        self.operate.unwrap_or(sees_everything)
    }

    /// Returns [`history`](Self::history), or its default.
    pub fn may_change_history(&self) -> bool {
        self.history.unwrap_or_else(|| self.may_operate())
    }
}

impl From<Permissions> for Rights {
    fn from(permissions: Permissions) -> Self {
        Self {
            permissions,
            work: None,
            operate: None,
            submit: None,
            history: None,
            audit: None,
        }
    }
}
