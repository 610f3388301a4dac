use std::collections::HashMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tidings::errors::SubscribeError;
use tidings::{MemberId, Pattern, Session, SubscribeOptions};

use crate::api::McpAgentName;

/// The state of an inbox that belongs to a connection, and so does not expire.
#[derive(Debug)]
pub(crate) struct Attachment {
    pub(crate) name: McpAgentName,
    /// The topic of the mail that other sessions with the name do not take.
    pub(crate) own_mail: Option<Pattern>,
    /// Whether the agent had another inbox before this one.
    pub(crate) is_resumed: bool,
    /// Whether the agent has yet to be told that the claims of its earlier inbox have ended.
    pub(crate) needs_warning: AtomicBool,
    /// The handle of the inbox with the rest of the agent's last long answer.
    pub(crate) long_answer: Mutex<Option<String>>,
    /// The limit on a session's subscriptions bounds this.
    members: Mutex<HashMap<Pattern, MemberId>>,
}

impl Attachment {
    pub(crate) fn new(name: McpAgentName, own_mail: Option<Pattern>, is_resumed: bool) -> Self {
        Self {
            name,
            own_mail,
            is_resumed,
            needs_warning: AtomicBool::new(is_resumed),
            long_answer: Mutex::default(),
            members: Mutex::default(),
        }
    }

    /// Subscribes to all patterns or to none. Each subscription replaces an earlier one to its
    /// pattern, because models repeat calls, and would then get every message twice.
    pub(crate) fn subscribe(
        &self,
        session: &Session,
        patterns: &[Pattern],
        options: &SubscribeOptions,
    ) -> Result<(), SubscribeError> {
        let mut added = Vec::new();
        for pattern in patterns {
            match session.subscribe_with(pattern, options.clone()) {
                Ok(member) => added.push(member),
                Err(error) => {
                    session.unsubscribe_many(added);
                    return Err(error);
                }
            }
        }
        let mut members = self.members.lock();
        let added = patterns.iter().cloned().zip(added);
        let replaced = added.filter_map(|(pattern, member)| members.insert(pattern, member));
        session.unsubscribe_many(replaced);
        Ok(())
    }

    /// Ends the subscriptions to these patterns, if there are any.
    pub(crate) fn unsubscribe(&self, session: &Session, patterns: &[Pattern]) {
        let mut members = self.members.lock();
        session.unsubscribe_many(
            patterns
                .iter()
                .filter_map(|pattern| members.remove(pattern)),
        );
    }
}
