//! Parts of arguments and pages of results, which only nodes of version 0.2 need.
//!
//! Those nodes understand no call of more than 15 KiB, and no answer of more than 56 KiB. Between
//! newer nodes, the library carries bodies of any length.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use tidings::gateway::BudgetShare;
use tokio::time::Instant;

use super::inbox_call::{InboxAnswer, InboxReply, WithData};
use crate::mcp::format::tool_error::ToolError;

/// A page of a result, and the number of bytes that follow it.
pub(crate) type Page = (Bytes, usize);

/// Answers with as much of a result as fits, beginning after `from` bytes.
pub(crate) fn page(result: &Bytes, from: usize) -> InboxReply {
    let mut rest = result.slice(from.min(result.len())..);
    let data = rest.split_to(rest.len().min(PAGE_BYTES));
    WithData(InboxAnswer::Result { rest: rest.len() }, data)
}

/// Fetches the pages that follow the first one, and joins them. Returns `None` if the messages have
/// returned to the inbox. A result that is too long stays incomplete, so that it does not parse.
pub(crate) async fn join_pages<F: Future<Output = Result<Option<Page>, ToolError>>>(
    mut page: Option<Page>,
    payload_bytes_max: usize,
    fetch_from: impl Fn(usize) -> F,
) -> Result<Option<Vec<u8>>, ToolError> {
    // JSON takes up to eight bytes for one of a payload.
    let bytes_max = 8 * (payload_bytes_max + (128 << 10));
    let mut json = Vec::new();
    while let Some((data, rest)) = page {
        json.extend_from_slice(&data);
        if rest == 0 || json.len().saturating_add(rest) > bytes_max {
            return Ok(Some(json));
        }
        page = fetch_from(json.len()).await?;
    }
    Ok(None)
}

/// Splits arguments into the leading parts and the last one. Returns `None` if they fit into one.
pub(crate) fn split(arguments: &Bytes) -> Option<(Vec<Bytes>, Bytes)> {
    let parts = arguments.chunks(PART_BYTES);
    let mut parts: Vec<_> = parts.map(|part| arguments.slice_ref(part)).collect();
    let last = parts.pop()?;
    (!parts.is_empty()).then_some((parts, last))
}

/// The unfinished uploads to one inbox, by the number of their call. There are at most
/// [`UPLOADS_MAX`], within the node's memory budget. A further one is refused.
#[derive(Debug)]
pub(crate) struct Uploads {
    /// The parts so far, and when the last one came.
    open: HashMap<u64, (Vec<u8>, Instant)>,
    held: BudgetShare,
}

impl Uploads {
    pub(crate) fn new(held: BudgetShare) -> Self {
        let open = HashMap::new();
        Self { open, held }
    }

    /// Adds a part. Returns false, and forgets the upload, if it would have more than `bytes_max`
    /// bytes, or if there is no room.
    pub(crate) fn add(&mut self, call: u64, part: &[u8], bytes_max: usize) -> bool {
        let is_alive =
            |id: &u64, (_, at): &mut (_, Instant)| *id == call || at.elapsed() < PAUSE_MAX;
        self.open.retain(is_alive);
        let mut parts = self
            .open
            .remove(&call)
            .map_or(Vec::new(), |(parts, _)| parts);
        let has_room = parts.len() + part.len() <= bytes_max
            && self.open.len() < UPLOADS_MAX
            && self.held.admits(part.len());
        if has_room {
            parts.extend_from_slice(part);
            self.open.insert(call, (parts, Instant::now()));
        }
        self.count();
        has_room
    }

    /// Returns the parts of this call.
    pub(crate) fn take(&mut self, call: u64) -> Vec<u8> {
        let upload = self.open.remove(&call);
        self.count();
        upload.map_or(Vec::new(), |(parts, _)| parts)
    }

    fn count(&mut self) {
        let bytes = self.open.values().map(|(parts, _)| parts.capacity());
        self.held.set(bytes.sum());
    }
}

// Both leave 2 KiB for the line of JSON, which may have an identity with escapes.
const PART_BYTES: usize = 13 << 10;
const PAGE_BYTES: usize = 54 << 10;
const UPLOADS_MAX: usize = 64;
/// After this time without a part, an upload counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(60);
