use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_bounds::TokenBucket;
use tokio::time::Instant;

/// A number of messages for each period, and how many of them may go at once.
///
/// The text is `30/min`, `5/s`, `10/5min` or `1000/h, burst 20`. Without a burst, the messages of a
/// whole period may go at once.
///
/// ```
/// let rate: tidings::policy::Rate = "30 / minute, burst 5".parse()?;
/// assert_eq!(rate.to_string(), "30/min, burst 5");
/// # Ok::<(), tidings::policy::RateError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate {
    messages: u32,
    period: Duration,
    burst: u32,
}

/// A text is not a rate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a rate such as \"30/min\" or \"30/min, burst 5\", with 1 to {MESSAGES_MAX} \
     messages in 1 ms to 30 days"
)]
pub struct RateError(String);

impl Rate {
    /// Returns a full bucket for this rate.
    pub(super) fn bucket(self, now: Instant) -> TokenBucket {
        TokenBucket::new(self.burst, self.period / self.messages, now)
    }

    fn parse(text: &str) -> Option<Self> {
        let count = |text: &str| {
            let count = text.trim().parse().ok();
            count.filter(|count| (1..=MESSAGES_MAX).contains(count))
        };
        // A month is too long for a period, so a capital M means minutes. Signed policies may have one.
        let text = text.to_ascii_lowercase();
        let (messages, rest) = text.split_once('/')?;
        let (period, burst) = rest.split_once("burst").unwrap_or((rest, messages));
        let period = period.trim().trim_end_matches(',');
        let parse = tidings_bounds::parse_duration;
        let period = parse(period).or_else(|_| parse(&format!("1{period}")));
        Some(Self {
            messages: count(messages)?,
            period: period.ok().filter(|period| PERIODS.contains(period))?,
            burst: count(burst)?,
        })
    }
}

impl FromStr for Rate {
    type Err = RateError;

    fn from_str(text: &str) -> Result<Self, RateError> {
        Self::parse(text).ok_or_else(|| RateError(text.to_owned()))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let period = tidings_bounds::format_duration(self.period);
        let period = match &*period {
            "1s" => "s",
            "1m" => "min",
            "1h" => "h",
            "1day" => "day",
            other => other,
        };
        write!(f, "{}/{period}", self.messages)?;
        match self.burst == self.messages {
            true => Ok(()),
            false => write!(f, ", burst {}", self.burst),
        }
    }
}

impl TryFrom<String> for Rate {
    type Error = RateError;

    fn try_from(text: String) -> Result<Self, RateError> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> Self {
        rate.to_string()
    }
}

const MESSAGES_MAX: u32 = 1_000_000;
const PERIODS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(30 * 86_400);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rates_are_read_as_people_write_them() {
        for (text, rate) in [
            ("30/m", "30/min"),
            (" 5 / Second ", "5/s"),
            ("10/5min", "10/5m"),
            ("1000/hour burst 20", "1000/h, burst 20"),
            ("2/d", "2/day"),
            ("2/5M", "2/5m"),
            ("2/PT5M", "2/5m"),
        ] {
            assert_eq!(text.parse::<Rate>().unwrap().to_string(), rate);
        }
        for text in [
            "",
            "30",
            "0/s",
            "-1/s",
            "1/0s",
            "1/year",
            "1/s burst 0",
            "1/",
        ] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_rate_survives_its_text_and_admits_a_first_message(
            text in "[0-9]{1,7}/[0-9]{0,4}(ms|s|min|h|d)(, burst [0-9]{1,7})?"
        ) {
            if let Ok(rate) = text.parse::<Rate>() {
                prop_assert_eq!(rate.to_string().parse(), Ok(rate));
                let now = Instant::now();
                prop_assert!(rate.bucket(now).take(1, now));
            }
        }
    }
}
