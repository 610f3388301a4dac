//! The implementations of the tools for jobs.

use std::fmt::Display;
use std::time::Duration;

use rmcp::model::JsonObject;
use tidings::jobs::{Due, JobOptions, JobState};
use tidings::{Pattern, Scope};
use tokio::time::{Instant, sleep};

use super::calls::{Call, WAIT_SECONDS_MAX};
use crate::mcp::format::job_arguments::{
    GetJobArguments, ReportJobArguments, SubmitJobArguments, TakeJobArguments,
};
use crate::mcp::format::job_results::{
    JobResult, ReportJobResult, SubmitJobResult, TakeJobResult, utc,
};
use crate::mcp::format::parsing::{build_message, check_range, parse_argument, parse_optional};
use crate::mcp::format::tool_error::ToolError;
use crate::mcp::inbox::taken_jobs::{Pickup, WAIT_MIN};
use crate::mcp::shared::FoundInbox;
use crate::operations::context::Context;
use crate::operations::definition::Request;
use crate::operations::jobs::{GetJob, RequestWait};
use crate::submission::job_times::{JobTimes, SCHEDULE_HAS_NO_END};

impl Call<'_> {
    pub(super) async fn submit_job(&self, given: JsonObject) -> Result<SubmitJobResult, ToolError> {
        let (mut given, mut options) = SubmitJobArguments::parse(given)?;
        self.continue_trace(&mut given.headers);
        set_times(&mut options, &given, self.shared.node.unix_time())?;
        let message = build_message(&given.topic, given.payload, given.encoding, &given.headers)?;
        let scope = self.publish_scope(given.scope)?;
        // An agent that cannot wait is refused before its job is stored.
        let wait = job_wait(given.wait_seconds)?;
        let borrow = |_| Context::of_caller(self.caller).jobs_for_long(Some(scope.clone()));
        let jobs = wait.map(borrow).transpose()?;
        let session = self.caller.shared_session(&scope)?;
        let submitter = self.attached_session(&scope).unwrap_or(&session);
        let topic = message.topic.clone();
        let stored = submitter.submit(message, &options);
        drop(session);
        let receipt = stored.await?;
        let mut result = SubmitJobResult {
            id: receipt.id,
            copies: receipt.copies,
            memory_only: receipt.copies_on_disk == 0,
            duplicate: receipt.is_duplicate,
            due: None,
            next_runs: Vec::new(),
            job: None,
            hint: self.advice_on_mail(&scope, &topic).await,
        };
        if options.due.is_some() || options.schedule.is_some() {
            self.add_times(&scope, &mut result).await;
        }
        let Some((jobs, wait)) = jobs.zip(wait) else {
            return Ok(result);
        };
        // The job is stored, so the agent gets its id even if the wait fails.
        let job = self.with_progress(jobs.ended_or_after(receipt.id, wait.get()));
        let job = job.await.ok().and_then(Result::ok);
        match job.filter(|job| job.state.has_ended()) {
            Some(job) => {
                result.job = Some(JobResult::with_content(&job));
                result.hint = None;
            }
            None => {
                let advice = result.hint.map(|advice| advice + " ");
                result.hint = Some(advice.unwrap_or_default() + NOT_ENDED);
            }
        }
        Ok(result)
    }

    /// Adds the times of a job to its receipt, so that a model can check how its words were understood.
    async fn add_times(&self, scope: &Scope, result: &mut SubmitJobResult) -> Option<()> {
        let session = self.caller.shared_session(scope).ok()?;
        let job = session.jobs().get(result.id).await.ok()?;
        result.due = job.due.map(utc);
        result.next_runs = job.next_runs().take(3).map(utc).collect();
        let warnings = job.schedule?.warnings().into_iter();
        let warnings = warnings.map(|warning| format!("Check the schedule: {warning}."));
        let pause = (job.state == JobState::Cancelled).then(|| STAYS_PAUSED.into());
        let hints = warnings.chain(pause).chain(result.hint.take());
        result.hint = hints.reduce(|all, hint| format!("{all} {hint}"));
        Some(())
    }

    pub(super) async fn take_job(
        &self,
        given: TakeJobArguments,
    ) -> Result<TakeJobResult, ToolError> {
        check_range("wait_seconds", given.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
        let pattern: Pattern = parse_argument("topic", &given.topic)?;
        let Some(handle) = given.inbox.filter(|handle| !handle.is_empty()) else {
            return self.open_for_jobs(&pattern, given.agent, given.scope);
        };
        let inbox = self.inbox(&handle, ToolError::unknown_job_inbox)?;
        let mut pickup = inbox.pick_up_job(&pattern).await?;
        let own_mail = self.own_mail_beside(&pattern);
        if let Some(own_mail) = own_mail.filter(|_| pickup.is_empty()) {
            pickup = inbox.pick_up_job(own_mail).await?;
        }
        // News of a stopped job does not wait, because the agent may still be working on it.
        if pickup.is_empty() {
            let until = Instant::now() + Duration::from_secs(given.wait_seconds).max(WAIT_MIN);
            let taking = inbox.take_either(&pattern, own_mail, until);
            pickup = match given.wait_seconds {
                0 => self.with_progress(taking).await??,
                _ => self.wait_for_inbox(taking).await?,
            };
        }
        Ok(TakeJobResult {
            inbox: handle,
            hint: self.advice(&pickup),
            job: pickup.job,
        })
    }

    /// Returns the topic of the session's own mail, if the agent asks for the mail of its name.
    fn own_mail_beside(&self, pattern: &Pattern) -> Option<&Pattern> {
        let attachment = self.attached?.attachment();
        attachment
            .own_mail
            .as_ref()
            .filter(|_| *pattern == attachment.name.mail())
    }

    /// Opens an inbox, and takes no job yet. If this result were lost, the agent could not reach
    /// that job again.
    fn open_for_jobs(
        &self,
        pattern: &Pattern,
        agent: Option<String>,
        scope: Option<String>,
    ) -> Result<TakeJobResult, ToolError> {
        let (agent, scope) = (self.agent_name(agent)?, self.publish_scope(scope)?);
        let (handle, inbox) = self.shared.inboxes.open(self.caller, scope, agent)?;
        if let Err(denied) = inbox.session.may_work(pattern) {
            self.shared.inboxes.end(&handle.secret);
            return Err(denied.into());
        }
        Ok(TakeJobResult {
            inbox: handle.to_string(),
            job: None,
            hint: "This is your new inbox. Now call take_job again with this inbox to get a job."
                .into(),
        })
    }

    fn advice(&self, pickup: &Pickup) -> String {
        let stopped = pickup.stopped.iter().take(STOPS_TOLD_MAX);
        let stopped: String = stopped
            .map(|(id, reason)| format!("Stop working on job {id}, because {reason}. "))
            .collect();
        if pickup.job.is_none() && self.attached.is_some() {
            return format!("{stopped}No job is waiting.");
        }
        if pickup.job.is_none() {
            return format!(
                "{stopped}No job has arrived. Call take_job again. To wait longer, set wait_seconds, \
                 up to {WAIT_SECONDS_MAX} and below the time after which your host gives up a call."
            );
        }
        let whose = match pickup.is_repeated {
            true => "You took this job earlier, and have not reported its end.",
            false => "This job is now yours.",
        };
        if self.attached.is_some() {
            return format!(
                "{stopped}{whose} Call report_job when you have finished it, and then take_job for the next one."
            );
        }
        let seconds = self.shared.config.inbox_expiry.get().as_secs_f64();
        format!(
            "{stopped}{whose} Call report_job when you have finished it. Until then, report progress \
             at least every {seconds} s, or your inbox ends and the job goes to another worker."
        )
    }

    pub(super) async fn report_job(
        &self,
        given: ReportJobArguments,
    ) -> Result<ReportJobResult, ToolError> {
        match self.inbox(&given.inbox, ToolError::unknown_job_inbox)? {
            FoundInbox::Here(_, inbox) => inbox.report_job(given)?,
            FoundInbox::Elsewhere(inbox) => inbox.report_job(given).await?,
        }
        Ok(ReportJobResult { accepted: true })
    }

    pub(super) async fn get_job(&self, given: GetJobArguments) -> Result<JobResult, ToolError> {
        let wait = job_wait(given.wait_seconds)?;
        let request = GetJob {
            id: given.id,
            scope: parse_optional("scope", given.scope)?,
            wait,
        };
        let context = Context::of_caller(self.caller);
        let job = match wait {
            Some(_) => self.with_progress(request.run(&context)).await??,
            None => request.run(&context).await?,
        };
        Ok(JobResult::in_full(&job, given.offset))
    }
}

/// Returns how long to wait for the end of a job, or `None` if the agent does not want to wait.
fn job_wait(seconds: u64) -> Result<Option<RequestWait>, ToolError> {
    check_range("wait_seconds", seconds, 0..=WAIT_SECONDS_MAX)?;
    convert(
        "wait_seconds",
        (seconds > 0).then(|| Duration::from_secs(seconds)),
    )
}

impl FoundInbox<'_> {
    async fn pick_up_job(&self, pattern: &Pattern) -> Result<Pickup, ToolError> {
        match self {
            Self::Here(_, inbox) => Ok(inbox.pick_up_job(pattern)),
            Self::Elsewhere(inbox) => inbox.pick_up_job(pattern).await,
        }
    }

    /// Takes one job of either pattern. The first has a head start, so that two waiting jobs do not
    /// arrive together, of which one would have to go back.
    async fn take_either(
        &self,
        first: &Pattern,
        second: Option<&Pattern>,
        until: Instant,
    ) -> Result<Pickup, ToolError> {
        let of_second = async {
            sleep(WAIT_MIN / 5).await;
            self.take_job(second?, until).await.ok()
        };
        tokio::select! {
            pickup = self.take_job(first, until) => pickup,
            Some(pickup) = of_second => Ok(pickup),
        }
    }

    /// Waits for a job until `until`, and picks it up.
    async fn take_job(&self, pattern: &Pattern, until: Instant) -> Result<Pickup, ToolError> {
        loop {
            let wait = until.saturating_duration_since(Instant::now());
            match self {
                Self::Here(_, inbox) => inbox.await_job(pattern, wait).await?,
                Self::Elsewhere(inbox) => inbox.await_job(pattern, wait).await?,
            }
            let pickup = self.pick_up_job(pattern).await?;
            if !pickup.is_empty() || Instant::now() >= until {
                return Ok(pickup);
            }
        }
    }
}

/// Sets the due time and the schedule. Empty texts and zeros count as missing, because some models
/// fill in every argument.
fn set_times(
    options: &mut JobOptions,
    given: &SubmitJobArguments,
    now: Duration,
) -> Result<(), ToolError> {
    let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let time = |seconds: Option<u64>| {
        seconds
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs)
    };
    let times = JobTimes {
        after: convert("after_seconds", time(given.after_seconds))?,
        at: text(&given.at),
        at_text: None,
        name: text(&given.name),
        every: convert("every_seconds", time(given.every_seconds))?,
        cron: text(&given.cron),
        zone: text(&given.zone),
    };
    if times.is_timed() || times.name.is_some() {
        let applied = times.apply(options, now);
        applied.map_err(|error| ToolError(format!("Nothing was stored: {error}.")))?;
    }
    // A model often does not know today's date, and its reminder must not come at once for that.
    if matches!(options.due, Some(Due::At(due)) if due < now) && options.schedule.is_none() {
        let problem = format!("this time has passed. It is now {}", utc(now));
        return Err(ToolError::argument("at", problem));
    }
    if options.schedule.is_some() && given.wait_seconds > 0 {
        return Err(ToolError::argument("wait_seconds", SCHEDULE_HAS_NO_END));
    }
    Ok(())
}

fn convert<V, T: TryFrom<V, Error: Display>>(
    argument: &str,
    value: Option<V>,
) -> Result<Option<T>, ToolError> {
    let converted = value.map(T::try_from).transpose();
    converted.map_err(|error| ToolError::argument(argument, error))
}

const STAYS_PAUSED: &str =
    "The schedule stays paused. To resume it, call change_job with the action retry.";
const NOT_ENDED: &str = "The job is stored, but has not ended yet. Do not submit it again: call get_job with its id and wait_seconds.";
/// The number of stopped jobs that the advice of one result names. `report_job` tells of the others.
const STOPS_TOLD_MAX: usize = 4;
