use tidings::{OpenError, SubscribeError};

/// Why an inbox cannot be opened. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum InboxError {
    /// The node has the maximum number of inboxes.
    #[error(
        "this node has {max} inboxes, which is its limit (mcp.inboxes_max): unsubscribe from one that you do not need, or try again in some minutes"
    )]
    TooMany { max: usize },
    /// The identity has the maximum number of inboxes.
    #[error(
        "you have {max} inboxes, which is the limit (mcp.inboxes_per_identity_max): unsubscribe from one that you do not need, or try again in some minutes"
    )]
    TooManyOfIdentity { max: usize },
    /// The node refuses a new session.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node refuses the subscription.
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
}
