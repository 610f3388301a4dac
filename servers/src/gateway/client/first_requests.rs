//! Requests of clients that are quicker than their node, which has just started.

use tidings::Topic;

use super::Client;
use crate::gateway::protocol::op::{Op, SERVICE_PREFIX};

impl Client {
    /// Whether to apply this operation later: a request on a topic without a known subscriber, while
    /// the node is still learning who subscribes on other nodes. Otherwise the client would be told
    /// that nobody listens. Its next operations wait, too, so that they keep their order.
    pub(in crate::gateway) fn postpones(&mut self, op: &Op<'_>) -> bool {
        let Op::Publish(publication) = op else {
            return false;
        };
        let wants_to_know = self.options.no_responders && publication.reply.is_some();
        if !wants_to_know || !self.session.is_joining() {
            return false;
        }
        let subject = publication.subject;
        let topic = Topic::parse(subject).ok();
        let topic = topic.filter(|_| !subject.starts_with(SERVICE_PREFIX));
        let Some((topic, known)) = topic.and_then(|topic| {
            let known = self.session.seek_subscriber(&topic)?;
            Some((topic, known))
        }) else {
            return false;
        };
        self.requests.hold(topic, known);
        true
    }

    /// Whether the client's next operation has to wait.
    pub(in crate::gateway) fn must_wait(&self) -> bool {
        self.has_backpressure || self.requests.holds_client()
    }
}
