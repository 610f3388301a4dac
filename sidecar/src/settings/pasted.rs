//! Recognises what chats, web pages and word processors add to a text that is copied from them.

/// Removes a Markdown fence around a whole text. The lines keep their numbers.
pub(super) fn without_fence(text: &str) -> Option<String> {
    let mut lines: Vec<_> = text.trim_end().lines().collect();
    let last = lines.pop()?;
    let first = lines.iter_mut().find(|line| !line.trim().is_empty())?;
    (is_fence(std::mem::take(first)) && is_fence(last)).then(|| lines.join("\n") + "\n")
}

pub(super) fn is_fence(line: &str) -> bool {
    let line = line.trim_start();
    line.starts_with("```") || line.starts_with("~~~")
}

/// Whether a character has no width, and no script needs it.
pub(crate) fn is_invisible(char: char) -> bool {
    matches!(char, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Describes the first character that is invisible, or takes the place of a plain blank or quote.
pub(super) fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(|char| {
        let is_blank = char.is_whitespace() && !char.is_ascii();
        let nature = match char {
            _ if is_invisible(char) => "is invisible",
            _ if is_blank => "only looks like a plain space",
            '“' | '”' | '‘' | '’' | '„' => "only looks like a plain quote",
            _ => return None,
        };
        Some(format!(
            "the character {}, which {nature}",
            char.escape_unicode()
        ))
    })
}

/// Adds the [`lookalike`] to a problem that quotes a value with one.
pub(crate) fn explained(problem: String) -> String {
    match lookalike(&problem) {
        Some(character) => format!("{problem}; the value has {character}"),
        None => problem,
    }
}
