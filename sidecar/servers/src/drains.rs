//! The work of clients that a draining node waits for, whichever server it came through.

pub(crate) mod call_drain;
pub(crate) mod stream_drain;
