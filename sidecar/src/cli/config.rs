//! `tidings config`: shows and checks settings, without starting a node.

use anyhow::Context;
use clap::{Args, Subcommand};
use tidings::Identity;

use crate::cli::output;
use crate::settings::{NO_DATA_DIR, SettingsArgs};

/// A command on configurations.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    Check(Box<CheckArgs>),
    /// Print a settings file with all settings, their meanings and their defaults
    Example,
}

/// Print the settings that `tidings run` would use with the same flags, or the problem with them. Secrets are hidden
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    settings: SettingsArgs,
}

/// Prints the settings as TOML, in the form of a settings file.
pub(crate) fn check(args: &CheckArgs) -> anyhow::Result<()> {
    let mut settings = args.settings.load()?;
    if let Some(error) = settings.unresolved {
        return Err(error);
    }
    let damaged = settings.identity.as_mut().map(Identity::take_damaged);
    if let Some((_, error)) = damaged.into_iter().flatten().next() {
        return Err(error).context("tls_dir");
    }
    for variable in settings.unknown_variables {
        output::write_stderr(format_args!(
            "warning: environment variable {variable} matches no setting"
        ));
    }
    let access = &settings.config.access;
    for warning in access.warnings(&settings.config.keys.parse(access)?) {
        output::write_stderr(format_args!("warning: {warning}"));
    }
    if settings.is_in_memory {
        settings.config.node.data_dir = Some(NO_DATA_DIR.into());
    }
    settings.config.tracing = settings.config.tracing.without_secrets();
    let mut all = toml::Table::try_from(&settings.config)?;
    all.extend(toml::Table::try_from(
        settings.config.keys.without_secrets(),
    )?);
    output::write_stdout(all.to_string())
}

/// Prints a settings file with all settings as comments.
///
/// A test writes `example.toml` from the doc comments of the settings, together with
/// `docs/reference/configuration.md`. To change a text, change the comment of its field.
pub(crate) fn example() -> anyhow::Result<()> {
    output::write_stdout(include_str!("example.toml"))
}
