use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rmcp::model::ResourceContents;
use tidings::streams::{FollowError, Followed, Following, StreamEnd};

use crate::characters::{is_text, whole_characters};
use crate::mcp::format::results::{StreamResult, json};
use crate::message_options::stream_uri;

/// Reads a page of a stream: the chunks that are written so far.
/// The page ends with the chunk that reaches 64 KiB, or with a later one that ends a character.
///
/// Returns the text, or the bytes if they are not text,
/// and a JSON object that says where the stream continues.
pub(crate) async fn read(
    following: Following,
    uri: &str,
) -> Result<Vec<ResourceContents>, FollowError> {
    // The page may leave out chunks that were read, so only the next request confirms any.
    let mut following = following.confirming_manually();
    let asked = following.offset();
    let (mut from, mut bytes) = (asked, Vec::new());
    // The length of each chunk.
    let mut lengths = Vec::new();
    // More chunks may be written later.
    let mut state = "open";
    let mut end = None;
    while let Some(followed) = following.so_far().await? {
        let is_full = is_full(&bytes) || lengths.len() >= CHUNKS_MAX;
        match followed {
            Followed::Chunk { bytes: chunk, .. } if !is_full => {
                bytes.extend_from_slice(&chunk);
                lengths.push(chunk.len());
            }
            // The stream no longer has the first chunks, so the
            // page begins later. A second gap ends the page.
            Followed::Missed { to, .. } if lengths.is_empty() && from == asked => from = to,
            Followed::Chunk { .. } | Followed::Missed { .. } => {
                state = "more";
                break;
            }
            Followed::End(reached) => {
                end = Some(reached);
                break;
            }
        }
    }
    if end.is_none() && state == "open" {
        cut_at_character(&mut bytes, &mut lengths);
    }
    let next = from.saturating_add(lengths.len() as u64);
    let reason = end.as_ref().map_or("", StreamEnd::reason);
    let state = StreamResult {
        from,
        next,
        state: end.as_ref().map_or(state, StreamEnd::name),
        reason: Some(reason.to_owned()).filter(|reason| !reason.is_empty()),
    };
    let content = match String::from_utf8(bytes) {
        Ok(text) => ResourceContents::text(text, uri),
        Err(error) => ResourceContents::blob(STANDARD.encode(error.as_bytes()), uri)
            .with_mime_type("application/octet-stream"),
    };
    let rest = format!(
        "tidings://streams/{}?from={next}",
        stream_uri::escape(following.id())
    );
    Ok(vec![content, json(&state, rest)])
}

/// A page that ended within a character would turn itself and the next page into binary data.
fn is_full(bytes: &[u8]) -> bool {
    match bytes.len() {
        ..BYTES_MAX => false,
        BYTES_MAX..EXTENDED_BYTES_MAX => whole_characters(bytes) == bytes.len(),
        _ => true,
    }
}

/// Leaves the last chunks of a text for the next page, until it ends with a whole character.
fn cut_at_character(bytes: &mut Vec<u8>, lengths: &mut Vec<usize>) {
    if !is_text(bytes) {
        return;
    }
    while whole_characters(bytes) < bytes.len()
        && let Some(last) = lengths.pop()
    {
        bytes.truncate(bytes.len() - last);
    }
}

/// The size at which a page ends, the same as for messages.
const BYTES_MAX: usize = 64 << 10;
/// The size at which a page ends even within a character.
const EXTENDED_BYTES_MAX: usize = 512 << 10;
/// The maximum number of chunks in a page. It bounds
/// the memory if another node sends many empty ones.
const CHUNKS_MAX: usize = 64 << 10;
