//! Chooses the recipients of the node's answer to a request.
//!
//! The caller names the reply topic. That must not let it publish more than it could by itself, and must
//! not let others read what only the caller may see.

use super::errors::BroadcastError;
use super::{Session, SessionState};
use crate::core::access::grant::Grant;
use crate::core::broker::Reach;
use crate::core::broker::receipt::Receipt;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::is_inbox;

impl Session {
    /// Delivers the node's answer to a request of the agent. For [gateways](crate::gateway).
    ///
    /// The session's own subscriptions get it. Other subscribers on this node get it only if the session may
    /// publish on its topic, and the answer then counts towards its rates. If a session has permissions, an
    /// answer on a reply inbox never reaches other subscribers of `_INBOX.>`, and nobody else at all if the
    /// session itself listens there.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast), but permission to subscribe to the topic is enough.
    pub fn answered_by_node(&self, mut answer: Message) -> Result<Receipt, BroadcastError> {
        let state = &*self.state;
        if let Some(grant) = &state.grant
            && !grant.subscribes(&(&answer.topic).into(), None)
        {
            grant.publish(&answer.topic)?;
        }
        state.check(&answer, &answer.payload)?;
        state.stamp(&mut answer);
        Ok(match &state.grant {
            Some(grant) => state.answer_within(grant, answer),
            None => state.broadcast_unchecked(answer, Reach::ThisNode),
        })
    }
}

impl SessionState {
    fn answer_within(&self, grant: &Grant, answer: Message) -> Receipt {
        let topic = answer.topic.clone();
        let may_publish = || grant.publishes(&topic) && self.take_rate(&topic).is_ok();
        let (is_listening, has_others) = {
            let routes = self.routes.read();
            let matching = routes.matching(&topic);
            let sessions = || matching.all_local().map(|subscriber| subscriber.session);
            (
                sessions().any(|id| id == self.id),
                sessions().any(|id| id != self.id),
            )
        };
        // NATS users also give each client a prefix such as `_INBOX_ann`.
        let is_private = is_inbox(&topic) || is_listening && topic.as_str().starts_with("_INBOX");
        match is_private {
            true if has_others && !is_listening && may_publish() => {
                self.send_unchecked(answer, |subscriber| subscriber.is_private)
            }
            false if has_others && may_publish() => {
                self.broadcast_unchecked(answer, Reach::ThisNode)
            }
            _ => self.send_unchecked(answer, |subscriber| subscriber.session == self.id),
        }
    }
}
