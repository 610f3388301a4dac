use crate::{Pattern, Scope};

/// Selects the memberships that a watch reports.
///
/// Every watch reports gaps, and nodes that go up or down, because these
/// explain changes of memberships.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum WatchFilter {
    /// All memberships.
    #[default]
    Everything,
    /// No memberships, only nodes and gaps.
    Nodes,
    /// The memberships in this scope.
    Scope(Scope),
    /// The memberships in this scope that could receive a message on a topic that this pattern
    /// matches. For a topic, these are all members that a broadcast reaches, including those with
    /// wildcards. For `a.*` they include the members of `a.b`, `a.*` and `>`.
    Topic(Scope, Pattern),
    /// The memberships, in all scopes, whose topic or pattern begins with this text.
    Prefix(&'static str),
}

impl WatchFilter {
    /// Whether memberships of this topic or pattern are reported.
    pub fn has(&self, scope: &Scope, pattern: &Pattern) -> bool {
        match self {
            Self::Everything => true,
            Self::Nodes => false,
            Self::Prefix(prefix) => pattern.as_str().starts_with(prefix),
            Self::Scope(watched) => watched == scope,
            Self::Topic(watched, topic) => watched == scope && topic.overlaps(pattern),
        }
    }
}
