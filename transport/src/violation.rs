use std::error::Error;

/// The reason why a [`Receive`](crate::Receive) refuses something from a peer. The peer learns it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Violation(Box<dyn Error + Send + Sync>);

impl Violation {
    /// Creates a violation with this reason.
    pub fn new(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(reason.into())
    }
}
