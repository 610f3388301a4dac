//! An agent whose inbox lives exactly as long as one HTTP response, which `tidings mcp serve` holds
//! open. The response also announces the jobs that wait for the agent.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::json;
use tidings::errors::SubscribeError;
use tidings::jobs::{JobFilter, JobId, JobInfo, JobState};
use tidings::{AgentName, Metadata, Pattern, ResumeKey, Sender, SubscribeOptions};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::format::tool_error::InboxError;
use super::inbox::agent_inbox::AgentInbox;
use super::inbox::attachment::Attachment;
use super::inbox::inbox_handle::InboxHandle;
use super::shared::Shared;
use crate::api::{AttachEvent, AttachRequest, AttachedWork, HistoryPlaces};
use crate::callers::caller::Caller;

/// Keeps an agent's inbox open. Dropping it ends the inbox, and gives its jobs back.
pub(crate) struct AttachedAgent {
    shared: Arc<Shared>,
    handle: InboxHandle,
    inbox: Arc<AgentInbox>,
    request: AttachRequest,
    stopping: CancellationToken,
    /// The work to resume before the first event is sent. `None` afterwards.
    earlier_work: Option<AttachedWork>,
    /// The place at which the agent's own topic begins, until the first event reports it.
    places: HistoryPlaces,
    next_look: Instant,
    last_notice: Option<Instant>,
    /// The jobs that were waiting at the last look, each with its number of attempts. There are at
    /// most [`JOBS_SEEN_MAX`] for each topic.
    known: HashSet<(JobId, u32)>,
}

impl AttachedAgent {
    pub(super) fn open(
        shared: &Arc<Shared>,
        caller: &Caller,
        mut request: AttachRequest,
        stopping: CancellationToken,
    ) -> Result<Self, InboxError> {
        let name = request.name.clone();
        let work = request.work.take();
        let history = request.history.take();
        let scope = caller.publish_scope(None).map_err(SubscribeError::from)?;
        let shown_name = match &request.sub_agent {
            Some(sub_agent) => AgentName::nearest(&format!("{name}/{sub_agent}")),
            None => Some(name.agent().clone()),
        };
        let (handle, inbox) = shared.inboxes.open(caller, scope, shown_name)?;
        let key = work.as_ref().and_then(|work| ResumeKey::new(&work.key));
        key.inspect(|key| inbox.session.set_resume_key(*key));
        request.jobs.retain(|pattern| *pattern != name.mail());
        request.jobs.insert(0, name.mail());
        // A role may allow only the mail that all sessions share.
        let own_mail = request.session.map(|session| name.mail_of_session(session));
        let own_mail = own_mail.filter(|topic| inbox.session.may_work(topic).is_ok());
        request.jobs.extend(own_mail.clone());
        let mut agent = Self {
            shared: Arc::clone(shared),
            handle,
            inbox,
            request,
            stopping,
            earlier_work: Some(work.unwrap_or_default()),
            places: HistoryPlaces::new(),
            next_look: Instant::now(),
            last_notice: None,
            known: HashSet::new(),
        };
        let session = &agent.inbox.session;
        for pattern in &agent.request.jobs {
            session.may_work(pattern).map_err(SubscribeError::from)?;
        }
        let metadata = json!({ "mail": name.mail(), "own_mail": own_mail });
        let metadata = Metadata::parse(&metadata.to_string());
        let options = SubscribeOptions {
            metadata: metadata.unwrap_or_default(),
            ..SubscribeOptions::default()
        };
        let attachment = || {
            Attachment::new(
                name.clone(),
                own_mail,
                agent.request.resumed,
                history.is_some(),
            )
        };
        let attachment = agent.inbox.attachment.get_or_init(attachment);
        attachment.needs_warning.fetch_and(key.is_none(), Relaxed);
        agent.places =
            attachment.subscribe(session, &[name.topic()], &options, history.as_deref())?;
        Ok(agent)
    }

    /// Waits for the next event. Returns `None` once the node stops, or the agent has lost its
    /// permission.
    pub(crate) async fn next_event(&mut self) -> Option<AttachEvent> {
        let stopping = self.stopping.clone();
        let next = async {
            if let Some(work) = self.earlier_work.take() {
                self.inbox.resume(&self.shared.node, work).await;
                let inbox = self.handle.to_string();
                let places = std::mem::take(&mut self.places);
                return Some(AttachEvent::Attached { inbox, places });
            }
            loop {
                sleep_until(self.next_look).await;
                let topic = self.request.name.topic();
                self.inbox.session.may_subscribe(&topic, None).ok()?;
                let topics = match self.may_announce() {
                    true => self.topics_with_new_jobs().await,
                    false => Vec::new(),
                };
                self.next_look = Instant::now() + self.look_interval();
                if !topics.is_empty() {
                    self.last_notice = Some(Instant::now());
                    return Some(AttachEvent::Waiting { topics });
                }
            }
        };
        stopping.run_until_cancelled(next).await?
    }

    /// An agent that has not reacted to a notice is busy, so further ones would only pile up.
    fn may_announce(&self) -> bool {
        let is_settled =
            |sent: Instant| sent.elapsed() >= NOTICE_PAUSE || self.inbox.is_used_since(sent);
        !self.request.wake_for.is_empty() && self.last_notice.is_none_or(is_settled)
    }

    /// Every look asks all nodes, so an agent looks less often in a larger cluster.
    fn look_interval(&self) -> Duration {
        let nodes = match self.request.wake_for.is_empty() {
            true => 1,
            false => self.shared.node.view().nodes().len(),
        };
        LOOK_INTERVAL_MIN.max(LOOK_INTERVAL_PER_NODE * nodes as u32)
    }

    /// Lists the waiting jobs, because a worker would take them from other agents and use up attempts.
    async fn topics_with_new_jobs(&mut self) -> Vec<Pattern> {
        let mut waiting = HashSet::new();
        let mut topics = Vec::new();
        for pattern in &self.request.jobs {
            let filter = JobFilter {
                pattern: Some(pattern.clone()),
                state: Some(JobState::Waiting),
                limit: JOBS_SEEN_MAX,
                ..JobFilter::default()
            };
            let page = self.inbox.session.jobs().list(filter).await;
            let mut jobs = page.map(|page| page.jobs).unwrap_or_default();
            jobs.retain(|job| job.due.is_none() && self.is_permitted(job));
            if jobs.iter().any(|job| self.is_new(job)) {
                topics.push(pattern.clone());
            }
            waiting.extend(jobs.iter().map(|job| (job.id, job.attempt)));
        }
        self.known = waiting;
        topics
    }

    fn is_permitted(&self, job: &JobInfo) -> bool {
        job.sender.as_ref().is_some_and(|sender| {
            let identity = sender.identity.as_deref().unwrap_or(Sender::UNVERIFIED);
            self.request.wake_for.iter().any(|name| name == identity)
        })
    }

    /// A job that the agent has released is not news, or the notice and the release would alternate.
    fn is_new(&self, job: &JobInfo) -> bool {
        !self.known.contains(&(job.id, job.attempt)) && !self.inbox.jobs.has_released(job.id)
    }
}

impl Drop for AttachedAgent {
    fn drop(&mut self) {
        if self.stopping.is_cancelled() {
            self.inbox.session.suspend();
        }
        self.shared.inboxes.end(&self.handle.secret);
    }
}

const LOOK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const LOOK_INTERVAL_PER_NODE: Duration = Duration::from_millis(100);
const NOTICE_PAUSE: Duration = Duration::from_secs(60);
const JOBS_SEEN_MAX: usize = 1_000;
