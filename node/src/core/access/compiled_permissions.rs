use tidings_membership::{Pattern, Topic};

use super::inboxes;
use super::permissions::{Denied, Permissions, Right, Rules, SubscribeRule, Visibility};
use super::user::{self, User};
use crate::core::pattern_tree::PatternTree;

/// Permissions in a form that checks messages quickly, however many rules there are.
#[derive(Debug)]
pub(super) struct CompiledPermissions {
    pub(super) permissions: Permissions,
    work: Rules<Pattern>,
    /// The listed topics on which messages may be published, and those on which they may not.
    publish: PatternTree<bool>,
    /// The denied parts of wider subscriptions. Messages in them are not delivered.
    receive_deny: PatternTree<Vec<SubscribeRule>>,
    user: Option<User>,
    /// The prefix of the identity's own reply inboxes.
    inbox_prefix: Option<Box<str>>,
    /// Whether the user may see the members of the topics to which it may subscribe.
    shows_members: bool,
}

/// The topics or the job on which an operation acts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) topics: &'a Pattern,
    pub(crate) is_own_job: bool,
}

impl<'a> Target<'a> {
    /// Returns the target for topics, where no job of the caller is concerned.
    pub(crate) fn of(topics: &'a Pattern) -> Self {
        let is_own_job = false;
        Self { topics, is_own_job }
    }
}

impl CompiledPermissions {
    pub(super) fn new(permissions: Permissions) -> Self {
        let Rules { allow, deny } = &permissions.publish;
        let allowed = allow.iter().flatten().map(|pattern| (pattern, true));
        // A denial replaces the permission for an equal pattern.
        let denied = deny.iter().map(|pattern| (pattern, false));
        let mut publish = PatternTree::default();
        for (pattern, is_allowed) in allowed.chain(denied) {
            publish.change(pattern, |rule| *rule = Some(is_allowed));
        }
        let mut receive_deny = PatternTree::<Vec<_>>::default();
        for rule in &permissions.subscribe.deny {
            receive_deny.change(&rule.pattern, |rules| {
                rules.get_or_insert_default().push(rule.clone());
            });
        }
        Self {
            publish,
            receive_deny,
            work: permissions.work_rules(),
            permissions,
            user: None,
            inbox_prefix: None,
            shows_members: false,
        }
    }

    /// Like [`new`](Self::new), for the identity with these inboxes, and with the restrictions of a user if there is one.
    pub(super) fn of_identity(
        mut permissions: Permissions,
        inbox_prefix: &str,
        user: Option<&User>,
    ) -> Self {
        let Some(user) = user else {
            return Self {
                inbox_prefix: Some(inbox_prefix.into()),
                ..Self::new(permissions)
            };
        };
        let shows_members = permissions.sight != Visibility::Nothing;
        user::restrict(&mut permissions);
        Self {
            user: Some(user.clone()),
            shows_members,
            ..Self::new(permissions)
        }
    }

    /// Returns the user, if these are a user's permissions and their patterns do not apply to the subject.
    fn restricted_user(&self, subject: &str) -> Option<&User> {
        self.user.as_ref().filter(|_| user::is_reserved(subject))
    }

    /// Whether the identity owns this inbox, or may read those of all identities.
    fn reads_inbox(&self, subject: &str) -> bool {
        let own = self.inbox_prefix.as_deref();
        self.permissions.audit != Some(false) || own.is_some_and(|own| subject.starts_with(own))
    }

    /// Checks for one right of each group. Without a target, it skips the rights that depend on one.
    pub(super) fn check(
        &self,
        needs: &[&[Right]],
        target: Option<Target<'_>>,
    ) -> Result<(), Denied> {
        let is_missing = |group: &&&[Right]| {
            // Users who share a topic do not share their jobs on it.
            let is_private = self.user.is_some() && group.contains(&Right::Submitter);
            let counts = |right: Right| !is_private || right != Right::Subscribe;
            !group
                .iter()
                .any(|right| counts(*right) && self.has(*right, target))
        };
        let Some(missing) = needs.iter().find(is_missing) else {
            return Ok(());
        };
        Err(match missing[0] {
            Right::Publish | Right::Submitter => Denied::Publish,
            Right::Work if self.permissions.work.is_some() => Denied::Work,
            Right::Subscribe | Right::Work => Denied::Subscribe,
            Right::Describe => Denied::Describe,
            Right::ViewScope | Right::ViewEverything | Right::ViewMembers => Denied::See,
            Right::Operate => Denied::Operate,
            Right::History => Denied::History,
        })
    }

    fn has(&self, right: Right, target: Option<Target<'_>>) -> bool {
        let permissions = &self.permissions;
        match right {
            Right::Publish => target.is_none_or(|on| self.publishes_all(on.topics)),
            Right::Subscribe => target.is_none_or(|on| self.subscribes(on.topics, None)),
            Right::Work => target.is_none_or(|on| self.works(on.topics)),
            Right::Submitter => target.is_none_or(|on| on.is_own_job),
            Right::Describe => !permissions.describes_nothing,
            Right::ViewScope => permissions.sight >= Visibility::Scope,
            Right::ViewEverything => permissions.sight == Visibility::Everything,
            Right::Operate => self.permissions.may_operate(),
            Right::History => self.permissions.may_change_history(),
            Right::ViewMembers => {
                self.shows_members && target.is_none_or(|on| self.receives_all(on.topics))
            }
        }
    }

    /// Returns whether a subscription to this pattern is allowed, and has no denied part. A leading
    /// wildcard has one, because it matches reserved subjects.
    fn receives_all(&self, pattern: &Pattern) -> bool {
        let mut deny = self.permissions.subscribe.deny.iter();
        self.subscribes(pattern, None)
            && !pattern.as_str().starts_with(['*', '>'])
            && !deny.any(|rule| rule.denies_to(None) && rule.pattern.overlaps(pattern))
    }

    /// Returns whether a user may send the node this request. It needs no entry in `allow`, because
    /// each request also checks the rights for its topic.
    pub(super) fn lets_user_ask(&self, subject: &Pattern) -> bool {
        let mut deny = self.permissions.publish.deny.iter();
        self.is_service_for_user(subject) && !deny.any(|rule| rule.overlaps(subject))
    }

    /// Like [`lets_user_ask`](Self::lets_user_ask), for the node's reports.
    pub(super) fn lets_user_listen(&self, subject: &Pattern) -> bool {
        let mut deny = self.permissions.subscribe.deny.iter();
        self.is_service_for_user(subject)
            && !deny.any(|rule| rule.denies_to(None) && rule.pattern.overlaps(subject))
    }

    fn is_service_for_user(&self, subject: &Pattern) -> bool {
        self.user.is_some() && subject.as_str().starts_with("$TIDINGS.")
    }

    /// Returns whether a worker may have this pattern. It still gets no jobs of its denied parts.
    fn works(&self, pattern: &Pattern) -> bool {
        let covers = |rules: &[Pattern]| rules.iter().any(|rule| rule.covers(pattern));
        self.work.allow.as_deref().is_none_or(covers) && !covers(&self.work.deny)
    }

    /// Returns whether a message may be published on this topic.
    pub(super) fn publishes(&self, topic: &Topic) -> bool {
        let topic = &*inboxes::without_prefix(topic, topic.as_str());
        let mut is_allowed = self.permissions.publish.allow.is_none();
        let mut is_denied = false;
        self.publish.for_each_match(topic, &mut |allows| {
            is_allowed |= *allows;
            is_denied |= !*allows;
        });
        is_allowed && !is_denied && self.restricted_user(topic.as_str()).is_none()
    }

    /// Returns whether messages may be published on every topic that the pattern matches.
    pub(super) fn publishes_all(&self, pattern: &Pattern) -> bool {
        let pattern = &*inboxes::without_prefix(pattern, pattern.as_str());
        let Rules { allow, deny } = &self.permissions.publish;
        let allowed = allow
            .as_ref()
            .is_none_or(|allow| allow.iter().any(|rule| rule.covers(pattern)));
        allowed
            && !deny.iter().any(|rule| rule.overlaps(pattern))
            && self.restricted_user(pattern.as_str()).is_none()
    }

    /// Returns whether a subscription to this pattern is allowed, in this
    /// queue group if one is given.
    pub(super) fn subscribes(&self, pattern: &Pattern, queue: Option<&str>) -> bool {
        if let Some(user) = self.restricted_user(pattern.as_str()) {
            return queue.is_none() && user.owns_inbox(pattern.as_str());
        }
        if inboxes::has_owner(pattern.as_str()) && !self.reads_inbox(pattern.as_str()) {
            return false;
        }
        let pattern = &*inboxes::without_prefix(pattern, pattern.as_str());
        // A member of a queue group takes messages away from the other members.
        let needs_named_group = self.user.is_some() && queue.is_some();
        let Rules { allow, deny } = &self.permissions.subscribe;
        let allowed = allow.as_ref().map_or(!needs_named_group, |allow| {
            let covering = allow.iter().filter(|rule| rule.pattern.covers(pattern));
            let (groups, plain): (Vec<_>, Vec<_>) = covering.partition(|rule| rule.queue.is_some());
            match queue {
                // If some of the covering rules name queue groups, only those groups are allowed.
                Some(queue) if !groups.is_empty() => groups.iter().any(|rule| rule.has(queue)),
                _ => !plain.is_empty() && !needs_named_group,
            }
        });
        if !allowed || deny.is_empty() {
            return allowed;
        }
        let pattern = nearest(pattern);
        let mut deny = deny.iter().filter(|rule| rule.denies_to(queue));
        !deny.any(|rule| rule.pattern.covers(&pattern))
    }

    /// Returns whether a message on this topic may be delivered to an allowed subscription, in this
    /// queue group if one is given. A subscription `is_private` if it names the inboxes of a single client.
    pub(super) fn receives(&self, topic: &Topic, queue: Option<&str>, is_private: bool) -> bool {
        if let Some(user) = self.restricted_user(topic.as_str()) {
            return user.owns_inbox(topic.as_str());
        }
        let subject = topic.as_str();
        if !is_private && subject.starts_with(inboxes::INBOX) && !self.reads_inbox(subject) {
            return false;
        }
        let topic = &*inboxes::without_prefix(topic, subject);
        let mut receives = true;
        let denies = |rules: &Vec<SubscribeRule>| rules.iter().any(|rule| rule.denies_to(queue));
        let found = &mut |rules: &Vec<_>| receives &= !denies(rules);
        self.receive_deny.for_each_match(topic, found);
        receives
    }
}

impl SubscribeRule {
    /// Returns whether this rule denies subscriptions in this queue group, or in none.
    fn denies_to(&self, queue: Option<&str>) -> bool {
        self.queue.is_none() || queue.is_some_and(|queue| self.has(queue))
    }

    /// Returns whether the rule names this queue group.
    fn has(&self, queue: &str) -> bool {
        let Some(named) = self.queue.as_deref() else {
            return false;
        };
        named == queue
            || match (Pattern::parse(named), Topic::parse(queue)) {
                (Ok(named), Ok(queue)) => named.matches(&queue),
                _ => false,
            }
    }
}

/// Replaces a final `>` with `*`, to compare the pattern with denied ones. The NATS server denies
/// `a.>` where `a.*` is denied, instead of delivering the rest of it.
fn nearest(pattern: &Pattern) -> Pattern {
    let shorter = pattern.as_str().strip_suffix('>');
    let shorter = shorter.filter(|start| start.is_empty() || start.ends_with(['.', ':']));
    let nearest = shorter.and_then(|start| Pattern::parse(&format!("{start}*")).ok());
    nearest.unwrap_or_else(|| pattern.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::access::permissions::Permissions;

    fn compile(permissions: Permissions) -> CompiledPermissions {
        CompiledPermissions::new(permissions)
    }
    use proptest::prelude::*;

    fn patterns(texts: &[&str]) -> Vec<Pattern> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn book(allow: Option<&[&str]>, deny: &[&str]) -> CompiledPermissions {
        let rules = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        let publish = Rules {
            allow: allow.map(|texts| {
                let plain = texts.iter().filter(|text| !text.contains(' '));
                plain.map(|text| text.parse().unwrap()).collect()
            }),
            deny: patterns(
                deny.iter()
                    .filter(|d| !d.contains(' '))
                    .copied()
                    .collect::<Vec<_>>()
                    .as_slice(),
            ),
        };
        compile(Permissions {
            publish,
            subscribe: Rules {
                allow: allow.map(rules),
                deny: rules(deny),
            },
            ..Permissions::default()
        })
    }

    /// nats-server 2.9.10 gives the same results, except where a comment says otherwise.
    #[test]
    fn subscriptions_are_judged_as_the_nats_server_judges_them() {
        let book = book(
            Some(&["s.*", "t.> workers", "u.> v1.*", "w.>"]),
            &["w.no", "w.x.*", "w.q bad"],
        );
        for (subject, queue, allowed) in [
            ("s.a", None, true),
            ("s.*", None, true),
            // The NATS server allows this, and delivers `s.a.b`.
            ("s.>", None, false),
            (">", None, false),
            ("*", None, false),
            ("*.a", None, false),
            ("t.a", None, false),
            ("t.a", Some("workers"), true),
            ("t.a", Some("others"), false),
            ("t.>", Some("workers"), true),
            ("u.x", Some("v1.a"), true),
            ("u.x", Some("v2.a"), false),
            ("w.no", None, false),
            ("w.no", Some("good"), false),
            ("w.*", None, true),
            ("w.>", None, true),
            ("w.x.>", None, false),
            ("w.x.*", None, false),
            ("w.*.a", None, true),
            ("w.q", Some("bad"), false),
            ("w.q", Some("good"), true),
            ("w.q", None, true),
        ] {
            let pattern = subject.parse().unwrap();
            assert_eq!(
                book.subscribes(&pattern, queue),
                allowed,
                "{subject} {queue:?}"
            );
        }
        for (topic, received) in [
            ("w.no", false),
            ("w.x.a", false),
            ("w.yes", true),
            ("w.x.a.b", true),
        ] {
            let topic = topic.parse().unwrap();
            assert_eq!(book.receives(&topic, None, false), received, "{topic}");
        }
    }

    /// nats-server 2.9.10 delivers these messages.
    #[test]
    fn a_wider_subscription_does_not_bypass_a_denied_queue_group() {
        let book = book(None, &["jobs.secret workers", "jobs.*.key v1.*", "jobs.no"]);
        assert!(book.subscribes(&"jobs.*".parse().unwrap(), Some("workers")));
        for (topic, queue, received) in [
            ("jobs.secret", Some("workers"), false),
            ("jobs.secret", Some("others"), true),
            ("jobs.secret", None, true),
            ("jobs.open", Some("workers"), true),
            ("jobs.a.key", Some("v1.a"), false),
            ("jobs.a.key", Some("v2.a"), true),
            ("jobs.no", Some("workers"), false),
        ] {
            let topic = topic.parse().unwrap();
            assert_eq!(
                book.receives(&topic, queue, false),
                received,
                "{topic} {queue:?}"
            );
        }
    }

    #[test]
    fn without_an_allow_list_everything_that_is_not_denied_is_allowed() {
        let book = book(None, &["foo.*", "*.bar"]);
        for (subject, allowed) in [
            ("foo.*", false),
            ("foo.>", false),
            ("foo.a", false),
            ("z.bar", false),
            ("*.bar", false),
            (">", true),
            ("z.*", true),
            ("*.*", true),
            ("foo.a.b", true),
        ] {
            assert_eq!(
                book.subscribes(&subject.parse().unwrap(), None),
                allowed,
                "{subject}"
            );
        }
    }

    #[test]
    fn publishing_needs_an_allow_rule_and_no_deny_rule() {
        let book = book(Some(&["p.*", "q.>"]), &["q.no"]);
        for (topic, allowed) in [
            ("p.a", true),
            ("p.a.b", false),
            ("q.no", false),
            ("q.yes", true),
            ("$SYS.X", false),
        ] {
            assert_eq!(book.publishes(&topic.parse().unwrap()), allowed, "{topic}");
            assert_eq!(
                book.publishes_all(&topic.parse().unwrap()),
                allowed,
                "{topic}"
            );
        }
        assert!(
            !book.publishes_all(&"q.*".parse().unwrap()),
            "a part is denied"
        );
        assert!(book.publishes_all(&"p.*".parse().unwrap()));
    }

    proptest! {
        /// For all lists, a session gets no message that is denied or not allowed.
        #[test]
        fn a_session_receives_only_allowed_messages(
            allow in proptest::option::of(proptest::collection::vec("([ab*][.]){0,2}[ab*>]", 0..4)),
            deny in proptest::collection::vec("([ab*][.]){0,2}[ab*>]", 0..4),
            subscription in "([ab*][.]){0,2}[ab*>]",
            topic in "([abc][.]){0,3}[abc]",
        ) {
            let texts = |all: &'_ Vec<String>| all.iter().map(|text| text.parse::<Pattern>().unwrap()).collect::<Vec<_>>();
            let (allowed, denied) = (allow.as_ref().map(texts), texts(&deny));
            let (subscription, topic) = (subscription.parse::<Pattern>().unwrap(), topic.parse::<Topic>().unwrap());
            let rules = Rules { allow: allowed.clone(), deny: denied.clone() };
            let book = compile(Permissions {
                subscribe: Rules {
                    allow: allowed.clone().map(|all| all.into_iter().map(Into::into).collect()),
                    deny: denied.iter().cloned().map(Into::into).collect(),
                },
                publish: rules,
                ..Permissions::default()
            });
            let is_allowed = allowed.is_none_or(|all| all.iter().any(|rule| rule.matches(&topic)));
            let is_denied = denied.iter().any(|rule| rule.matches(&topic));
            prop_assert_eq!(book.publishes(&topic), is_allowed && !is_denied);
            let gets = subscription.matches(&topic)
                && book.subscribes(&subscription, None)
                && (subscription.is_literal() || book.receives(&topic, None, false));
            prop_assert!(!gets || (is_allowed && !is_denied));
        }
    }
}
