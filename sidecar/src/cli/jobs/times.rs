//! The flags that delay a job or make it a schedule.

use anyhow::Context;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidings::jobs::Schedule;
use tidings_servers::due_time::{self, Delay, Interval};

use crate::cli::output;

#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("repetition").args(["every", "cron"]).requires("name"),
    group = ArgGroup::new("local_time").args(["at", "cron"]).multiple(true),
)]
pub(super) struct TimeArgs {
    /// Let the job, or the first run of a schedule, wait for this time, such as 10m
    #[arg(long, value_name = "TIME", conflicts_with = "at")]
    after: Option<Delay>,
    /// Let it wait until this time, such as 17:30, 'tomorrow 9am', 'friday 17:00',
    /// '2030-01-31 09:00' or 2030-01-31T08:00:00Z
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Make the job a schedule with this name, or replace your schedule of this name on the topic
    #[arg(
        long,
        value_name = "NAME",
        requires = "repetition",
        conflicts_with = "key"
    )]
    name: Option<String>,
    /// Run the schedule at this interval, which is at least 1s
    #[arg(long, value_name = "TIME")]
    every: Option<Interval>,
    /// Run the schedule by this cron expression, such as '0 9 * * MON-FRI'
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// The time zone of --at and --cron, such as Europe/Berlin [default: that of this machine]
    #[arg(long, visible_alias = "tz", value_name = "ZONE", requires = "local_time", value_parser = due_time::zone)]
    zone: Option<TimeZone>,
}

impl TimeArgs {
    pub(super) fn is_schedule(&self) -> bool {
        self.name.is_some()
    }

    pub(super) fn is_timed(&self) -> bool {
        self.is_schedule() || self.after.is_some() || self.at.is_some()
    }

    /// Returns the headers for the flags. They do not depend on the node's time zone.
    pub(super) fn headers(&self) -> anyhow::Result<[Option<(&'static str, String)>; 7]> {
        let at = self
            .at
            .as_deref()
            .map(|text| self.resolve(text))
            .transpose()?;
        let zone = self.cron.as_ref().map(|_| self.zone_name()).transpose()?;
        Ok([
            option("Tidings-After", self.after),
            option("Tidings-At", at),
            option("Tidings-At-Text", self.start_text()),
            option("Tidings-Name", self.name.as_ref()),
            option("Tidings-Every", self.every),
            option("Tidings-Cron", self.cron.as_ref()),
            option("Tidings-Zone", zone),
        ])
    }

    /// Formats milliseconds since the Unix epoch as a time in the submitter's zone.
    pub(super) fn local(&self, unix_ms: u64) -> Option<String> {
        let time = Timestamp::from_millisecond(unix_ms.try_into().ok()?).ok()?;
        let time = time.to_zoned_datetime(self.zone().ok()?);
        Some(time.strftime("%a %F %T %Z").to_string())
    }

    /// Returns `--at` as it was typed. The node compares declarations by this text, because `9:00` means a
    /// different instant each day.
    fn start_text(&self) -> Option<String> {
        let text = self.at.as_ref().filter(|_| self.is_schedule())?;
        let zone = self.zone_name().unwrap_or_else(|_| "local time".into());
        let zone = zone.trim_start_matches("Etc/");
        Some(format!("{} in {zone}", text.trim().escape_debug()))
    }

    fn resolve(&self, text: &str) -> anyhow::Result<Timestamp> {
        let now = Timestamp::now();
        let due = due_time::parse(text, &self.zone()?, now)?;
        if due < now && !self.is_schedule() {
            output::write_stderr(format_args!(
                "warning: {due} has passed, so the job is due at once"
            ));
        }
        Ok(due)
    }

    fn zone(&self) -> anyhow::Result<TimeZone> {
        // Without a default zone, only an expression that names its own is valid.
        let schedule = self
            .cron
            .as_ref()
            .and_then(|cron| Schedule::cron("any", cron, "").ok());
        if let Some(name) = schedule.as_ref().and_then(Schedule::zone) {
            return Ok(due_time::zone(name)?);
        }
        match self.zone.clone().map_or_else(TimeZone::try_system, Ok) {
            // Many containers have no time zone at all.
            Err(_) if std::env::var_os("TZ").is_none() => Ok(TimeZone::UTC),
            zone => zone
                .ok()
                .context("TZ is not a time zone; correct it, or give --zone"),
        }
    }

    fn zone_name(&self) -> anyhow::Result<String> {
        let name = self.zone()?.iana_name().map(Into::into);
        name.context("this machine's time zone has no name; give one such as --zone Europe/Berlin")
    }
}

/// Returns the header for a flag that is set.
fn option(header: &str, value: Option<impl ToString>) -> Option<(&str, String)> {
    value.map(|value| (header, value.to_string()))
}
