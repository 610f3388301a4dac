use std::str::FromStr;
use std::time::{Duration, SystemTime};

use derive_more::{Debug, Display};
use jiff::fmt::friendly::SpanParser;
use jiff::{SpanRelativeTo, Timestamp};
use serde::{Deserialize, Serialize};

/// A duration from `MIN` to `MAX` milliseconds, both included. Its text form is
/// `250ms`, `1m 30s`, or any other that [`parse_duration`] reads.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{}", format_duration(*_0))]
#[debug("{self}")]
#[serde(try_from = "String", into = "String")]
pub struct Time<const MIN: u64, const MAX: u64>(Duration);

/// A text or duration is not a time within the bounds.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum TimeError {
    /// The duration is too short or too long.
    #[error(
        "{} is not within {} to {}",
        format_duration(*.value), format_duration(*.min), format_duration(*.max)
    )]
    OutOfBounds {
        /// The rejected duration.
        value: Duration,
        /// The shortest duration allowed.
        min: Duration,
        /// The longest duration allowed.
        max: Duration,
    },
    /// The text is not a duration.
    #[error("{0:?} is not a time, such as 250ms or 1m 30s")]
    Text(String),
    /// The text has the unit `M`, which some programs read as minutes and others as months.
    #[error("the M in {0:.80} is ambiguous; write `m` for minutes, or `months`")]
    AmbiguousUnit(String),
}

/// Reads a duration such as `90s`, `1m 30s`, `2H`, `in 10 minutes` or `PT10M`. All settings, flags and
/// headers use this parser.
///
/// # Errors
/// When the text has another form, or has the unit `M` outside ISO 8601.
pub fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let lower = text.trim().to_lowercase();
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    let plain = match lower.strip_prefix('p') {
        Some(iso) => {
            // In ISO 8601, an M before the T means months.
            let (date, time) = iso.split_once('t').unwrap_or((iso, ""));
            date.replace('m', "M") + time
        }
        None if units.any(|unit| unit == "M") => return Err(TimeError::AmbiguousUnit(text.into())),
        None => lower.trim_prefix("in ").to_owned(),
    };
    match plain == "0" || lower == "now" {
        true => Ok(Duration::ZERO),
        false => sum_of_terms(&plain).ok_or_else(|| TimeError::Text(text.into())),
    }
}

/// Adds up terms such as `90s` and `1.5 days`. jiff gets each number and unit separately, because
/// signed policies may have what it refuses in a whole text: fractions of days, and units in any order.
fn sum_of_terms(mut text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        text = rest.trim_start_matches(char::is_alphabetic);
        let unit = length_of_unit(&rest[..rest.len() - text.len()])?;
        // jiff would also take signs, and would read `1,000` as one.
        let mut number = number.replace(char::is_whitespace, "");
        if number.contains(|sign: char| !sign.is_ascii_digit() && sign != '.') {
            return None;
        }
        // jiff reads up to nine decimals.
        number.truncate(number.find('.').map_or(usize::MAX, |point| point + 10));
        let seconds = PARSER.parse_unsigned_duration(number + "s").ok()?;
        let nanos = seconds.as_nanos().checked_mul(unit.as_nanos())? / 1_000_000_000;
        let term = (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos));
        sum = sum.checked_add(term?)?;
        if text.trim().is_empty() {
            return Some(sum);
        }
    }
}

fn length_of_unit(name: &str) -> Option<Duration> {
    let name = if name == "M" { "month" } else { name };
    match PARSER.parse_span(format!("1{name}")).ok()? {
        one if one.get_years() == 1 => Some(YEAR),
        one if one.get_months() == 1 => Some(MONTH),
        one => {
            let length = one.to_duration(SpanRelativeTo::days_are_24_hours());
            length.ok()?.try_into().ok()
        }
    }
}

/// Writes a duration as in `250ms` or `2days 1h 30m`. [`parse_duration`] reads it back exactly.
pub fn format_duration(duration: Duration) -> String {
    // Schedules and signed policies store this form. jiff's printer has other names, and no days.
    let units = [
        (YEAR, "year", "s"),
        (MONTH, "month", "s"),
        (Duration::from_hours(24), "day", "s"),
        (Duration::from_hours(1), "h", ""),
        (Duration::from_mins(1), "m", ""),
        (Duration::from_secs(1), "s", ""),
        (Duration::from_millis(1), "ms", ""),
        (Duration::from_micros(1), "us", ""),
        (Duration::from_nanos(1), "ns", ""),
    ];
    let mut rest = duration.as_nanos();
    let mut terms = Vec::new();
    for (unit, name, plural) in units {
        match rest / unit.as_nanos() {
            0 => {}
            1 => terms.push(format!("1{name}")),
            count => terms.push(format!("{count}{name}{plural}")),
        }
        rest %= unit.as_nanos();
    }
    match terms.is_empty() {
        true => "0s".into(),
        false => terms.join(" "),
    }
}

/// Writes a point in time as RFC 3339 in UTC, with up to nine `decimals` of a second. The format
/// ends in the year 9999, and so do later times.
pub fn format_timestamp(time: SystemTime, decimals: usize) -> String {
    let time = Timestamp::try_from(time).unwrap_or(Timestamp::MAX);
    format!("{time:.decimals$}")
}

impl<const MIN: u64, const MAX: u64> Time<MIN, MAX> {
    /// Returns a constant number of milliseconds. A value out of bounds does not compile.
    pub const fn of_ms<const MS: u64>() -> Self {
        const { assert!(MIN <= MS && MS <= MAX, "the time is out of its bounds") };
        Self(Duration::from_millis(MS))
    }

    /// Returns the duration.
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl<const MIN: u64, const MAX: u64> TryFrom<Duration> for Time<MIN, MAX> {
    type Error = TimeError;

    fn try_from(value: Duration) -> Result<Self, TimeError> {
        let (min, max) = (Duration::from_millis(MIN), Duration::from_millis(MAX));
        if min <= value && value <= max {
            return Ok(Self(value));
        }
        Err(TimeError::OutOfBounds { value, min, max })
    }
}

impl<const MIN: u64, const MAX: u64> FromStr for Time<MIN, MAX> {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        parse_duration(text)?.try_into()
    }
}

impl<const MIN: u64, const MAX: u64> TryFrom<String> for Time<MIN, MAX> {
    type Error = TimeError;

    fn try_from(text: String) -> Result<Self, TimeError> {
        text.parse()
    }
}

impl<const MIN: u64, const MAX: u64> From<Time<MIN, MAX>> for String {
    fn from(time: Time<MIN, MAX>) -> Self {
        time.to_string()
    }
}

impl<const MIN: u64, const MAX: u64> From<Time<MIN, MAX>> for Duration {
    fn from(time: Time<MIN, MAX>) -> Self {
        time.0
    }
}

static PARSER: SpanParser = SpanParser::new();
/// 365.25 days.
const YEAR: Duration = Duration::from_secs(31_557_600);
/// 30.44 days.
const MONTH: Duration = Duration::from_secs(2_630_016);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn time_accepts_exactly_the_durations_within_its_bounds(us in 0u64..40_000) {
            let duration = Duration::from_micros(us);
            let time = Time::<10, 20>::try_from(duration);
            prop_assert_eq!(time.is_ok(), (10_000..=20_000).contains(&us));
            if let Ok(time) = time {
                prop_assert_eq!(time.to_string().parse(), Ok(time));
                let text = serde_json::to_string(&time).unwrap();
                prop_assert_eq!(serde_json::from_str::<Time<10, 20>>(&text).unwrap(), time);
            }
        }

        #[test]
        fn every_duration_is_read_as_it_was_written(duration: Duration) {
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
    }

    #[test]
    fn signs_commas_and_clock_times_are_refused() {
        for text in [
            "",
            "5",
            "s",
            "-5s",
            "+5s",
            "5s ago",
            "1,000s",
            "17:30:00",
            "1m 30",
            "999999999999y",
        ] {
            assert_eq!(parse_duration(text), Err(TimeError::Text(text.into())));
        }
    }

    #[test]
    fn timestamp_is_cut_to_its_decimals_and_to_the_year_9999() {
        let at = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        assert_eq!(format_timestamp(at(1_900), 0), "1970-01-01T00:00:01Z");
        assert_eq!(format_timestamp(at(1_000), 3), "1970-01-01T00:00:01.000Z");
        assert!(format_timestamp(at(u64::MAX), 0).starts_with("9999-12-"));
    }

    #[test]
    fn durations_mean_what_people_expect() {
        for (text, meant) in [
            ("in 10 minutes", "10m"),
            ("10 Min", "10m"),
            ("10months", "10months"),
            ("2H", "2h"),
            ("PT10M", "10m"),
            ("PT0.5S", "500ms"),
            ("P1M2DT3M", "1month 2days 3m"),
            ("now", "0s"),
            ("0", "0s"),
            ("1.5d", "1day 12h"),
            ("0.2500000000s", "250ms"),
            ("30s 1m", "1m 30s"),
            ("2 weeks", "14days"),
            ("1 500 µs", "1ms 500us"),
            ("2630016s", "1month"),
            ("365.25 days", "1year"),
        ] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), meant);
        }
    }

    #[test]
    fn capital_m_is_neither_minutes_nor_months() {
        for text in ["10M", "1h30M", "500 M"] {
            let refusal = TimeError::AmbiguousUnit(text.into());
            assert_eq!(parse_duration(text), Err(refusal));
        }
    }

    #[test]
    fn error_names_the_value_and_the_bounds() {
        let refused = |text: &str| text.parse::<Time<10, 10_000>>().unwrap_err().to_string();
        assert_eq!(refused("11s"), "11s is not within 10ms to 10s");
        assert_eq!(
            refused("soon"),
            "\"soon\" is not a time, such as 250ms or 1m 30s"
        );
    }
}
