//! Reads the time at which a job is due, as people and programs write it.

use jiff::civil::{Date, DateTime, Time, Weekday};
use jiff::fmt::strtime;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use tidings::config::{self, parse_duration};

/// The delay of a job: up to ten years.
pub type Delay = config::Time<0, TEN_YEARS_MS>;
/// The interval of a schedule: from a second to ten years.
pub type Interval = config::Time<1_000, TEN_YEARS_MS>;

const TEN_YEARS_MS: u64 = 3_653 * 86_400_000;

/// A time or a time zone cannot be read.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DueTimeError {
    /// The text has none of the known forms, or names a day that does not exist.
    #[error(
        "{0:.80} is not a time; write it like 17:30, tomorrow 9am, friday 17:00, 2030-01-31 09:00 Europe/Berlin or 2030-01-31T08:00:00Z"
    )]
    Time(String),
    /// The text is a duration.
    #[error("{0:.80} is a duration, so give it as `after` instead of `at`")]
    Duration(String),
    /// The text has a space where the sign of its offset should be.
    #[error("the offset of {0:.80} has no sign; in a URL, write + as %2B")]
    OffsetSign(String),
    /// No time zone has this name.
    #[error("{0:.80} is not a time zone; use a name such as Europe/Berlin or UTC")]
    Zone(String),
}

/// Returns the time zone with this IANA name. The zones that come with the program go before the machine's.
///
/// # Errors
/// When there is none.
pub fn zone(name: &str) -> Result<TimeZone, DueTimeError> {
    let found = TimeZoneDatabase::bundled()
        .get(name)
        .or_else(|_| TimeZone::get(name));
    found.map_err(|_| DueTimeError::Zone(name.into()))
}

/// Reads RFC 3339, `@` with Unix seconds, `now`, `in` with a delay, or a day and a time of day. `zone` applies unless the text
/// ends with its own. A weekday, or a time without a day, means the next one after `now`.
///
/// # Errors
/// When the text has another form. Dates such as `1/2/2030` are refused, because countries read them
/// differently.
pub fn parse(text: &str, zone: &TimeZone, now: Timestamp) -> Result<Timestamp, DueTimeError> {
    const BYTES_MAX: usize = 128;
    Some(text.trim())
        .filter(|text| text.len() <= BYTES_MAX)
        .and_then(|text| {
            instant(text)
                .or_else(|| from_now(text, now))
                .or_else(|| local_time(text, zone, now))
        })
        .ok_or_else(|| mistake(text))
}

fn mistake(text: &str) -> DueTimeError {
    match text.rsplit_once(' ') {
        _ if parse_duration(text).is_ok() => DueTimeError::Duration(text.into()),
        Some((time, offset)) if instant(&format!("{time}+{offset}")).is_some() => {
            DueTimeError::OffsetSign(text.into())
        }
        _ => DueTimeError::Time(text.into()),
    }
}

fn instant(text: &str) -> Option<Timestamp> {
    match text.strip_prefix('@') {
        Some(seconds) => Timestamp::from_second(seconds.parse().ok()?).ok(),
        None if text.ends_with(']') => {
            let time =
                DateTimeParser::new().parse_zoned_datetime_with(&TimeZoneDatabase::bundled(), text);
            Some(
                time.or_else(|_| text.parse::<ZonedDateTime>())
                    .ok()?
                    .timestamp(),
            )
        }
        None => text.parse().ok(),
    }
}

fn from_now(text: &str, now: Timestamp) -> Option<Timestamp> {
    match text.split_once(' ') {
        Some(("in" | "In", delay)) => now.checked_add(delay.parse::<Delay>().ok()?.get()).ok(),
        _ => text.eq_ignore_ascii_case("now").then_some(now),
    }
}

fn local_time(text: &str, default_zone: &TimeZone, now: Timestamp) -> Option<Timestamp> {
    let with_zone = text.rsplit_once(' ');
    let with_zone = with_zone.and_then(|(rest, last)| Some((rest, zone_or_offset(last)?)));
    let (text, zone) = with_zone.unwrap_or((text, default_zone.clone()));
    if is_plain(text)
        && let Ok(time) = text.parse::<DateTime>()
    {
        return zone.to_timestamp(time).ok();
    }
    let text = text.to_ascii_lowercase();
    let words = text.split([' ', ',']);
    let words: Vec<_> = words.filter(|word| !["", "at"].contains(word)).collect();
    let today = zone.to_datetime(now).date();
    let (days, clock) = match &words[..] {
        [first, rest @ ..] if let Some(days) = days(first, today) => (days, rest),
        [rest @ .., last] if let Some(days) = days(last, today) => (days, rest),
        [] => return None,
        all => ([today, today.tomorrow().ok()?], all),
    };
    let time = time_of_day(&clock.join(" "))?;
    let [first, second] = days.map(|day| zone.to_timestamp(day.to_datetime(time)).ok());
    first.filter(|first| *first > now).or(second)
}

/// Whether a text has no zone or offset, which jiff would ignore when it reads a date.
fn is_plain(text: &str) -> bool {
    !text.contains(['[', '+']) && text.matches('-').count() == 2
}

/// Refuses `UTC+2`, which POSIX puts west of Greenwich and most people east.
fn zone_or_offset(word: &str) -> Option<TimeZone> {
    match word.starts_with(['+', '-']) {
        true => DateTimeParser::new().parse_time_zone(word).ok(),
        false => zone(word).ok(),
    }
}

/// Returns the day that a word names, and the day that it names once the time of day has passed.
fn days(word: &str, today: Date) -> Option<[Date; 2]> {
    match word {
        "today" => Some([today; 2]),
        "tomorrow" => Some([today.tomorrow().ok()?; 2]),
        _ if let Some(weekday) = weekday(word) => {
            let first = today.yesterday().ok()?.nth_weekday(1, weekday).ok()?;
            Some([first, first.nth_weekday(1, weekday).ok()?])
        }
        // Without this, `30-01-31` would be a day in the year 30.
        _ if word.find('-') != Some(4) => None,
        _ => Some([Date::strptime("%Y-%m-%d", word).ok()?; 2]),
    }
}

fn weekday(word: &str) -> Option<Weekday> {
    let read = |format| strtime::parse(format, word).ok()?.weekday();
    ["%A", "%a"].into_iter().find_map(read)
}

fn time_of_day(text: &str) -> Option<Time> {
    let text = match text {
        "" | "midnight" => "0:00",
        "noon" => "12:00",
        other => other,
    };
    let formats = ["%H:%M", "%H:%M:%S", "%I %p", "%I:%M %p", "%I:%M:%S %p"];
    formats
        .into_iter()
        .find_map(|format| Time::strptime(format, text).ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads a time in Berlin at 11:00 on the Saturday before daylight saving begins.
    fn read(text: &str) -> Option<String> {
        let now = "2030-03-30T10:00:00Z".parse().unwrap();
        let time = parse(text, &zone("Europe/Berlin").unwrap(), now).ok()?;
        Some(time.strftime("%m-%d %H:%M").to_string())
    }

    #[test]
    fn times_mean_what_people_expect() {
        for (text, utc) in [
            ("17:30", "03-30 16:30"),
            ("5:30 PM", "03-30 16:30"),
            ("now", "03-30 10:00"),
            ("in 10 minutes", "03-30 10:10"),
            ("noon", "03-30 11:00"),
            ("12am", "03-30 23:00"),
            ("9:00", "03-31 07:00"),
            ("today 9am", "03-30 08:00"),
            ("Tomorrow at 9am", "03-31 07:00"),
            ("9 am tomorrow", "03-31 07:00"),
            ("tomorrow 2:30", "03-31 01:30"),
            ("sat 12:00", "03-30 11:00"),
            ("Saturday, 9:00", "04-06 07:00"),
            ("tuesday", "04-01 22:00"),
            ("9am America/New_York", "03-30 13:00"),
            ("2030-07-01", "06-30 22:00"),
            ("2030-7-1 9:00 utc", "07-01 09:00"),
            ("2030-07-01T09:00", "07-01 07:00"),
            ("2030-07-01 09:00:00 -0400", "07-01 13:00"),
            ("2030-07-01T09:00:00.5+05:30", "07-01 03:30"),
            ("2030-07-01T09:00[Asia/Tokyo]", "07-01 00:00"),
            ("@1893456000", "01-01 00:00"),
        ] {
            assert_eq!(read(text).as_deref(), Some(utc), "{text}");
        }
    }

    #[test]
    fn doubtful_times_are_refused() {
        for text in [
            "",
            "9",
            "10m",
            "25:00",
            "13pm",
            "1/2/2030",
            "01-02-30",
            "2030-02-30",
            "9:00 PST",
            "9:00 UTC+2",
            "2030-07-01T09:00[Nowhere]",
            "2030-07-01T09:00:00 02:00",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
        assert!(mistake("10m").to_string().contains("`after`"));
        assert!(
            mistake("2030-07-01T09:00:00 02:00")
                .to_string()
                .contains("%2B")
        );
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "(9999-12-31|[0-9]{1,4}|[-+:@T ]|pm|mon|UTC|\\PC){0,12}") {
            read(&text);
        }
    }
}
