//! Generates `tidings config example` and `docs/reference/configuration.md` from the doc comments of
//! the settings, and `docs/reference/cli.md` from the program's help. The program embeds the example,
//! because its package lacks the other crates. `docs/reference/openapi.json` is what a node serves.

mod commands;
mod doc_comments;
mod rights;
mod tables;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::process::{path, printed};
use crate::http::HttpServer;
use tables::{Setting, Shown, Table, defaults, tables};

const UPDATE: &str = "UPDATE_REFERENCE=1 cargo test --workspace --test it reference_is_current";
/// On the page, everything after this line is generated.
const MARKER: &str = "<!-- The rest is made from the doc comments of the settings. -->\n";
const EXAMPLE_HEAD: &str = "\
# Settings of a Tidings node, for `tidings run --config FILE`.
#
# Each setting is shown with its default, or with an example if it has none. To change one, remove
# the `#` or `# Example:` before it. `tidings config check --config FILE` prints the result.
";

#[tokio::test]
async fn reference_is_current() {
    let (_, openapi) = HttpServer::start().await.get("/v1/openapi.json").await;
    let tables = tables();
    let page = fs::read_to_string(in_repository("docs/reference/configuration.md")).unwrap();
    let (written, _) = page.split_once(MARKER).unwrap();
    let sections: String = tables.iter().map(as_markdown).collect();
    let example: String = tables.iter().map(as_toml).collect();
    for (file, text) in [
        (
            "docs/reference/configuration.md",
            [written, MARKER, &sections].concat(),
        ),
        (
            "sidecar/src/cli/example.toml",
            [EXAMPLE_HEAD, &example].concat(),
        ),
        ("docs/reference/cli.md", commands::page()),
        ("docs/reference/openapi.json", openapi),
        (rights::PAGE, rights::page()),
    ] {
        if fs::read_to_string(in_repository(file)).unwrap_or_default() != text {
            let updates = std::env::var_os("UPDATE_REFERENCE").is_some();
            assert!(updates, "{file} is stale; run: {UPDATE}");
            fs::write(in_repository(file), text).unwrap();
        }
    }
}

#[test]
fn example_has_every_setting_and_no_other() {
    let example = printed(&["config", "example"]);
    let all = uncommented(&example, |_| true);
    let mut shown: Value = toml::from_str(&all).unwrap();
    for list in ["identities", "token_keys", "roles", "rates"] {
        assert!(shown.as_object_mut().unwrap().remove(list).is_some());
    }
    let (shown, known) = (keys("", &shown), keys("", &defaults()));
    let differing: Vec<_> = shown.symmetric_difference(&known).collect();
    assert!(
        differing.is_empty(),
        "{differing:?}: see SOURCES in reference/tables.rs, then run: {UPDATE}"
    );
}

#[test]
fn example_means_the_defaults_as_printed_and_uncommented() {
    let example = printed(&["config", "example"]);
    let expected = printed(&["config", "check"]);
    assert_eq!(checked(&example), expected);
    let with_defaults = uncommented(&example, |line| !line.starts_with("# Example: "));
    assert!(with_defaults.contains("\ninterval = "), "{with_defaults}");
    assert_eq!(checked(&with_defaults), expected);
}

#[test]
fn examples_of_settings_without_a_default_are_valid() {
    // The check would read these files and secrets.
    let is_complete = |line: &str| !line.contains("\"/etc/") && !line.contains("…\"");
    let result = checked(&uncommented(&printed(&["config", "example"]), is_complete));
    assert!(result.contains("30/min, burst 5"), "{result}");
}

#[test]
fn comments_of_settings_name_the_real_defaults() {
    for Table {
        header, settings, ..
    } in tables()
    {
        for Setting { name, text, value } in settings {
            let Shown::Default(default) = value else {
                continue;
            };
            let text = text.replace("efault and maximum ", "efault ");
            let Some((_, stated)) = text.split_once("efault ") else {
                continue;
            };
            let is_stated = |form: &String| {
                let rest = stated
                    .strip_prefix(form)
                    .map(|rest| rest.trim_start_matches(','));
                rest.is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
            };
            let forms = in_words(&default);
            assert!(forms.iter().any(is_stated), "{header} {name}: {forms:?}");
        }
    }
}

fn in_repository(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn as_toml(table: &Table) -> String {
    let Table { header, text, .. } = table;
    let mut toml = match (header.is_empty(), table.is_example) {
        (true, _) => String::new(),
        (_, true) => format!("\n\n{}# Example: {header}\n", comment(text)),
        (_, false) => format!("\n\n{}{header}\n", comment(text)),
    };
    for Setting { name, text, value } in &table.settings {
        toml += &match value {
            Shown::Default(value) => format!("\n{}#{name} = {value}\n", comment(text)),
            Shown::Example(value) => format!("\n{}# Example: {name} = {value}\n", comment(text)),
        };
    }
    toml
}

/// Breaks a text into comment lines of up to 100 characters.
fn comment(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < 100 => *line += &format!(" {word}"),
            _ => lines.push(format!("# {word}")),
        }
    }
    lines.join("\n") + "\n"
}

fn as_markdown(table: &Table) -> String {
    let mut markdown = match table.header {
        "" => "\n## Node and listeners\n".to_owned(),
        header => format!("\n## `{header}`\n\n{}\n", table.text),
    };
    let (column, such_as) = match table.is_example {
        true => ("Example", ""),
        false => ("Default", "such as "),
    };
    markdown += &format!("\n| Key | {column} | Meaning |\n| --- | --- | --- |\n");
    for Setting { name, text, value } in &table.settings {
        let (value, text) = match value {
            Shown::Default(value) => (format!("`{value}`"), without_default(text, value)),
            Shown::Example(value) => (format!("{such_as}`{value}`"), text.clone()),
        };
        markdown += &format!("| `{name}` | {value} | {} |\n", text.replace('|', "\\|"));
    }
    markdown
}

/// Removes the words that only repeat the column of defaults. A size stays, because it has a unit there.
fn without_default(text: &str, default: &Value) -> String {
    let mut text = text.to_owned();
    for form in in_words(default).iter().filter(|it| !it.ends_with("iB")) {
        for (rest, kept) in [
            (".", ""),
            (", from", " From"),
            (", at", " At"),
            (", up", " Up"),
        ] {
            text = text.replace(&format!(" Default {form}{rest}"), kept);
        }
    }
    text
}

/// Removes the `#` before the chosen settings of the example, as a user would.
fn uncommented(example: &str, is_chosen: impl Fn(&str) -> bool) -> String {
    let edit = |line: &str| {
        let default = line.strip_prefix('#').filter(|rest| !rest.starts_with(' '));
        let setting = line.strip_prefix("# Example: ").or(default);
        setting
            .filter(|_| is_chosen(line))
            .unwrap_or(line)
            .to_owned()
            + "\n"
    };
    example.lines().map(edit).collect()
}

/// Returns what `tidings config check` prints for this file.
fn checked(settings: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "tidings.toml");
    fs::write(&file, settings).unwrap();
    printed(&["config", "check", "--config", &file])
}

fn keys(table: &str, settings: &Value) -> BTreeSet<String> {
    let Some(settings) = settings.as_object() else {
        return [table.trim_start_matches('.').to_owned()].into();
    };
    let of_entry = |(name, value)| keys(&format!("{table}.{name}"), value);
    settings.iter().flat_map(of_entry).collect()
}

/// Returns the ways in which a comment may write a value.
fn in_words(value: &Value) -> Vec<String> {
    match value {
        Value::Number(number) => {
            let number = number.as_u64().unwrap();
            let units = [(1 << 10, "KiB"), (1 << 20, "MiB"), (1 << 30, "GiB")];
            let units = units.into_iter().filter(|(size, _)| number % size == 0);
            let sizes = units.map(|(size, unit)| format!("{} {unit}", number / size));
            sizes.chain([with_commas(number)]).collect()
        }
        Value::String(time) if tidings::config::parse_duration(time).is_ok() => {
            let (number, unit) = time.split_at(time.find(char::is_alphabetic).unwrap());
            vec![format!(
                "{number} {}",
                if unit == "m" { "min" } else { unit }
            )]
        }
        Value::String(text) => vec![format!("`{text}`")],
        Value::Array(items) if items.is_empty() => vec!["none".into()],
        other => vec![other.to_string()],
    }
}

fn with_commas(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", with_commas(thousands), number % 1000),
    }
}
