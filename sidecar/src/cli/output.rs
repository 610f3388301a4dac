//! Prints results on standard output and everything else on standard error.
//!
//! Nothing here panics, even if a stream is closed. On a terminal, control characters are escaped
//! (`\u001b`), because text from other programs could otherwise move the cursor, rename the window
//! or reverse a line. A file or another program gets the bytes as they are, except in tables.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::iter;

use anyhow::Context;
use itertools::Itertools;

/// The reader of standard output has gone, as `head` does when it
/// has enough lines. The program then ends without an error message.
#[derive(Debug, thiserror::Error)]
#[error("the reader of standard output has gone")]
pub(crate) struct StdoutClosed;

/// Writes and flushes this text, so that the reader gets it at once.
pub(crate) fn write_stdout(text: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    let text = match stdout.is_terminal() {
        true => Cow::Owned(printable(&String::from_utf8_lossy(text.as_ref())).into_bytes()),
        false => Cow::Borrowed(text.as_ref()),
    };
    let written = stdout.write_all(&text);
    match written.and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        written => written.context("cannot write to standard output"),
    }
}

/// Writes a payload as it is. Only a terminal gets a line end after it.
pub(crate) fn write_payload(mut payload: Vec<u8>) -> anyhow::Result<()> {
    if io::stdout().is_terminal() && payload.last().is_some_and(|last| *last != b'\n') {
        payload.push(b'\n');
    }
    write_stdout(payload)
}

/// Prints a line for the user on standard error. Ignores errors,
/// so a closed standard error does not stop the program.
pub(crate) fn write_stderr(line: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{}", printable(&line.to_string()));
}

/// Replaces all control characters but ends of lines and tabs by
/// their escape sequences in JSON, so that JSON stays valid.
pub(crate) fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let is_end_of_line = character == '\r' && characters.peek() == Some(&'\n');
        let is_control = character.is_control() || is_bidi_control(character);
        if is_control && !matches!(character, '\n' | '\t') && !is_end_of_line {
            // Writing to a string cannot fail.
            let _ = write!(printable, "\\u{:04x}", u32::from(character));
        } else {
            printable.push(character);
        }
    }
    printable
}

/// Whether the character has the Unicode property `Bidi_Control`: it is invisible, and changes the
/// direction of the text around it.
fn is_bidi_control(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    )
}

/// Formats a row for each item under a heading, with columns as wide as their widest cell, up to [`COLUMN_MAX`].
pub(crate) fn table<T>(heading: &[&str], items: &[T], cells: impl Fn(&T) -> Vec<String>) -> String {
    let mut widths = vec![0; heading.len()];
    let heading = heading.iter().map(ToString::to_string).collect();
    let row = |item| cells(item).iter().map(|cell| printable(cell)).collect();
    let rows: Vec<Vec<String>> = iter::once(heading).chain(items.iter().map(row)).collect();
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().clamp(*width, COLUMN_MAX);
        }
    }
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths);
        let mut padded = cells.map(|(cell, &width)| format!("{cell:width$}"));
        format!("{}\n", padded.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Formats a number with its noun in the singular or the plural.
pub(crate) fn counted(number: usize, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

/// Formats the value, or a dash if there is none.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// Joins the first items of a list with commas, and counts the others.
pub(crate) fn first_of(total: usize, items: impl IntoIterator<Item = String>) -> String {
    const ITEMS_MAX: usize = 8;
    let mut shown: Vec<_> = items.into_iter().take(ITEMS_MAX).collect();
    if total > shown.len() {
        shown.push(format!("+{}", total - shown.len()));
    }
    or_dash((total > 0).then(|| shown.join(",")))
}

/// A longer cell shifts only the rest of its own row, so that one client cannot make all rows unreadable.
const COLUMN_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_the_terminal() {
        let text = "a\tb\r\n\u{1b}[2Jc\rd\u{7}\u{7f}\u{9b}31m \u{fc}\n";
        let shown = "a\tb\r\n\\u001b[2Jc\\u000dd\\u0007\\u007f\\u009b31m \u{fc}\n";
        assert_eq!(printable(text), shown);
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let table = |nodes: &[(&str, u32)]| {
            let cells = |(name, number): &(&str, u32)| vec![name.to_string(), number.to_string()];
            table(&["NODE", "N"], nodes, cells)
        };
        let text = table(&[("n1", 1), ("worker", 23)]);
        assert_eq!(text, "NODE    N\nn1      1\nworker  23\n");
        let reversed = table(&[("\u{202e}1n", 1)]);
        assert_eq!(reversed, "NODE      N\n\\u202e1n  1\n");
        assert_eq!(table(&[]), "NODE  N\n");
        let with_huge_cell = table(&[("n1", 1), (&"\u{200e}".repeat(20_000), 2)]);
        assert_eq!(with_huge_cell.lines().nth(1).unwrap().len(), COLUMN_MAX + 3);
    }
}
