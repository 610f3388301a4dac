//! Keeps a running node in the cluster when a copy of it starts, for example from a cloned disk.
//!
//! A later incarnation normally replaces the earlier one. But if the earlier one still has a link,
//! and the later one dials from elsewhere, the node first asks the earlier one whether it is alive.
//! The same question tells that node about its copy.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::AskError;
use crate::link::Link;

/// Returns whether the peer of a link still answers, although a later incarnation of it has dialled
/// from this address.
pub(crate) async fn is_still_running(link: &Link, later: SocketAddr) -> bool {
    if link.connection.remote_address() == later {
        // The later incarnation has the socket of the earlier one.
        return false;
    }
    let question = Bytes::from([PREFIX, later.to_string().as_bytes()].concat());
    let patience = PATIENCE + 3 * link.connection.rtt();
    let answer = timeout(patience, link.questions.ask(question)).await;
    matches!(answer, Ok(Ok(_) | Err(AskError::Unanswered)))
}

/// Returns the address of this node's copy, if the question reports a copy.
pub(crate) fn parse(question: &[u8]) -> Option<SocketAddr> {
    let addr = str::from_utf8(question.strip_prefix(PREFIX)?).ok()?;
    addr.parse().ok()
}

/// Marks the question. No question of the transport's user begins with these bytes.
const PREFIX: &[u8] = b"\xffnamesake ";
/// How long to wait for the earlier incarnation. A node that restarts at another address before
/// its death is noticed gets its link this much later.
const PATIENCE: Duration = Duration::from_secs(1);
