use serde::{Deserialize, Deserializer};
use tidings::config::{Count, MailboxConfig, Overflow};

/// Reads the bounds of a mailbox. A bound that is not given keeps the value in
/// `default`, which differs between clients, MCP inboxes and other sessions.
pub(crate) fn deserialize_with_defaults<'de, D: Deserializer<'de>>(
    deserializer: D,
    default: MailboxConfig,
) -> Result<MailboxConfig, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct GivenBounds {
        messages_max: Option<Count<1, 100_000_000>>,
        bytes_max: Option<Count<1, { isize::MAX as usize }>>,
        overflow: Option<Overflow>,
    }
    let given = GivenBounds::deserialize(deserializer)?;
    Ok(MailboxConfig {
        messages_max: given.messages_max.unwrap_or(default.messages_max),
        bytes_max: given.bytes_max.unwrap_or(default.bytes_max),
        overflow: given.overflow.unwrap_or(default.overflow),
    })
}
