use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use tidings::gateway::BudgetShare;
use tokio::time::timeout;

use crate::http::error::Error;
use crate::http::server::Connection;

/// Reads a request body of up to `bytes_max` bytes, and returns it with its share of the node's
/// memory budget. Status 413 refuses a longer body, and 503 one above 64 KiB for which the budget
/// has no room. While it waits for the caller, the connection may be closed for another one.
pub(super) async fn read(
    connection: &Connection,
    mut held: BudgetShare,
    body: Body,
    bytes_max: usize,
) -> Result<(Bytes, BudgetShare), Error> {
    let mut payload = BytesMut::new();
    let mut parts = body.into_data_stream();
    while let Some(part) = connection
        .wait_for_caller(timeout(PAUSE_MAX, parts.next()))
        .await
        .map_err(|_| {
            let problem = format!("no data of the body arrived for {} s", PAUSE_MAX.as_secs());
            Error::new(StatusCode::REQUEST_TIMEOUT, problem)
        })?
    {
        let part = part.map_err(|e| Error::bad_request(format!("the body is incomplete: {e}")))?;
        let bytes = payload.len() + part.len();
        if bytes > bytes_max {
            let problem = format!(
                "the body has more than {bytes_max} bytes, the limit (payload_bytes_max); raise that setting, or send the data as a stream"
            );
            return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, problem));
        }
        admit(&held, part.len(), bytes)?;
        payload.extend_from_slice(&part);
        held.set(payload.capacity());
    }
    Ok((payload.freeze(), held))
}

/// Checks that the memory budget has room for `more` bytes of a body with `all` bytes.
pub(super) fn admit(held: &BudgetShare, more: usize, all: usize) -> Result<(), Error> {
    if all > UNCOUNTED_BYTES_MAX && !held.admits(more) {
        return Err(Error::unavailable(
            "too much data is already waiting on this node: try again later",
        ));
    }
    Ok(())
}

/// How long a caller may pause within a body.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A body up to this size is read even if the memory budget is used up.
const UNCOUNTED_BYTES_MAX: usize = 64 << 10;
