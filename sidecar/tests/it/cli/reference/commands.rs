//! Turns the `--help` of every command into `docs/reference/cli.md`.

use crate::cli::process::printed;

const HEAD: &str = "\
# Command line

<!-- This page is made from the `--help` of each command. -->

This page lists every command of `tidings`, as `tidings COMMAND --help` describes it. The options of the
first section apply to all commands. [Configuration](configuration.md) lists the settings of a node.
";

/// The help of one command.
#[derive(Default)]
struct Help {
    paragraphs: Vec<String>,
    usage: Vec<String>,
    /// The name and summary of each subcommand.
    commands: Vec<(String, String)>,
    arguments: Vec<Argument>,
}

/// A positional argument or a flag.
#[derive(Default, PartialEq)]
struct Argument {
    name: String,
    meaning: String,
    default: String,
    variable: String,
}

pub(super) fn page() -> String {
    let global = Help::of(&[]).arguments;
    HEAD.to_owned() + &sections(&[], &global)
}

/// Returns the section of a command, followed by those of its subcommands.
fn sections(path: &[&str], global: &[Argument]) -> String {
    let mut help = Help::of(path);
    let title = [&["tidings"], path].concat().join(" ");
    let level = if path.len() > 1 { "###" } else { "##" };
    let mut text = format!("\n{level} `{title}`\n\n");
    for paragraph in &help.paragraphs {
        text += &format!("{}\n\n", sentence(paragraph));
    }
    text += &format!("```text\n{}\n```\n", help.usage.join("\n"));
    if !help.commands.is_empty() {
        text += "\n| Command | Purpose |\n| --- | --- |\n";
    }
    for (name, summary) in &help.commands {
        let anchor = format!("{title} {name}").replace(' ', "-");
        text += &row(&[&format!("[`{name}`](#{anchor})"), summary]);
    }
    help.arguments
        .retain(|argument| path.is_empty() || !global.contains(argument));
    if !help.arguments.is_empty() {
        text += "\n| Argument | Meaning | Default | Environment |\n| --- | --- | --- | --- |\n";
    }
    for argument in &help.arguments {
        let name = format!("`{}`", argument.name);
        let meaning = argument.meaning.trim();
        text += &row(&[&name, meaning, &argument.default, &argument.variable]);
    }
    for (name, _) in &help.commands {
        text += &sections(&[path, &[name.as_str()]].concat(), global);
    }
    text
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<_> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Restores the full stop that clap removes.
fn sentence(text: &str) -> String {
    match text.ends_with(['.', ':']) {
        true => text.to_owned(),
        false => format!("{text}."),
    }
}

impl Help {
    fn of(path: &[&str]) -> Self {
        let mut help = Self::default();
        let mut heading = "";
        let output = printed(&[path, &["--help"]].concat());
        for line in output.lines().filter(|line| !line.trim().is_empty()) {
            let text = line.trim();
            if let Some(usage) = line.strip_prefix("Usage: ") {
                heading = "Usage";
                help.usage.push(usage.to_owned());
            } else if !line.starts_with(' ') {
                match line.strip_suffix(':') {
                    Some(next) => heading = next,
                    None => help.paragraphs.push(text.to_owned()),
                }
            } else if heading == "Usage" {
                help.usage.push(text.to_owned());
            } else if heading == "Commands" {
                let (name, summary) = text.split_once(' ').unwrap();
                help.commands.push((name.into(), summary.trim().into()));
            } else if line.starts_with("          ") {
                help.arguments.last_mut().unwrap().add(text);
            } else {
                help.arguments.push(Argument {
                    name: text.to_owned(),
                    ..Argument::default()
                });
            }
        }
        help.commands.retain(|(name, _)| name != "help");
        help
    }
}

impl Argument {
    /// Adds a line of the argument's description.
    fn add(&mut self, line: &str) {
        let note = |name: &str| line.strip_prefix(name)?.strip_suffix(']');
        if let Some(default) = note("[default: ") {
            self.default = format!("`{default}`");
        } else if let Some(variable) = note("[env: ") {
            self.variable = format!("`{}`", variable.trim_end_matches('='));
        } else if let Some(values) = note("[possible values: ") {
            self.meaning += &format!(" Possible values: {values}.");
        } else if let Some(choice) = line.strip_prefix("- ") {
            let (value, meaning) = choice.split_once(':').unwrap_or((choice, ""));
            self.meaning += &format!(" `{value}`: {}", sentence(meaning.trim()));
        } else if let Some((meaning, default)) = line.split_once(" [default: ") {
            // The description itself names a default that clap does not know.
            self.default = default.trim_end_matches(']').to_owned();
            self.add(meaning);
        } else if line != "Possible values:" {
            self.meaning += &format!(" {}", sentence(line));
        }
    }
}
