use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use tidings_servers::address::{list_items, unquoted};
use tidings_servers::log::{CallSiteLimit, LogWriter};
use tracing::error;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt};

use crate::cli::output::printable;
use crate::cli::run::background::Background;

/// The options for logging. The log goes to standard error.
#[derive(Debug, Args)]
pub(crate) struct LoggingArgs {
    /// The level to log: error, warn, info, debug, trace, or a filter such
    /// as `info,tidings=debug` [default: info for `run`, warn otherwise]
    #[arg(
        long,
        global = true,
        env = "TIDINGS_LOG",
        value_name = "FILTER",
        hide_env_values = true,
        help_heading = "Logging"
    )]
    log: Option<String>,
    /// The format of the log
    #[arg(
        long,
        global = true,
        env = "TIDINGS_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "human",
        ignore_case = true,
        hide_env_values = true,
        help_heading = "Logging"
    )]
    log_format: LogFormat,
}

/// The running log.
#[derive(Debug)]
pub(crate) struct Logging {
    format: LogFormat,
    limit: CallSiteLimit,
    writer: LogWriter,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Text for people.
    Human,
    /// One JSON object a line.
    Json,
}

/// Libraries that log more than a user needs, with the level they get unless the user names
/// them. rmcp is off, because it logs an error whenever a client does not wait for its answer.
const QUIET: &str = "quinn=warn,quinn_proto=warn,quinn_udp=warn,rustls=warn,\
                     hyper_util=warn,rmcp=off,";

impl LoggingArgs {
    /// Starts logging at `level`, unless the user chose a filter.
    pub(crate) fn start(
        &self,
        level: &str,
        background: Option<Background>,
    ) -> anyhow::Result<Logging> {
        let asked = self.log.as_deref().filter(|log| !unquoted(log).is_empty());
        let asked = asked.unwrap_or(level);
        let filter = filter(asked).context("--log (or TIDINGS_LOG)")?;
        let limit = CallSiteLimit::default();
        let started = match background {
            Some(background) => LogWriter::start(background.open_log()?, limit.clone()),
            None => LogWriter::start(io::stderr(), limit.clone()),
        };
        let writer = started.context("cannot start the log")?;
        // The writer counts the lines that it cannot write. The layer must not report them as well.
        let lines = fmt::layer()
            .log_internal_errors(false)
            .with_writer(writer.clone());
        // See https://no-color.org
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_colored = io::stderr().is_terminal() && !no_color;
        let lines = match self.log_format {
            LogFormat::Human => lines.with_ansi(is_colored).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry()
            .with(filter)
            .with(lines.with_filter(limit.clone()))
            .init();
        Ok(Logging {
            format: self.log_format,
            limit,
            writer,
        })
    }
}

impl Logging {
    /// Logs the error that ended the program, with all its causes.
    pub(crate) fn report(&self, error: &anyhow::Error) {
        match self.format {
            LogFormat::Human => {
                // This writer never fails.
                let error = printable(&format!("error: {error:#}"));
                let _ = writeln!(self.writer.clone(), "{error}");
            }
            LogFormat::Json => error!("{error:#}"),
        }
    }

    /// Writes the remaining lines, for up to [`FLUSH_MAX`].
    pub(crate) fn finish(self) {
        self.limit.report(true);
        self.writer.flush(FLUSH_MAX);
    }
}

/// How long the last lines may take.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Combines the user's filter with [`QUIET`]. The user's filter wins.
fn filter(asked: &str) -> anyhow::Result<EnvFilter> {
    let directives: Vec<_> = list_items(asked).map(directive).collect::<Result<_, _>>()?;
    let filter = format!("{QUIET}{}", directives.join(","));
    Ok(EnvFilter::builder().parse(filter)?)
}

/// Checks one part of a filter. `EnvFilter` would take an unknown
/// word for the name of a library, and then log nothing else.
fn directive(text: &str) -> anyhow::Result<String> {
    let (target, level) = match text.rsplit_once('=') {
        Some((target, level)) => (Some(target), level),
        None => (None, text),
    };
    let level = match level.to_lowercase().as_str() {
        "warning" => "warn".to_owned(),
        _ => level.to_owned(),
    };
    let is_library = |name: &str| {
        let is_quiet = QUIET.split([',', '=']).any(|word| word == name);
        is_quiet || name.starts_with("tidings") || name.contains("::")
    };
    // Brackets select spans and their fields.
    let is_known = level.parse::<LevelFilter>().is_ok() || text.contains('[');
    ensure!(
        is_known || (target.is_none() && is_library(text)),
        "{level:?} is not a level: use error, warn, info, debug, trace or off, \
         or a filter such as info,tidings=debug"
    );
    Ok(target.map_or_else(|| level.clone(), |target| format!("{target}={level}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filter_of_the_user_wins() {
        let shown = filter("debug,quinn=trace").unwrap().to_string();
        assert!(
            shown.contains("quinn=trace") && !shown.contains("quinn=warn"),
            "{shown}"
        );
        assert!(shown.contains("rustls=warn"), "{shown}");
    }

    #[test]
    fn a_level_is_understood_as_people_write_it() {
        let same = |one, other| {
            let shown = |asked| filter(asked).unwrap().to_string();
            assert_eq!(shown(one), shown(other));
        };
        same("warning", "warn");
        same("'Warning'", "warn");
        same("info, tidings=WARNING", "info,tidings=warn");
        same("DEBUG", "debug");
    }

    #[test]
    fn an_unknown_level_is_refused() {
        for asked in ["loud", "t", "info,wran", "tidings=loud", "loud=very"] {
            let told = filter(asked).unwrap_err().to_string();
            assert!(told.contains("is not a level: use error, warn"), "{told}");
        }
        for asked in ["tidings", "info,quinn", "tidings::node", "[span{a=b}]=info"] {
            assert!(filter(asked).is_ok(), "{asked}");
        }
    }
}
