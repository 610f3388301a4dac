use crate::cli::output;

/// Prints a settings file with all settings as comments.
///
/// A test writes `example.toml` from the doc comments of the settings, together with
/// `docs/reference/configuration.md`. To change a text, change the comment of its field.
pub(crate) fn example() -> anyhow::Result<()> {
    output::write_stdout(include_str!("example.toml"))
}
