use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tidings_bounds::accounts::Owner;
use tidings_identity::NodeId;
use tidings_membership::{AgentName, Pattern, Scope, Topic};
use tracing::field::display;
use tracing::info;

use super::compiled_permissions::{CompiledPermissions, Target};
use super::inboxes;
use super::permissions::{Denied, Permissions, Right, Visibility};
use super::user::{MEMBERSHIP_BYTES_MAX, PENDING_MAX, User};
use crate::core::message::sender::Sender;
use crate::core::registry::OpenError;
use crate::core::stats::Counters;

/// The permissions of one identity: a person, program or tenant with any number of sessions.
///
/// Clones share the same permissions. The default access allows everything, and can be
/// neither changed nor withdrawn.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use tidings::access::{Access, Permissions, Rules};
/// use tidings::{Config, Message, Node, SessionOptions};
///
/// let node = Node::start(Config::default(), None).await?;
/// let reader = Access::new("reader", Permissions {
///     publish: Rules::only([]),
///     subscribe: Rules::only(["weather.>".parse()?]),
///     ..Permissions::default()
/// });
/// let options = SessionOptions { access: reader.clone(), ..SessionOptions::default() };
/// let (session, _inbox) = node.session(options)?;
/// assert!(session.subscribe(&"weather.*".parse()?).is_ok());
/// assert!(session.subscribe(&"payroll".parse()?).is_err());
/// assert!(session.broadcast(Message::new("weather.sf".parse()?, "sunny")).is_err());
///
/// reader.change(Permissions::default());
/// assert!(session.subscribe(&"payroll".parse()?).is_ok());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Access(Option<Arc<AccessState>>);

#[derive(Debug)]
struct AccessState {
    name: Box<str>,
    role: Mutex<Box<str>>,
    /// None allows everything.
    rules: Option<ArcSwap<CompiledPermissions>>,
    holders: Mutex<Holders>,
    user: Option<User>,
    inbox_prefix: String,
}

#[derive(Debug, Default)]
struct Holders {
    withdrawn: bool,
    last: u64,
    /// The open sessions, by number. The value is none while a session is still being opened.
    open: HashMap<u64, Option<Weak<dyn Holder>>>,
}

/// A session, as its access sees it.
pub(crate) trait Holder: fmt::Debug + Send + Sync {
    /// Ends the memberships that are no longer allowed.
    fn review(&self);
    /// Makes later messages carry the current role.
    fn update_sender(&self);
    /// Ends the session, because its access was withdrawn.
    fn withdraw(self: Arc<Self>);
}

/// Registers a session with its access, so that changes of rights reach the session. Dropping it unregisters.
#[derive(Debug)]
pub(crate) struct SessionSlot {
    identity: Arc<AccessState>,
    number: u64,
}

impl Access {
    /// Creates an identity with these permissions. The name is for the log, and for the [`Sender`]
    /// of its messages. A sender shows the name only if it has 1 to 128 bytes, without control
    /// characters and without white space around them.
    pub fn new(name: &str, permissions: Permissions) -> Self {
        Self::of(name, Some(permissions), None)
    }

    /// Creates an access with these permissions, within the restrictions of a [`User`].
    pub fn of_user(user: &User, permissions: Permissions) -> Self {
        Self::of(user.identity(), Some(permissions), Some(user))
    }

    /// Creates an identity that may do everything until its access is [withdrawn](Self::withdraw).
    /// Its permissions cannot be changed, and checking them costs nothing.
    pub fn everything(name: &str) -> Self {
        Self::of(name, None, None)
    }

    fn of(name: &str, permissions: Option<Permissions>, user: Option<&User>) -> Self {
        let inbox_prefix = user.map_or_else(
            || inboxes::prefix_of(name),
            |user| user.inbox_prefix().into(),
        );
        let compile =
            |permissions| CompiledPermissions::of_identity(permissions, &inbox_prefix, user);
        let rules = permissions.map(compile).map(ArcSwap::from_pointee);
        Self(Some(Arc::new(AccessState {
            name: name.into(),
            role: Mutex::default(),
            rules,
            holders: Mutex::default(),
            user: user.cloned(),
            inbox_prefix,
        })))
    }

    /// Gives all sessions of the identity these permissions at once.
    ///
    /// When this returns, the subscriptions that are no longer allowed have ended, and
    /// [`Session::disallowed`](crate::Session::disallowed) reports them. Workers lose the jobs on which they may
    /// no longer work. The call takes time for
    /// each subscription of each session. It does not change an access to
    /// [everything](Self::everything).
    pub fn change(&self, permissions: Permissions) {
        let Some(identity) = &self.0 else { return };
        let Some(rules) = &identity.rules else { return };
        rules.store(Arc::new(CompiledPermissions::of_identity(
            permissions,
            &identity.inbox_prefix,
            self.user(),
        )));
        for holder in identity.holders() {
            holder.review();
        }
    }

    /// Names the role that the [`Sender`] of further messages shows. It changes no
    /// permissions. The default access has no role.
    pub fn set_role(&self, role: &str) {
        let Some(identity) = &self.0 else { return };
        *identity.role.lock() = role.into();
        for holder in identity.holders() {
            holder.update_sender();
        }
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        let identity = self.0.as_ref();
        identity.is_some_and(|identity| **identity.role.lock() == *role)
    }

    /// Returns the sender of the messages that an agent with this access publishes now.
    pub(crate) fn sender(&self, node: &NodeId, agent: Option<&AgentName>) -> Sender {
        let role = self.0.as_ref().map(|identity| identity.role.lock().clone());
        let names = [
            agent.map_or("", AgentName::as_str),
            self.name(),
            &role.unwrap_or_default(),
        ];
        Sender::new(node, names.map(str::as_bytes))
    }

    /// Ends all sessions of the identity ([`RecvError::Withdrawn`](crate::errors::RecvError::Withdrawn))
    /// and lets it open no more. The default access cannot be withdrawn.
    pub fn withdraw(&self) {
        let Some(identity) = &self.0 else { return };
        identity.holders.lock().withdrawn = true;
        for holder in identity.holders() {
            holder.withdraw();
        }
    }

    /// Returns whether both are the same access, and not only two with equal permissions.
    pub fn is_same(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(identity), Some(other)) => Arc::ptr_eq(identity, other),
            (None, None) => true,
            _ => false,
        }
    }

    /// Returns whether the access was withdrawn.
    pub fn is_withdrawn(&self) -> bool {
        let identity = self.0.as_ref();
        identity.is_some_and(|identity| identity.holders.lock().withdrawn)
    }

    /// Returns the current rules; none if everything is allowed.
    pub(super) fn rules(&self) -> Option<Guard<Arc<CompiledPermissions>>> {
        Some(self.0.as_ref()?.rules.as_ref()?.load())
    }

    /// Returns the name of the identity. The default access has none.
    pub fn name(&self) -> &str {
        self.0.as_ref().map_or("", |identity| &identity.name)
    }

    /// Returns the user, if this is the [access of one](Self::of_user).
    pub fn user(&self) -> Option<&User> {
        self.0.as_ref()?.user.as_ref()
    }

    /// Returns the beginning of the reply inboxes that belong to the identity. An access that may do everything has none.
    pub fn inbox_prefix(&self) -> Option<&str> {
        let identity = self
            .0
            .as_ref()
            .filter(|identity| identity.rules.is_some())?;
        Some(&identity.inbox_prefix)
    }

    /// Returns the name of a reply inbox below the [identity's prefix](Self::inbox_prefix). If a request names this as
    /// its reply topic, the answer reaches the identity's subscriptions to `inbox`, and otherwise only
    /// [auditors](Permissions::audit). Returns none for any other topic, and if the access has no prefix.
    pub fn private_inbox(&self, inbox: &Topic) -> Option<Topic> {
        inboxes::with_prefix(inbox.as_str(), self.inbox_prefix()?)
    }

    /// Like [`private_inbox`](Self::private_inbox), for a subscription.
    pub(crate) fn private_inboxes(&self, pattern: &Pattern) -> Option<Pattern> {
        inboxes::with_prefix(pattern.as_str(), self.inbox_prefix()?)
    }

    /// Returns the owner of the account that this access is charged to. For the default access, the name is
    /// empty.
    pub(crate) fn owner(&self) -> Owner {
        match self.user() {
            Some(user) => Owner::User(user.identity().into()),
            None => Owner::Identity(self.name().into()),
        }
    }

    /// Returns the identity's limit on concurrent reads of streams. The same limit applies to its open
    /// assured messages.
    pub(crate) fn pending_max(&self) -> usize {
        self.user().map_or(usize::MAX, |_| PENDING_MAX)
    }

    /// Returns the bytes that the memberships of one session may have, if the node allows `max`.
    pub(crate) fn membership_bytes_max(&self, max: usize) -> usize {
        self.user().map_or(max, |_| max.min(MEMBERSHIP_BYTES_MAX))
    }

    /// Returns whether a session with this access is open. The default access does not count its sessions.
    pub fn has_sessions(&self) -> bool {
        let identity = self.0.as_ref();
        identity.is_some_and(|identity| !identity.holders.lock().open.is_empty())
    }

    /// Returns how many sessions the identity may have on this node, if its role limits them.
    pub fn sessions_max(&self) -> Option<usize> {
        Some(self.rules()?.permissions.sessions_max?.get())
    }

    /// Reserves a slot for one more session. The caller has to [fill](SessionSlot::fill) it. The
    /// default access needs no slots and returns none.
    pub(crate) fn reserve_slot(&self) -> Result<Option<SessionSlot>, OpenError> {
        let Some(identity) = &self.0 else {
            return Ok(None);
        };
        let mut holders = identity.holders.lock();
        if holders.withdrawn {
            return Err(OpenError::Withdrawn);
        }
        holders.last += 1;
        let number = holders.last;
        holders.open.insert(number, None);
        Ok(Some(SessionSlot {
            identity: Arc::clone(identity),
            number,
        }))
    }
}

impl AccessState {
    fn holders(&self) -> Vec<Arc<dyn Holder>> {
        let holders = self.holders.lock();
        let open = holders.open.values().flatten();
        open.filter_map(Weak::upgrade).collect()
    }
}

impl SessionSlot {
    /// Gives the slot to this session. Returns false if the access was withdrawn meanwhile: the
    /// caller then has to end the session.
    pub(crate) fn fill(&self, holder: Arc<dyn Holder>) -> bool {
        let mut holders = self.identity.holders.lock();
        let holder = Some(Arc::downgrade(&holder));
        holders.open.insert(self.number, holder);
        !holders.withdrawn
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        self.identity.holders.lock().open.remove(&self.number);
    }
}

/// Checks of what an identity may see of the cluster, and change in it.
impl Access {
    /// Checks for one right of each group, and counts and logs a refusal.
    pub(crate) fn authorise(
        &self,
        needs: &[&[Right]],
        target: Option<Target<'_>>,
        counters: &Counters,
    ) -> Result<(), Denied> {
        let Some(Err(denied)) = self.rules().map(|rules| rules.check(needs, target)) else {
            return Ok(());
        };
        denied.count(counters);
        let subject = target.map(|on| display(on.topics));
        info!(identity = self.name(), subject, "refused: {denied}");
        Err(denied)
    }

    /// Like [`authorise`](Self::authorise), but a refusal is neither counted nor logged.
    pub(crate) fn permits(&self, needs: &[&[Right]], target: Target<'_>) -> Result<(), Denied> {
        self.rules()
            .map_or(Ok(()), |rules| rules.check(needs, Some(target)))
    }

    /// Checks whether an identity in the scope `home` may see `scope`, or all scopes if that is
    /// none.
    pub(crate) fn sees(
        &self,
        home: &Scope,
        scope: Option<&Scope>,
        counters: &Counters,
    ) -> Result<(), Denied> {
        let is_shown = match self.sight() {
            Visibility::Everything => true,
            Visibility::Scope => scope == Some(home),
            Visibility::Nothing => false,
        };
        self.check(is_shown, counters, Denied::See)
    }

    /// Like [`sees`](Self::sees), for the members of these topics only.
    pub(crate) fn sees_members(
        &self,
        home: &Scope,
        scope: &Scope,
        topics: &Pattern,
        counters: &Counters,
    ) -> Result<(), Denied> {
        if self.user().is_none() {
            return self.sees(home, Some(scope), counters);
        }
        let target = Target::of(topics);
        let is_shown = scope == home && self.permits(&[&[Right::ViewMembers]], target).is_ok();
        self.check(is_shown, counters, Denied::See)
    }

    /// Whether the identity's permissions let it publish on this topic.
    pub fn may_publish(&self, topic: &Topic) -> bool {
        self.rules().is_none_or(|rules| rules.publishes(topic))
    }

    /// Returns how much of the cluster the identity may see.
    pub fn sight(&self) -> Visibility {
        let rules = self.rules();
        rules.map_or(Visibility::Everything, |rules| rules.permissions.sight)
    }

    /// Checks whether an identity in the scope `home` may publish in `scope`. An unrestricted one
    /// may publish in every scope, any other only in its own.
    pub(crate) fn enters(
        &self,
        home: &Scope,
        scope: &Scope,
        counters: &Counters,
    ) -> Result<(), Denied> {
        let is_open = home == scope || self.rules().is_none();
        self.check(is_open, counters, Denied::Scope)
    }

    pub(crate) fn describes(&self, topic: &Topic, counters: &Counters) -> Result<(), Denied> {
        let rules = self.rules();
        let describes = rules
            .is_none_or(|rules| !rules.permissions.describes_nothing && rules.publishes(topic));
        self.check(describes, counters, Denied::Describe)
    }

    /// Counts and logs an action that is not allowed, or whose access was withdrawn.
    fn check(&self, is_allowed: bool, counters: &Counters, action: Denied) -> Result<(), Denied> {
        if is_allowed && !self.is_withdrawn() {
            return Ok(());
        }
        action.count(counters);
        info!(identity = self.name(), "refused: {action}");
        Err(action)
    }
}
