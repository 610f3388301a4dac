//! Times and lists as the monitoring of the NATS server has them.

use std::time::{Duration, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};
use tidings::gateway::format_timestamp;

/// Formats a point in time, given since the Unix epoch, as RFC 3339.
pub(super) fn format_time(unix: Duration) -> String {
    format_timestamp(UNIX_EPOCH + unix, 9)
}

/// Formats a duration as the NATS server does: `2d3h4m5s`, without leading zeros.
pub(super) fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3_600, seconds / 86_400);
    let (s, m, h) = (seconds % 60, minutes % 60, hours % 24);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{s}s"),
        (0, 0, _) => format!("{m}m{s}s"),
        (0, _, _) => format!("{h}h{m}m{s}s"),
        (days, _, _) => format!("{days}d{h}h{m}m{s}s"),
    }
}

/// `offset` and `limit` select a part of the list.
#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ListRange {
    /// The number of items to skip.
    #[serde(deserialize_with = "number")]
    pub(super) offset: usize,
    /// The maximum number of items. Both 0 and any value above 1,024 mean 1,024.
    #[serde(deserialize_with = "number")]
    #[schemars(extend("default" = 1024))]
    pub(super) limit: usize,
}

impl ListRange {
    /// Applies the bounds. A limit of 0 means the default.
    pub(super) fn bounded(self) -> Self {
        let limit = match self.limit {
            0 => LIST_ITEMS_MAX,
            limit => limit.min(LIST_ITEMS_MAX),
        };
        Self { limit, ..self }
    }

    /// Returns this part of a list.
    pub(super) fn of<T>(self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let items = items.into_iter().skip(self.offset);
        items.take(self.limit).collect()
    }
}

/// Parses a number from text, because serde gives the values of a flattened query as text.
pub(super) fn number<'de, D: Deserializer<'de>, T: std::str::FromStr>(
    deserializer: D,
) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    let problem = |_| serde::de::Error::custom(format!("{text:?} is not a number"));
    text.parse().map_err(problem)
}

/// Parses a flag as tools write it.
pub(super) fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let text = String::deserialize(deserializer)?;
    match text.as_str() {
        "" | "0" | "false" => Ok(false),
        "1" | "true" | "detail" => Ok(true),
        _ => Err(serde::de::Error::custom(format!(
            "{text:?} is neither 1 nor 0"
        ))),
    }
}

/// The default and maximum number of items.
const LIST_ITEMS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_as_the_nats_server_does() {
        for (seconds, text) in [
            (0, "0s"),
            (59, "59s"),
            (60, "1m0s"),
            (3_725, "1h2m5s"),
            (86_400, "1d0h0m0s"),
        ] {
            assert_eq!(format_duration(Duration::from_secs(seconds)), text);
        }
        assert_eq!(
            format_time(Duration::from_millis(1_500)),
            "1970-01-01T00:00:01.500000000Z"
        );
    }

    #[test]
    fn monitoring_list_is_bounded() {
        let part = |offset, limit| {
            let items = 0..3_000;
            ListRange { offset, limit }.bounded().of(items)
        };
        assert_eq!(part(0, 0).len(), LIST_ITEMS_MAX);
        assert_eq!(part(0, 9_999).len(), LIST_ITEMS_MAX);
        assert_eq!(part(2_999, 2), [2_999]);
        assert!(part(usize::MAX, 2).is_empty());
    }
}
