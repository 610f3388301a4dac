//! Finds the boundaries of UTF-8 characters in bytes that were cut anywhere.

/// Returns the length of `bytes` without an incomplete character at the end.
pub(crate) fn whole_characters(bytes: &[u8]) -> usize {
    let mut tail = (bytes.len().saturating_sub(3)..bytes.len()).rev();
    let last = tail.find(|at| !is_continuation(bytes[*at]));
    let is_incomplete = |at: &usize| {
        let character = str::from_utf8(&bytes[*at..]);
        character.is_err_and(|error| error.error_len().is_none())
    };
    last.filter(is_incomplete).unwrap_or(bytes.len())
}

/// Whether the bytes are UTF-8, except that the last character may be incomplete.
pub(crate) fn is_text(bytes: &[u8]) -> bool {
    str::from_utf8(&bytes[..whole_characters(bytes)]).is_ok()
}

pub(crate) fn is_continuation(byte: u8) -> bool {
    byte & 0b1100_0000 == 0b1000_0000
}
