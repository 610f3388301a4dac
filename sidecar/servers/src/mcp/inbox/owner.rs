use serde::{Deserialize, Serialize};

use crate::auth::AcceptedToken;
use crate::callers::caller::Caller;

/// Whom an inbox belongs to, or who asks for one. A call acts with the rights of the inbox, so the caller must have the
/// same rights, whichever node has authenticated it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// `None` on a node without identities.
    identity: Option<String>,
    /// The [grant](AcceptedToken::grant) of a signed token, because the tokens of one user may differ in their rights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grant: Option<String>,
}

impl Owner {
    pub(crate) fn of(caller: &Caller) -> Self {
        Self {
            identity: caller.identity(),
            grant: caller.token.as_ref().map(AcceptedToken::grant),
        }
    }
}
