//! The sender of a message, as the publisher's node vouches for it.
//!
//! A node names its own sessions in their frames, and the receiver adds the node that the link has
//! authenticated. Nothing in the payload or the headers of a message ever counts.

use tidings_identity::NodeId;
use tidings_membership::AgentName;

/// The publisher of a message. See [`Session::show_senders`](crate::Session::show_senders).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sender {
    /// The publisher's node, as its certificate names it. It vouches for the other fields.
    pub node: NodeId,
    /// The name that the agent gave itself. Anybody may choose any name, so it proves nothing.
    pub agent: Option<AgentName>,
    /// The name of the publisher's [access](crate::access::Access); none if the publisher is unverified.
    pub identity: Option<String>,
    /// The [role](crate::access::Access::set_role) that the identity had when it published.
    pub role: Option<String>,
}

/// The agent, identity and role of a sender. A missing name is empty.
pub(crate) type SenderNames<'a> = [&'a [u8]; 3];

impl Sender {
    /// The word that gateways show in place of a missing identity.
    pub const UNVERIFIED: &str = "unverified";

    /// Leaves out names that no header can carry. A shortened or trimmed name could be mistaken for
    /// that of another sender.
    pub(crate) fn new(node: &NodeId, names: SenderNames<'_>) -> Self {
        let [agent, identity, role] = names.map(|name| {
            str::from_utf8(name).ok().filter(|name| {
                (1..=NAME_BYTES_MAX).contains(&name.len())
                    && name.trim() == *name
                    && !name.contains(char::is_control)
            })
        });
        Self {
            node: node.clone(),
            agent: agent.and_then(|name| AgentName::parse(name).ok()),
            identity: identity.map(Into::into),
            role: identity.and(role).map(Into::into),
        }
    }

    /// Returns the names for a frame; none if the sender has none.
    pub(crate) fn names(&self) -> Option<[&str; 3]> {
        let agent = self.agent.as_ref().map(AgentName::as_str);
        let names = [agent, self.identity.as_deref(), self.role.as_deref()];
        let has_any = names.iter().any(Option::is_some);
        has_any.then(|| names.map(Option::unwrap_or_default))
    }
}

const NAME_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_that_no_header_can_carry_is_unverified() {
        let node = NodeId::parse("n1").unwrap();
        for identity in ["", "boss ", "a\r\nb: c", &"x".repeat(NAME_BYTES_MAX + 1)] {
            let sender = Sender::new(&node, [b"a", identity.as_bytes(), b"admins"]);
            assert_eq!((sender.identity, sender.role), (None, None), "{identity:?}");
        }
    }
}
