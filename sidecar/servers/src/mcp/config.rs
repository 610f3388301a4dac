use serde::{Deserialize, Deserializer, Serialize};
use tidings::config::{Count, MailboxConfig, Overflow, Time};

use crate::message_options::mailbox_bounds;

/// The configuration of the node's MCP server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct McpConfig {
    /// The maximum number of inboxes on the node, for all agents together. The
    /// last messages of topics, which resources show, count as inboxes. Default
    /// 1,000, from 1 to 1 million. A further inbox is refused with an error.
    pub inboxes_max: Count<1, 1_000_000>,
    /// The maximum number of inboxes for each identity, if
    /// there are identities. Default 100, from 1 to 1 million.
    pub inboxes_per_identity_max: Count<1, 1_000_000>,
    /// How long an inbox keeps its jobs and claims after the last `receive`, `take_job`, `report_job`,
    /// `claim` or `release`.
    /// Default 5 min, from 100 ms to a day. It may last up to a quarter longer.
    pub inbox_expiry: Time<100, 86_400_000>,
    /// The bounds of an inbox. Default 8,192 messages and 8 MiB. When
    /// it is full, the oldest messages are dropped. So an agent that
    /// thinks for long slows nobody, and finds the newest messages.
    #[serde(deserialize_with = "mailbox")]
    pub mailbox: MailboxConfig,
    /// The maximum number of resources that one client can listen to.
    /// Default 100, from 1 to 10,000. If a client asks for more, the
    /// first ones are accepted, and the acknowledgement names them.
    pub resources_per_listener_max: Count<1, 10_000>,
}

impl Default for McpConfig {
    fn default() -> Self {
        Self {
            inboxes_max: Count::of::<1_000>(),
            inboxes_per_identity_max: Count::of::<100>(),
            inbox_expiry: Time::of_ms::<300_000>(),
            mailbox: MailboxConfig {
                messages_max: Count::of::<8_192>(),
                bytes_max: Count::of::<{ 8 << 20 }>(),
                overflow: Overflow::DropOldest,
            },
            resources_per_listener_max: Count::of::<100>(),
        }
    }
}

fn mailbox<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MailboxConfig, D::Error> {
    mailbox_bounds::deserialize_with_defaults(deserializer, McpConfig::default().mailbox)
}
