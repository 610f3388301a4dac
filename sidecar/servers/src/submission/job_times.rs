//! The options that delay a job or make it a schedule.

use std::time::Duration;

use anyhow::{bail, ensure};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::Headers;
use tidings::jobs::{Due, JobOptions, RetryDelay, Schedule};

use super::job_options::{parse, without};
use crate::due_time::{self, Delay, Interval};

const AFTER: &str = "Tidings-After";
const AT: &str = "Tidings-At";
const AT_TEXT: &str = "Tidings-At-Text";
const NAME: &str = "Tidings-Name";
const EVERY: &str = "Tidings-Every";
const CRON: &str = "Tidings-Cron";
const ZONE: &str = "Tidings-Zone";

/// The times of a job, as its submitter has given them.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct JobTimes {
    /// Delays the job, or the first run of a schedule, by a time such as `90s` or `2d`.
    #[schemars(with = "Option<String>")]
    pub(crate) after: Option<Delay>,
    /// Delays it until this time, such as `2030-01-31T08:00:00Z` or `tomorrow 9:00`.
    pub(crate) at: Option<String>,
    /// The words from which the client has computed `at`.
    #[serde(skip)]
    pub(crate) at_text: Option<String>,
    /// Makes the job a schedule, or replaces the schedule of this name.
    pub(crate) name: Option<String>,
    /// The interval of the schedule, at least 1 s.
    #[schemars(with = "Option<String>")]
    pub(crate) every: Option<Interval>,
    /// The cron expression of the schedule.
    pub(crate) cron: Option<String>,
    /// The IANA time zone of `at` and `cron`.
    #[schemars(extend("default" = "UTC"))]
    pub(crate) zone: Option<String>,
}

/// Returns the time for which a worker gives its job back, if its headers name one.
pub(crate) fn retry_delay(headers: &Headers) -> Result<Option<Duration>, String> {
    Ok(parse(headers, AFTER)?.map(RetryDelay::get))
}

impl JobTimes {
    /// Returns a readable error if a header is invalid.
    pub(crate) fn read(headers: &Headers) -> Result<Self, String> {
        Ok(Self {
            after: parse(headers, AFTER)?,
            at: parse(headers, AT)?,
            at_text: parse(headers, AT_TEXT)?,
            name: parse(headers, NAME)?,
            every: parse(headers, EVERY)?,
            cron: parse(headers, CRON)?,
            zone: parse(headers, ZONE)?,
        })
    }

    /// Whether these headers ask for a delayed or recurring job.
    pub(crate) fn are_in(headers: &Headers) -> bool {
        [AFTER, AT, EVERY, CRON]
            .iter()
            .any(|name| headers.get(name).is_some())
    }

    /// Returns the headers without those that [`read`](Self::read) uses.
    pub(crate) fn remove_from(headers: &Headers) -> Headers {
        without(headers, [AFTER, AT, AT_TEXT, NAME, EVERY, CRON, ZONE])
    }

    /// Fills the missing options from `fallback`.
    pub(crate) fn or(self, fallback: Self) -> Self {
        Self {
            after: self.after.or(fallback.after),
            at: self.at.or(fallback.at),
            at_text: self.at_text.or(fallback.at_text),
            name: self.name.or(fallback.name),
            every: self.every.or(fallback.every),
            cron: self.cron.or(fallback.cron),
            zone: self.zone.or(fallback.zone),
        }
    }

    /// Whether the job is delayed or recurring.
    pub(crate) fn is_timed(&self) -> bool {
        self.after.is_some() || self.at.is_some() || self.every.is_some() || self.cron.is_some()
    }

    /// Sets the due time and the schedule. `now` is the time since the Unix epoch.
    pub(crate) fn apply(&self, options: &mut JobOptions, now: Duration) -> anyhow::Result<()> {
        ensure!(
            self.is_timed(),
            "the job has no time: give `after`, `at`, `every` or `cron`"
        );
        let zone = self.zone.as_deref().unwrap_or("UTC");
        options.schedule = match (&self.name, self.every, &self.cron) {
            (None, None, None) => None,
            (None, ..) => bail!("a recurring job needs a `name`"),
            (Some(name), Some(interval), None) => Some(Schedule::every(name, interval.get())?),
            (Some(name), None, Some(expression)) => Some(Schedule::cron(name, expression, zone)?),
            (Some(_), ..) => bail!("a job with a `name` recurs, so give either `every` or `cron`"),
        };
        // A cron expression may name a zone of its own.
        let zone = options
            .schedule
            .as_ref()
            .and_then(Schedule::zone)
            .unwrap_or(zone);
        options.due = match (self.after, &self.at) {
            (Some(_), Some(_)) => bail!("give either `after` or `at`, not both"),
            (Some(delay), None) => Some(Due::After(delay.get())),
            (None, Some(text)) => {
                let now = Timestamp::UNIX_EPOCH.checked_add(now)?;
                let time = due_time::parse(text, &due_time::zone(zone)?, now)?;
                options.due_text = self
                    .at_text
                    .clone()
                    .or_else(|| Some(format!("{text} in {zone}")));
                Some(Due::At(time.as_duration().try_into().unwrap_or_default()))
            }
            (None, None) => None,
        };
        Ok(())
    }
}

/// The refusal of a submission that would wait for the end of a schedule.
pub(crate) const SCHEDULE_HAS_NO_END: &str = "a schedule never ends, so submit it without a wait";
