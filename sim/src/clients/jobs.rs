//! Submitters of jobs, workers, and clients that change, describe and hand over jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tidings::jobs::{Due, Job, JobFilter, JobId, JobInfo, JobOptions, JobState};
use tidings::{Inbox, Message, Node, Session, SessionOptions};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::journal::job_event::{Change, Description, JobEvent};
use crate::journal::{Journal, LinkEnd, TraceEvent};
use crate::plan::job_event::{Act, POSTPONEMENT, Submission, WorkerPlan};
use crate::task_group::TaskGroup;
use crate::{name, plan};

/// The time between two progress reports of a run.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two looks at the peers that a node reaches.
const REACH_INTERVAL: Duration = Duration::from_millis(100);

/// The clients of one node.
#[derive(Debug, Clone)]
pub(crate) struct JobClients {
    pub(crate) node: Node,
    pub(crate) host: usize,
    pub(crate) tasks: TaskGroup,
    pub(crate) journal: Journal,
    /// Cancelled when the simulation is about to end. From then on, workers finish every job at once.
    pub(crate) closing: CancellationToken,
}

/// The workers that a plan has started.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    /// By host and number, each with the token that ends its session.
    pub(crate) planned: BTreeMap<(usize, usize), (WorkerPlan, CancellationToken)>,
    /// Tells all workers that the simulation is about to end.
    pub(crate) closing: CancellationToken,
}

/// The payload of a job, which tells workers what to do.
#[derive(Debug, Serialize, Deserialize)]
struct Script {
    job: u32,
    work_ms: u64,
    acts: Vec<Act>,
}

impl JobClients {
    /// Submits jobs from a new session, without waiting for receipts in between.
    pub(crate) fn submit(&self, submission: &Submission) {
        let submitter = self.step();
        let Some((session, _inbox)) = self.open(Some(submitter)) else {
            return;
        };
        self.record(JobEvent::Submitted {
            submitter,
            submission: submission.clone(),
        });
        for job in submission.job..submission.job + submission.times {
            let script = Script {
                job,
                work_ms: submission.work_ms,
                acts: submission.acts.clone(),
            };
            let mut payload = serde_json::to_vec(&script).expect("a script is plain data");
            payload.resize(payload.len().max(submission.bytes), b' ');
            let delay = Duration::from_millis(submission.after_ms);
            let options = JobOptions {
                key: submission.keyed.then(|| job.to_string()),
                is_key_new: submission.is_key_new,
                serial: submission.serial.clone(),
                due: (!delay.is_zero()).then_some(Due::After(delay)),
                ..submission.options().expect("a plan's options were checked")
            };
            let message = Message::new(plan::topic(&submission.topic), payload);
            let receipt = session.submit(message, &options);
            let clients = self.clone();
            self.tasks.spawn(async move {
                clients.record(match receipt.await {
                    Ok(receipt) => JobEvent::Confirmed {
                        submitter,
                        job,
                        id: receipt.id,
                        copies: (receipt.copies, receipt.copies_on_disk),
                        is_duplicate: receipt.is_duplicate,
                    },
                    Err(error) => JobEvent::Refused {
                        submitter,
                        job,
                        code: error.code().into(),
                    },
                });
            });
        }
    }

    /// Starts a worker, whose session ends when `end` is cancelled.
    pub(crate) fn work(&self, plan: &WorkerPlan, end: CancellationToken) {
        let Some((session, inbox)) = self.open(None) else {
            return;
        };
        let Ok(mut jobs) = session.work(&plan::pattern(&plan.pattern), plan.slots) else {
            return;
        };
        let worker = self.step();
        self.record(JobEvent::WorkerStarted {
            worker,
            plan: plan.clone(),
        });
        let clients = self.clone();
        self.tasks.spawn(async move {
            while let Some(Ok(job)) = end.run_until_cancelled(jobs.next()).await {
                clients.begin(worker, job);
            }
            clients.record(JobEvent::WorkerEnded { worker });
            drop((session, inbox));
        });
    }

    fn begin(&self, worker: u64, job: Job) {
        if let Some((run, work, act)) = record_beginning(&self.journal, worker, &job) {
            self.tasks.spawn(self.clone().run(run, job, work, act));
        }
    }

    async fn run(self, run: u64, job: Job, work: Duration, act: Act) {
        let mut last_sign = Instant::now();
        let working = async {
            let until = Instant::now() + work;
            while Instant::now() < until {
                sleep(PROGRESS_INTERVAL.min(until - Instant::now())).await;
                if job.progress("working").is_ok() {
                    last_sign = Instant::now();
                }
            }
            if act == Act::Hang {
                std::future::pending::<()>().await;
            }
        };
        let outcome = tokio::select! {
            biased;
            reason = job.stopped() => Err(reason),
            () = self.closing.cancelled() => Ok(Act::Finish),
            () = working => Ok(act),
        };
        let act = match outcome {
            Ok(act) => answer(job, act, run).then_some(act),
            Err(reason) => {
                self.record(JobEvent::Stopped {
                    run,
                    reason: reason.into(),
                    silent_ms: last_sign.elapsed().as_millis() as u64,
                });
                // A real worker also takes a moment to stop, and its slot is not free until then.
                sleep(work.min(PROGRESS_INTERVAL)).await;
                drop(job);
                None
            }
        };
        self.record(JobEvent::Ended { run, act });
    }

    /// Changes a job, if its id is known.
    pub(crate) fn change(&self, job: u32, change: Change) {
        let id = self
            .journal
            .truth(|truth| truth.jobs.ids.get(&job).copied());
        let Some((id, session)) = id.zip(self.open(None)) else {
            return;
        };
        self.record(JobEvent::Changing { job, change });
        let clients = self.clone();
        self.tasks.spawn(async move {
            let (session, _inbox) = session;
            let changed = match change {
                Change::Cancel => session.jobs().cancel(id).await,
                Change::Retry => session.jobs().retry(id).await,
                Change::Delete => session.jobs().delete(id).await,
            };
            if changed.is_ok() {
                clients.record(JobEvent::Changed { job, change });
            }
        });
    }

    /// Hands the node's jobs over, and records the result.
    pub(crate) async fn hand_over(self, time: Duration) {
        let host = self.host;
        self.record(JobEvent::HandingOver { host });
        let report = self.node.hand_over_jobs(time).await.into();
        self.record(JobEvent::HandedOver { host, report });
    }

    /// Returns the number of jobs that the node lists, or none if it cannot list them.
    pub(crate) async fn count(&self, state: Option<JobState>) -> Option<usize> {
        let (session, _inbox) = self.open(None)?;
        let filter = JobFilter {
            state,
            limit: 1_000,
            ..Default::default()
        };
        Some(session.jobs().list(filter).await.ok()?.jobs.len())
    }

    /// Returns whether this node knows no job that is waiting or running. If a key has made two jobs
    /// during a partition, the list shows only one, although this node may hold the other.
    pub(crate) async fn have_all_ended(self) -> bool {
        let Some((session, _inbox)) = self.open(None) else {
            return false;
        };
        let filter = JobFilter {
            limit: 1_000,
            ..Default::default()
        };
        let page = session.jobs().list(filter).await;
        let has_ended = |job: &JobInfo| job.state.has_ended();
        let page = page.ok().filter(|page| page.unanswered.is_empty());
        let Some(page) = page.filter(|page| page.jobs.iter().all(has_ended)) else {
            return false;
        };
        let jobs = session.jobs();
        let described = join_all(page.jobs.iter().map(|job| jobs.get(job.id))).await;
        described.iter().flatten().all(has_ended)
    }

    /// Records how this node describes a job.
    pub(crate) async fn describe(self, job: u32, id: JobId) {
        let Some((session, _inbox)) = self.open(None) else {
            return;
        };
        let found = session.jobs().get(id).await;
        self.record(JobEvent::Described {
            host: self.host,
            job,
            answer: found.map(description).map_err(|error| error.code().into()),
        });
    }

    /// Records which peers the node reaches. A link that has been replaced may have been down for a
    /// moment, so its peer is left out once.
    pub(crate) async fn record_reach(self) {
        let mut links_before = BTreeMap::new();
        let mut recorded = (Vec::new(), false);
        loop {
            let nodes = self.node.nodes();
            let live = nodes.iter().filter(|node| node.live);
            let live: Vec<_> = live.filter_map(|node| name::host(&node.run.node)).collect();
            let links = LinkEnd::all_of(self.host, &self.node.links());
            let is_steady = |link: &&LinkEnd| {
                live.contains(&link.to) && links_before.get(&link.to).is_none_or(|old| old == *link)
            };
            let peers = links.iter().filter(is_steady).map(|link| link.to).collect();
            links_before = links.iter().map(|link| (link.to, *link)).collect();
            let reach = (peers, self.node.job_stats().is_store_failing);
            if reach != recorded {
                recorded = reach.clone();
                self.record(JobEvent::Reaches {
                    host: self.host,
                    peers: reach.0,
                    is_failing: reach.1,
                });
            }
            sleep(REACH_INTERVAL).await;
        }
    }

    /// Opens a session. A submitter's number is the name of its agent.
    fn open(&self, submitter: Option<u64>) -> Option<(Session, Inbox)> {
        let options = SessionOptions {
            agent: submitter.and_then(|number| number.to_string().parse().ok()),
            ..SessionOptions::default()
        };
        self.node.session(options).ok()
    }

    pub(super) fn step(&self) -> u64 {
        self.journal.truth(|truth| truth.step)
    }

    pub(super) fn record(&self, event: JobEvent) {
        self.journal.record(TraceEvent::Job { event });
    }
}

/// Records that a worker has got a job. Returns the number of the run, the time that it takes, and its end.
pub(super) fn record_beginning(
    journal: &Journal,
    worker: u64,
    job: &Job,
) -> Option<(u64, Duration, Act)> {
    let Ok(script) = serde_json::from_slice::<Script>(&job.message().payload) else {
        let text = format!("jobs: job {} has a payload that nobody submitted", job.id());
        journal.record_violation(text);
        return None;
    };
    let sender = job.message().sender().and_then(|sender| {
        let submitter = sender.agent.as_ref()?.as_str().parse().ok()?;
        Some((name::host(&sender.node)?, submitter))
    });
    let run = journal.truth(|truth| truth.step);
    let event = JobEvent::Began {
        run,
        worker,
        job: script.job,
        id: job.id(),
        attempt: job.attempt(),
        is_redelivered: job.is_redelivered(),
        sender,
    };
    journal.record(TraceEvent::Job { event });
    let act = script.acts.get(job.attempt() as usize - 1);
    let work = Duration::from_millis(script.work_ms);
    Some((run, work, act.copied().unwrap_or(Act::Finish)))
}

/// Ends an attempt, and returns whether the node has accepted that. A result names its run.
pub(super) fn answer(job: Job, act: Act, run: u64) -> bool {
    match act {
        Act::Finish => job.done(run.to_string()).is_ok(),
        Act::Fail => job.fail("it failed").is_ok(),
        Act::Reject => job.reject("it cannot be done").is_ok(),
        Act::Release => job.release().is_ok(),
        Act::Postpone => job.retry_after(POSTPONEMENT).is_ok(),
        Act::Drop | Act::Hang => true,
    }
}

fn description(job: JobInfo) -> Description {
    let run = |result: &[u8]| str::from_utf8(result).ok()?.parse().ok();
    Description {
        state: job.state,
        attempt: job.attempt,
        result: job.result.as_deref().and_then(run),
        took_ms: job.changed.saturating_sub(job.submitted).as_millis() as u64,
    }
}
