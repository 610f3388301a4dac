//! The resources for which a node has refused something.

use super::owner::Owner;
use super::resource::Resource;

/// A resource for which the node has recently refused something.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortage {
    /// The resource.
    pub resource: Resource,
    /// The owner that held the most of it, and that amount. None if no account of this node held any.
    pub largest: Option<(Owner, usize)>,
    pub(super) things: &'static str,
    pub(super) remedy: &'static str,
}

impl Shortage {
    /// Returns the name of the identity that held the most, unless that client has no identity.
    pub fn identity(&self) -> Option<&str> {
        self.largest.as_ref()?.0.identity()
    }

    /// Says what has happened, and who holds the most.
    pub fn problem(&self) -> String {
        let problem = format!("this node has had no room for {}", self.things);
        match &self.largest {
            Some((owner, amount)) => format!("{problem}, and {owner} holds the most ({amount})"),
            None => problem,
        }
    }

    /// Says what to do.
    pub fn remedy(&self) -> &'static str {
        self.remedy
    }
}
