//! Cron expressions. croner computes their times. This file adds the spellings of other schedulers, and
//! the advice on common mistakes.

use std::ops::Range;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use itertools::Itertools;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// Returns an expression in a form that nodes of all releases read, or says what is wrong with it.
pub(super) fn standardise(words: &[&str]) -> Result<String, String> {
    let expression = words.join(" ");
    check_size(&expression)?;
    match words {
        _ if parse(&expression, FixedTimeRule::All).is_ok() => Ok(expression),
        [_, _, _, _, _] => {
            let mut fields = words.iter().zip(&FIELDS).map(|(word, field)| {
                let spell_out = |item| field.spell_out(item).unwrap_or_else(|| item.into());
                word.split(',').map(spell_out).join(",")
            });
            Ok(fields.join(" "))
        }
        // Schedulers disagree on whether the sixth field is the second or the year.
        [_, _, _, _, _, _, ..] => {
            let after_first = words[1..6].join(" ");
            let has_seconds = words[2] != "?"
                && words[4] != "?"
                && parse(&after_first, FixedTimeRule::All).is_ok();
            Err(match has_seconds {
                true => format!(
                    "its first field seems to be the seconds; write `{after_first}`, where Sunday is 0, or give an interval of seconds as `every`"
                ),
                false => format!(
                    "it has more than five fields; write `{}`, where Sunday is 0",
                    words[..5].join(" ")
                ),
            })
        }
        _ => Ok(expression),
    }
}

pub(super) fn next(
    expression: &str,
    zone: TimeZone,
    after: Timestamp,
) -> Result<Timestamp, String> {
    let mut cron = parse(expression, FixedTimeRule::All)?;
    // A job for every hour must not pause in the hour that daylight saving repeats.
    if (0..24).all(|hour| matches!(cron.pattern.hour_match(hour), Ok(true))) {
        cron = parse(expression, FixedTimeRule::SingleValue)?;
    }
    let next = cron.find_next_occurrence(&ZonedDateTime::new(after, zone), false);
    next.map(|next| next.timestamp())
        .map_err(|_| "no day has such a time".into())
}

pub(super) fn warnings(expression: &str) -> Vec<String> {
    let words: Vec<_> = expression.split(' ').collect();
    let [minute, hour, day, _, weekday] = words[..] else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    for (word, count, unit, period) in [(minute, 60, "minutes", "hour"), (hour, 24, "hours", "day")]
    {
        if let Some(("*" | "0", step)) = word.split_once('/')
            && step
                .parse()
                .is_ok_and(|step| !u32::is_multiple_of(count, step))
        {
            warnings.push(format!(
                "`{word}` begins again in each {period}, so the runs are not {step} {unit} apart; give an interval as `every`"
            ));
        }
    }
    if hour.contains("12,13") && hour.contains("23,0") {
        warnings.push("the hours go on past midnight; for nine to five, write `9-17`".into());
    }
    let is_set = |word| !["*", "?"].contains(&word);
    if is_set(day) && is_set(weekday) && !weekday.starts_with('+') {
        warnings.push(format!(
            "it runs when the day is `{day}`, and also when the weekday is `{weekday}`; write `+{weekday}` to require both"
        ));
    }
    warnings
}

fn parse(expression: &str, rule: FixedTimeRule) -> Result<Cron, String> {
    check_size(expression)?;
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(rule)
        .sloppy_ranges(true)
        .build();
    parser.parse(expression).map_err(|error| error.to_string())
}

fn check_size(expression: &str) -> Result<(), String> {
    match expression.len() <= 512 && expression.is_ascii() {
        true => Ok(()),
        false => Err("it may have up to 512 ASCII characters".into()),
    }
}

/// The values of a field, and their names.
struct Field(Range<usize>, &'static str);

impl Field {
    /// Lists the values of a range that wraps around, such as `22-6`.
    fn spell_out(&self, item: &str) -> Option<String> {
        if let Some(required) = item.strip_prefix('+') {
            return Some(format!("+{}", self.spell_out(required)?));
        }
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse().ok().filter(|step| *step > 0)?;
        let (first, last) = range.split_once('-')?;
        let first = self.value(first)?;
        let last = self.value(last).filter(|last| *last < first)?;
        let values = (first..self.0.end).chain(self.0.start..=last);
        Some(values.step_by(step).join(","))
    }

    fn value(&self, text: &str) -> Option<usize> {
        let Self(values, names) = self;
        let named = names
            .split_whitespace()
            .position(|name| name.eq_ignore_ascii_case(text));
        let value = named
            .map(|index| values.start + index)
            .or_else(|| text.parse().ok());
        value.filter(|value| values.contains(value))
    }
}

const FIELDS: [Field; 5] = [
    Field(0..60, ""),
    Field(0..24, ""),
    Field(1..32, ""),
    Field(1..13, "jan feb mar apr may jun jul aug sep oct nov dec"),
    Field(0..7, "sun mon tue wed thu fri sat"),
];
