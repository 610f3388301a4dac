//! The tools `claim` and `release`.

use std::time::Duration;

use tidings::Topic;
use tidings::claims::{ClaimError, ClaimReason};
use tokio::time::{Instant, sleep};

use super::calls::{Call, WAIT_SECONDS_MAX};
use crate::mcp::format::claims::{
    ClaimArguments, ClaimOutcome, ClaimResult, ReleaseArguments, ReleaseResult, claimed_topic,
};
use crate::mcp::format::parsing::check_range;
use crate::mcp::format::tool_error::ToolError;
use crate::mcp::shared::FoundInbox;

impl Call<'_> {
    pub(super) async fn claim(&self, given: ClaimArguments) -> Result<ClaimResult, ToolError> {
        check_range("wait_seconds", given.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
        let wait = Duration::from_secs(given.wait_seconds);
        let topic = claimed_topic(given.topic.as_deref(), given.path.as_deref())?;
        if let Some(handle) = given.inbox.filter(|handle| !handle.is_empty()) {
            return self.claim_for(handle, &topic, given.reason, wait).await;
        }
        let agent = self.agent_name(given.agent)?;
        let scope = self.publish_scope(given.scope)?;
        let (handle, _) = self.shared.inboxes.open(self.caller, scope, agent)?;
        let result = self
            .claim_for(handle.to_string(), &topic, given.reason, wait)
            .await;
        // An agent that tries again and again must not use up its inboxes.
        if !result.as_ref().is_ok_and(|result| result.outcome.held) {
            self.shared.inboxes.end(&handle.secret);
        }
        result
    }

    pub(super) async fn release(
        &self,
        given: ReleaseArguments,
    ) -> Result<ReleaseResult, ToolError> {
        let topic = claimed_topic(given.topic.as_deref(), given.path.as_deref())?;
        match self.inbox(&given.inbox, ToolError::unknown_claim_inbox)? {
            FoundInbox::Here(_, inbox) => Ok(inbox.release_topic(&topic)),
            FoundInbox::Elsewhere(inbox) => inbox.release_topic(&topic).await,
        }
    }

    /// The agent retries instead of joining the line, because a model that has moved on would not notice
    /// when its turn comes.
    async fn claim_for(
        &self,
        handle: String,
        topic: &Topic,
        reason: Option<ClaimReason>,
        wait: Duration,
    ) -> Result<ClaimResult, ToolError> {
        let inbox = self.inbox(&handle, ToolError::unknown_claim_inbox)?;
        let node = &self.shared.node;
        let until = Instant::now() + wait;
        let trying = async {
            loop {
                let reason = reason.clone();
                let outcome = match &inbox {
                    FoundInbox::Here(_, inbox) => {
                        inbox.claim_topic(node, topic, reason, ANSWER_MAX).await?
                    }
                    FoundInbox::Elsewhere(inbox) => {
                        inbox.claim_topic(topic, reason, ANSWER_MAX).await?
                    }
                };
                if outcome.held || Instant::now() >= until {
                    return Ok(outcome);
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        let outcome = match wait.is_zero() {
            true => self.with_progress(trying).await??,
            false => self.wait_for_inbox(trying).await?,
        };
        Ok(ClaimResult {
            topic: topic.to_string(),
            inbox: outcome.held.then_some(handle),
            hint: self.advice_on_claim(&outcome),
            outcome,
        })
    }

    fn advice_on_claim(&self, outcome: &ClaimOutcome) -> String {
        if !outcome.held {
            // Leave out the holder's reason: a model follows this advice, so it must not contain
            // text that another agent wrote.
            let mut holder = outcome.holder.clone();
            holder.iter_mut().for_each(|holder| holder.reason = None);
            let taken = ClaimError::Taken(holder);
            return format!(
                "Do not work on this, because {taken}. Do something else, call claim again with \
                 wait_seconds, or publish on the holder's topic to write to it."
            );
        }
        let advice = "The claim is yours. Call release when you have finished.";
        if self.attached.is_some() {
            return advice.into();
        }
        let seconds = self.shared.config.inbox_expiry.get().as_secs_f64();
        format!(
            "{advice} Until then, call claim or receive with this inbox at least every {seconds} s, \
             or you lose all its claims."
        )
    }
}

/// Longer than a node that has just started searches for its peers.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
