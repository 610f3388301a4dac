use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A duration from `MIN` to `MAX` milliseconds, both included. Its text form is
/// `250ms`, `1m 30s`, or any other that [`parse_duration`] reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Time<const MIN: u64, const MAX: u64>(Duration);

/// A text or duration is not a time within the bounds.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum TimeError {
    /// The duration is too short or too long.
    #[error("{} is not within {} to {}", human(.value), human(.min), human(.max))]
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
    Text(String, #[source] humantime::DurationError),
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
        None if lower == "now" => return Ok(Duration::ZERO),
        None => lower.trim_prefix("in ").to_owned(),
    };
    humantime::parse_duration(&plain).map_err(|source| TimeError::Text(text.into(), source))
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

impl<const MIN: u64, const MAX: u64> fmt::Display for Time<MIN, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&human(&self.0), f)
    }
}

impl<const MIN: u64, const MAX: u64> fmt::Debug for Time<MIN, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&human(&self.0), f)
    }
}

fn human(duration: &Duration) -> humantime::FormattedDuration {
    humantime::format_duration(*duration)
}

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
        ] {
            assert_eq!(human(&parse_duration(text).unwrap()).to_string(), meant);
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
