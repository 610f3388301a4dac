//! Reads the doc comments of a struct or enum from its source file, as rustfmt lays it out.

/// A struct or enum with its documentation.
pub(super) struct Item {
    /// The first paragraph of its comment.
    pub(super) summary: String,
    pub(super) members: Vec<Member>,
}

/// A field or variant that Serde reads under its own name.
pub(super) struct Member {
    pub(super) name: String,
    /// The type of a field. Empty for a variant.
    pub(super) kind: String,
    /// All paragraphs of its comment.
    pub(super) text: String,
}

/// Finds the item that is declared like this, such as `struct Config`.
pub(super) fn find(source: &str, declaration: &str) -> Option<Item> {
    let (before, after) = source.split_once(&format!("\npub {declaration} {{\n"))?;
    let (_, head) = before.rsplit_once("\n\n")?;
    let summary = head.lines().map_while(|line| line.strip_prefix("/// "));
    let (mut members, mut comment, mut is_hidden) = (Vec::new(), Vec::new(), false);
    for line in after.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.extend(text.split_whitespace());
        } else if matches!(line, "#[serde(skip)]" | "#[serde(flatten)]") {
            is_hidden = true;
        } else if let Some((name, kind)) = member(line) {
            if !is_hidden {
                let (name, kind) = (name.to_owned(), kind.to_owned());
                let text = without_links(&comment.join(" "));
                members.push(Member { name, kind, text });
            }
            (comment, is_hidden) = (Vec::new(), false);
        }
    }
    let summary = without_links(&Vec::from_iter(summary).join(" "));
    Some(Item { summary, members })
}

/// Returns the name and type in the line of a public field or a plain variant.
fn member(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_suffix(',')?;
    match line.strip_prefix("pub ") {
        Some(field) => field.split_once(": "),
        None => line
            .chars()
            .all(char::is_alphanumeric)
            .then_some((line, "")),
    }
}

/// Replaces links to Rust items by their labels. A link alone in parentheses is left out.
fn without_links(text: &str) -> String {
    let Some((before, after)) = text.split_once("](") else {
        return text.to_owned();
    };
    let (before, label) = before.rsplit_once('[').unwrap();
    let (_, after) = after.split_once(')').unwrap();
    match before.strip_suffix(" (").zip(after.strip_prefix(')')) {
        Some((before, after)) => format!("{before}{}", without_links(after)),
        None => format!("{before}{label}{}", without_links(after)),
    }
}
