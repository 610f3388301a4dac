//! The times of a recurring job. They travel in headers of its task.

mod cron;

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use tidings_bounds::parse_duration;

use super::config::DELAY_MAX;
use crate::core::message::headers::Headers;

/// The name and the times of a recurring job.
///
/// Each time creates a *run*, which is an ordinary job. A time is left out while the previous run has
/// not ended, and missed times become one run. The name belongs to the submitter's identity and the
/// topic, and submitting it again replaces the schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    name: String,
    times: Times,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Times {
    Every { interval_ms: u64 },
    Cron { expression: String, zone: String },
}

/// Why a [`Schedule`] cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// The name is empty, too long or not printable.
    #[error("the name of a schedule has 1 to 128 bytes, and no control characters")]
    Name,
    /// The interval is too short or too long.
    #[error("the interval of a schedule is between one second and ten years")]
    Interval,
    /// The cron expression is malformed, or matches no time.
    #[error(
        "cannot use the cron expression ({0}); give minute, hour, day, month and weekday, as in `0 9 * * MON-FRI`"
    )]
    Cron(String),
    /// No time zone has this name.
    #[error("{0:.80} is not a time zone; use a name such as Europe/Berlin or UTC")]
    Zone(String),
}

impl Schedule {
    /// Creates a schedule with a fixed time between its runs.
    ///
    /// # Errors
    /// When the name is invalid, or the interval is not between one second and ten years.
    pub fn every(name: &str, interval: Duration) -> Result<Self, ScheduleError> {
        if !(Duration::from_secs(1)..=DELAY_MAX).contains(&interval) {
            return Err(ScheduleError::Interval);
        }
        Self::new(
            name,
            Times::Every {
                interval_ms: interval.as_millis() as u64,
            },
        )
    }

    /// Creates a schedule from a cron expression and the IANA name of a time zone.
    ///
    /// A time that daylight saving skips runs right after the change, and one that it repeats
    /// runs once. An expression that matches every hour keeps its rhythm instead.
    ///
    /// The expression may begin with `CRON_TZ=` and a zone, which replaces `zone`. Ranges such as `FRI-MON`
    /// wrap around, and `@every 5m` means an interval.
    ///
    /// # Errors
    /// When the name, the expression or the zone is invalid, or no day has such a time.
    pub fn cron(name: &str, expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        let words: Vec<_> = expression.split_whitespace().collect();
        let (zone, words) = match words.first().and_then(|first| first.split_once('=')) {
            Some(("CRON_TZ" | "TZ", zone)) => (zone, &words[1..]),
            _ => (zone.trim(), &words[..]),
        };
        if let ["@every", interval @ ..] = words {
            let interval = parse_duration(&interval.join(" "));
            let problem = "`@every` takes a time such as 5m";
            return Self::every(
                name,
                interval.map_err(|_| ScheduleError::Cron(problem.into()))?,
            );
        }
        let expression = cron::standardise(words).map_err(ScheduleError::Cron)?;
        next_by_cron(&expression, zone, Timestamp::UNIX_EPOCH)?;
        Self::new(
            name,
            Times::Cron {
                expression,
                zone: zone.into(),
            },
        )
    }

    fn new(name: &str, times: Times) -> Result<Self, ScheduleError> {
        let name = name.trim();
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            return Err(ScheduleError::Name);
        }
        Ok(Self {
            name: name.into(),
            times,
        })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The time between its runs, unless it has a cron expression.
    pub fn interval(&self) -> Option<Duration> {
        match self.times {
            Times::Every { interval_ms } => Some(Duration::from_millis(interval_ms)),
            Times::Cron { .. } => None,
        }
    }

    /// Its cron expression, unless it has an interval.
    pub fn expression(&self) -> Option<&str> {
        match &self.times {
            Times::Every { .. } => None,
            Times::Cron { expression, .. } => Some(expression),
        }
    }

    /// The time zone of its cron expression.
    pub fn zone(&self) -> Option<&str> {
        match &self.times {
            Times::Every { .. } => None,
            Times::Cron { zone, .. } => Some(zone),
        }
    }

    /// Describes the parts of its cron expression that are valid, but rarely mean what their author wants.
    pub fn warnings(&self) -> Vec<String> {
        self.expression().map(cron::warnings).unwrap_or_default()
    }

    /// Whether two schedules run at the same times. `Etc/UTC`, as many machines call their zone, counts as `UTC`.
    pub(super) fn has_times_of(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|schedule| {
            let zone = schedule.zone().map(|zone| zone.trim_start_matches("Etc/"));
            (schedule.interval(), schedule.expression(), zone)
        });
        ours == theirs
    }

    /// Checks that this node understands a schedule which another node has accepted.
    pub(super) fn check(&self) -> Result<(), ScheduleError> {
        match &self.times {
            Times::Every { .. } => Ok(()),
            Times::Cron { expression, zone } => {
                next_by_cron(expression, zone, Timestamp::UNIX_EPOCH).map(drop)
            }
        }
    }

    /// Returns the first time from `start_ms` on. A start further in the past only sets the phase of an interval.
    pub(super) fn first_ms(&self, start_ms: u64, now_ms: u64) -> Option<u64> {
        match self.times {
            Times::Every { .. } if start_ms.saturating_add(NOW_MS) >= now_ms => Some(start_ms),
            Times::Every { .. } => self.next_ms(start_ms, now_ms),
            Times::Cron { .. } => self.next_ms(start_ms.saturating_sub(1), now_ms),
        }
    }

    /// Returns the first time after both of these. Intervals count from `last_ms`, so they do not drift.
    pub(super) fn next_ms(&self, last_ms: u64, now_ms: u64) -> Option<u64> {
        let after_ms = now_ms.max(last_ms);
        match &self.times {
            Times::Every { interval_ms } => {
                after_ms.checked_add(interval_ms - (after_ms - last_ms) % interval_ms)
            }
            Times::Cron { expression, zone } => {
                let after = Timestamp::from_second((after_ms / 1_000) as i64).ok()?;
                next_by_cron(expression, zone, after)
                    .ok()?
                    .as_millisecond()
                    .try_into()
                    .ok()
            }
        }
    }

    pub(super) fn write(&self, headers: &mut Headers) {
        let times = match &self.times {
            Times::Every { interval_ms } => format!(
                "every {}",
                tidings_bounds::format_duration(Duration::from_millis(*interval_ms))
            ),
            Times::Cron { expression, zone } => format!("{expression} in {zone}"),
        };
        headers.set(TIMES_HEADER, &times);
        headers.set(NAME_HEADER, &self.name);
    }

    pub(super) fn read(headers: &Headers) -> Option<Self> {
        let name = headers.get(NAME_HEADER)?;
        let times = headers.get(TIMES_HEADER)?;
        match times.rsplit_once(" in ") {
            Some((expression, zone)) => Self::new(
                name,
                Times::Cron {
                    expression: expression.into(),
                    zone: zone.into(),
                },
            )
            .ok(),
            None => Self::every(name, parse_duration(times.strip_prefix("every ")?).ok()?).ok(),
        }
    }
}

fn next_by_cron(
    expression: &str,
    zone: &str,
    after: Timestamp,
) -> Result<Timestamp, ScheduleError> {
    // Machines have different names and rules, so the zones that come with the program go first.
    let found = TimeZoneDatabase::bundled()
        .get(zone)
        .or_else(|_| TimeZone::get(zone));
    let zone = found.map_err(|_| ScheduleError::Zone(zone.into()))?;
    cron::next(expression, zone, after).map_err(ScheduleError::Cron)
}

pub(super) const START_HEADER: &str = "Tidings-Schedule-Start";
const NAME_HEADER: &str = "Tidings-Schedule";
pub(super) const TIMES_HEADER: &str = "Tidings-Schedule-Times";
/// A start that is this recent still runs, because "now" is in the past when it reaches the store.
const NOW_MS: u64 = 5_000;
const NAME_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Returns the next times in Berlin, each as a day of the month and a time in UTC.
    fn times<const N: usize>(expression: &str, from: &str) -> [String; N] {
        let schedule = Schedule::cron("s", expression, "Europe/Berlin").unwrap();
        let mut last_ms = from.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        std::array::from_fn(|_| {
            last_ms = schedule.next_ms(last_ms, last_ms + 7).unwrap();
            Timestamp::from_millisecond(last_ms as i64)
                .unwrap()
                .to_string()[8..16]
                .to_owned()
        })
    }

    #[test]
    fn daylight_saving_neither_skips_nor_doubles_a_run() {
        assert_eq!(
            times("30 2 * * *", "2025-03-29T00:00Z"),
            ["29T01:30", "30T01:00", "31T00:30"]
        );
        assert_eq!(
            times("30 2,14 * * *", "2025-10-26T00:00Z"),
            ["26T00:30", "26T13:30", "27T01:30"]
        );
        assert_eq!(
            times("30 * * * *", "2025-10-26T00:00Z"),
            ["26T00:30", "26T01:30", "26T02:30"]
        );
    }

    #[test]
    fn daylight_saving_neither_skips_nor_doubles_a_run_with_steps() {
        assert_eq!(
            times("0 2/12 * * *", "2025-03-29T14:00Z"),
            ["30T01:00", "30T12:00"]
        );
        assert_eq!(
            times("0 2/12 * * *", "2025-10-25T14:00Z"),
            ["26T00:00", "26T13:00"]
        );
    }

    #[test]
    fn spellings_of_other_schedulers_are_understood() {
        let cron = |expression, zone| Schedule::cron("s", expression, zone).unwrap();
        for (typed, meant) in [
            (
                "CRON_TZ=Asia/Tokyo 0 9 * * *",
                cron("0 9 * * *", "Asia/Tokyo"),
            ),
            (
                "@every 5m",
                Schedule::every("s", Duration::from_mins(5)).unwrap(),
            ),
            (
                "0 9 * nov-Feb FRI-MON",
                cron("0 9 * 11,12,1,2 5,6,0,1", "UTC"),
            ),
            (
                "0 12,22-6/2 * * MON-FRI",
                cron("0 12,22,0,2,4,6 * * MON-FRI", "UTC"),
            ),
        ] {
            assert_eq!(cron(typed, "UTC"), meant);
        }
        for (typed, advice) in [
            ("0 30 9 * * MON", "write `30 9 * * MON`"),
            ("*/10 * * * * *", "`every`"),
            ("0 9 * * * 2030", "write `0 9 * * *`"),
            ("30 9 * * ? *", "write `30 9 * * ?`"),
        ] {
            let refusal = Schedule::cron("s", typed, "UTC").unwrap_err().to_string();
            assert!(refusal.contains(advice), "{refusal}");
        }
    }

    #[test]
    fn misleading_expressions_get_a_warning() {
        for (expression, count) in [
            ("*/90 * * * *", 1),
            ("*/45 */36 * * *", 2),
            ("0 9 13 * FRI", 1),
            ("0 9-5 * * *", 1),
            ("0 22-6 1-7 * +FRI-MON", 0),
            ("*/15 9-17/5 ? */3 MON", 0),
            ("@daily", 0),
        ] {
            let warnings = Schedule::cron("s", expression, "UTC").unwrap().warnings();
            assert_eq!(warnings.len(), count, "{expression}: {warnings:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_expression_panics(expression in "(([0-9]{1,2}|\\*|FRI|é)(-[0-9]{1,2})?(/[0-9]{1,2})?[ ,]){4,7}") {
            let _ = Schedule::cron("s", &expression, "UTC").map(|schedule| schedule.warnings());
        }
    }

    #[test]
    fn an_interval_keeps_its_phase_after_missed_runs() {
        let schedule = Schedule::every("s", Duration::from_secs(10)).unwrap();
        let next =
            [0, 3_000, 13_000, 95_500].map(|now_ms| schedule.next_ms(3_000, now_ms).unwrap());
        assert_eq!(next, [13_000, 13_000, 23_000, 103_000]);
    }

    #[test]
    fn the_first_run_of_a_cron_expression_is_at_one_of_its_times() {
        let schedule = Schedule::cron("s", "* * * * *", "UTC").unwrap();
        let first = [0, 120_000, 120_001].map(|start_ms| schedule.first_ms(start_ms, 5).unwrap());
        assert_eq!(first, [60_000, 120_000, 180_000]);
    }

    #[test]
    fn a_schedule_survives_its_headers() {
        for schedule in [
            Schedule::every(" größe in: x ", Duration::from_millis(40 * 86_400_000 + 1)),
            Schedule::cron("s", "0/5\t9  * * mon-fri\r\n", "america/new_york"),
            Schedule::cron("s", "@daily", "UTC"),
        ] {
            let mut headers = Headers::default();
            schedule.as_ref().unwrap().write(&mut headers);
            assert_eq!(Schedule::read(&headers), schedule.ok());
        }
    }

    #[test]
    fn an_unusable_schedule_is_refused_with_its_cause() {
        for expression in [
            "",
            "* * *",
            "0 9 * * * *",
            "61 * * * *",
            "0 0 30 2 *",
            "*/0 * * * *",
        ] {
            assert_matches!(
                Schedule::cron("s", expression, "UTC"),
                Err(ScheduleError::Cron(_)),
                "{expression}"
            );
        }
        assert_eq!(
            Schedule::cron("s", "@daily", "Berlin"),
            Err(ScheduleError::Zone("Berlin".into()))
        );
        assert_eq!(
            Schedule::cron("a\r\nb: c", "@daily", "UTC"),
            Err(ScheduleError::Name)
        );
        assert_eq!(
            Schedule::every("s", Duration::ZERO),
            Err(ScheduleError::Interval)
        );
    }
}
