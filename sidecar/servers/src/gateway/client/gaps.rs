//! A client's subscription to reports of lost messages.

use tidings::{Headers, Message, Pattern, Topic};

use super::pending_requests::AnswerTarget;
use super::{Client, GAPS};
use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::reply;

impl Client {
    pub(super) fn subscribe_to_gaps(
        &mut self,
        queue: Option<&str>,
        sid: &str,
    ) -> Result<(), ClientError> {
        if !self.may_listen_to_gaps() {
            return Err(ClientError::subscribe_denied(GAPS, queue));
        }
        self.end_gaps();
        self.gaps = Some(sid.into());
        self.follow_gaps();
        Ok(())
    }

    /// Applies changed permissions to the subscription.
    pub(super) fn review_gaps(&mut self) {
        let Some(sid) = &self.gaps else {
            return;
        };
        if self.may_listen_to_gaps() {
            return self.follow_gaps();
        }
        self.report(&ClientError::subscription_ended(GAPS, sid));
        self.end_gaps();
    }

    pub(super) fn end_gaps(&mut self) {
        self.gaps = None;
        self.requests.end(&AnswerTarget::Gaps);
    }

    /// Reports lost messages. Returns false if the client has no subscription for that.
    pub(super) fn report_gap(&mut self, gap: String) -> bool {
        let Some(sid) = &self.gaps else {
            return false;
        };
        let topic = Topic::parse(GAPS).expect("it is a topic");
        let headers = Headers::from_block("NATS/1.0 100 Gap\r\n\r\n".into());
        let report = Message::new(topic, gap).with_headers(headers);
        reply::message(&mut self.out, sid, &report, "", self.options.headers);
        true
    }

    fn may_listen_to_gaps(&self) -> bool {
        let gaps = Pattern::parse(GAPS).expect("it is a topic");
        self.session.may_listen(&gaps).is_ok()
    }

    /// Starts or stops reports of gaps between nodes, which need the permission to see the nodes. A
    /// client always learns of messages that it missed itself.
    fn follow_gaps(&mut self) {
        // Users never see the nodes, and a check would log a refusal for each of them.
        if self.login.is_some() || self.session.sees(Some(self.session.scope())).is_err() {
            self.requests.end(&AnswerTarget::Gaps);
        } else if !self.requests.has(&AnswerTarget::Gaps) {
            self.requests.watch_gaps(&self.context);
        }
    }
}
