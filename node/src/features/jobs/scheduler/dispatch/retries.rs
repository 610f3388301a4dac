//! Decides what follows an attempt that has ended without a result.

use std::time::Duration;

use crate::features::jobs::info::JobState;
use crate::features::jobs::notes::shorten_traceback;
use crate::features::jobs::options::Due;
use crate::features::jobs::protocol::{Outcome, Remarks};
use crate::features::jobs::record::{Record, shorten};
use crate::features::jobs::scheduler::clock::Time;

/// Applies an outcome. Returns whether the job is tried again after a failure or a loss.
pub(super) fn apply(time: Time, record: &mut Record, outcome: &Outcome, remarks: Remarks) -> bool {
    let status = &mut record.status;
    match outcome {
        Outcome::Failed(error) => {
            let backoff_ms = record
                .spec
                .backoff_ms
                .saturating_mul(1 << status.failures.min(DOUBLINGS_MAX));
            fail(time, record, error, Duration::from_millis(backoff_ms));
        }
        Outcome::Abandoned => fail(time, record, ABANDONED, Duration::ZERO),
        Outcome::Rejected(error) => fail_for_good(time, record, error),
        Outcome::Released => time.requeue(record, None),
        Outcome::Postponed(delay) => {
            record.notes.progress = remarks.progress.map(|text| shorten(&text).into());
            delay_unless_woken(time, record, *delay);
        }
        // The attempt may never have begun, so only a job that seems to take nodes down fails.
        Outcome::Lost => {
            status.losses = status.losses.saturating_add(1);
            match status.losses < LOSSES_MAX.max(record.spec.attempts) {
                true => time.requeue(record, None),
                false => {
                    fail_for_good(time, record, "too many attempts were lost with their nodes")
                }
            }
        }
        Outcome::Declined | Outcome::Forbidden | Outcome::Done(_) => {
            time.enter(status, JobState::Waiting);
            status.attempt = status.attempt.saturating_sub(1);
            status.worker = None;
        }
    }
    if matches!(outcome, Outcome::Failed(_) | Outcome::Rejected(_)) {
        record.notes.traceback = remarks.traceback.as_deref().map(shorten_traceback);
    }
    // The run of a deleted schedule has no attempts left, even if its last one was not a failure.
    if record.status.state == JobState::Waiting && record.status.failures >= record.spec.attempts {
        time.enter(&mut record.status, JobState::Cancelled);
    }
    matches!(
        outcome,
        Outcome::Failed(_) | Outcome::Abandoned | Outcome::Lost
    ) && !record.status.state.has_ended()
}

/// Takes back the failure of an attempt that turns out to be running, because its end will be counted again.
///
/// An agent may resume an attempt on a new node just while the former node reports a missed deadline.
pub(super) fn take_back_failure(record: &mut Record, attempt: u32) {
    if record.notes.failed_attempt == Some(attempt) {
        record.notes.failed_attempt = None;
        record.status.failures = record.status.failures.saturating_sub(1);
    }
}

/// Whether the job may be the one that crashes its workers, or may fail for good because a neighbour does.
pub(super) fn runs_alone(record: &Record) -> bool {
    let Record { spec, status, .. } = record;
    status.error.as_deref() == Some(ABANDONED)
        && status.failures >= spec.attempts.saturating_sub(1).min(2)
}

fn fail(time: Time, record: &mut Record, error: &str, backoff: Duration) {
    let status = &mut record.status;
    status.failures = status.failures.saturating_add(1);
    record.notes.failed_attempt = Some(status.attempt);
    if status.failures >= record.spec.attempts {
        return fail_for_good(time, record, error);
    }
    set_error(record, error);
    delay_unless_woken(time, record, backoff);
}

/// The request to run a job now may have overtaken the end of the attempt for which it was meant.
fn delay_unless_woken(time: Time, record: &mut Record, delay: Duration) {
    let due = (!record.notes.is_woken).then_some(Due::After(delay));
    time.requeue(record, due);
}

fn fail_for_good(time: Time, record: &mut Record, error: &str) {
    time.enter(&mut record.status, JobState::Failed);
    set_error(record, error);
}

fn set_error(record: &mut Record, error: &str) {
    record.status.error = Some(shorten(error));
    record.notes.traceback = None;
}

const ABANDONED: &str = "the worker ended without an answer";
const DOUBLINGS_MAX: u32 = 6;
const LOSSES_MAX: u32 = 20;
