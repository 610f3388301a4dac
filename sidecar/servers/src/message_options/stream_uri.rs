//! The ID of a stream as a part of a URI. The ID of a named stream can contain almost any character.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tidings::streams::StreamId;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b':');

pub(crate) fn escape(id: &StreamId) -> String {
    utf8_percent_encode(&id.to_string(), ESCAPED).to_string()
}
