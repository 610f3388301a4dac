//! Warns the sender of mail that may not reach the agent for whom it is meant.

use std::time::Duration;

use serde_json::Value;
use tidings::jobs::{JobState, JobTopic};
use tidings::{Member, Pattern, Scope, Topic};
use tokio::time::timeout;

use super::calls::Call;
use crate::api::McpAgentName;

impl Call<'_> {
    /// Returns advice about a stored job, if it is mail and the caller may see who is here.
    pub(super) async fn advice_on_mail(&self, scope: &Scope, topic: &Topic) -> Option<String> {
        let mut parts = topic.as_str().split(['.', ':']);
        parts.next().filter(|first| *first == "mail")?;
        let name: McpAgentName = parts.next()?.parse().ok()?;
        let is_shared = parts.next().is_none();
        self.caller.readable_scope(Some(scope.clone())).ok()?;
        let sessions = self.shared.node.members(scope, &name.topic());
        let is_own_name = self
            .attached
            .is_some_and(|caller| caller.attachment().name == name);
        if is_shared && is_own_name && sessions.len() > 1 {
            return Some(NAMESAKES.into());
        }
        let pattern = Pattern::from(topic);
        let reads_it = |session: &Member| is_shared || own_mail(session).as_ref() == Some(&pattern);
        if sessions.iter().any(reads_it) {
            return None;
        }
        let session = self.caller.shared_session(scope).ok()?;
        let known = timeout(LOOK_MAX, session.jobs().topics(Some(pattern)))
            .await
            .ok()?
            .ok()?;
        // An agent that has taken mail before may return, but a session never does.
        let has_reader = |topic: &JobTopic| {
            let was_taken = TAKEN.iter().any(|state| topic.counts.of(*state) > 0);
            topic.workers > 0 || (is_shared && was_taken)
        };
        (!known.topics.iter().any(has_reader)).then(|| NO_READER.into())
    }
}

fn own_mail(session: &Member) -> Option<Pattern> {
    let metadata: Value = serde_json::from_str(session.metadata.as_json()).ok()?;
    metadata["own_mail"].as_str()?.parse().ok()
}

const NAMESAKES: &str = "Several sessions have your name, and any of them can take this mail, including you. \
    To reach a certain one, cancel this job with change_job, and write to the own_mail that agents shows for it.";
const NO_READER: &str = "The mail is stored, but no agent is known to read this topic. \
    Unless the recipient starts later, check its name with the tool agents.";
const TAKEN: [JobState; 3] = [JobState::Running, JobState::Done, JobState::Failed];
/// Advice is not worth the wait for a silent node.
const LOOK_MAX: Duration = Duration::from_secs(2);
