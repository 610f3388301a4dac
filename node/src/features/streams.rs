//! Streams: output that a tool writes bit by bit, stored so that others can read it from any point.
//!
//! A stream is an object on its writer's node, not a series of messages. A reader on another node
//! opens a *feed*, over which the writer's node pushes the chunks as far as the reader gives credit.
//! If anything is lost, the reader opens another feed from its offset. So a reader gets every stored
//! chunk once and in order. A writer waits for its reader only if it has asked to.
//!
//! A stream may have a name, which is a claim while the stream is written, and a [label] while it is stored.

pub(crate) mod chunk_log;
pub(crate) mod directory;
#[cfg(test)]
mod feed_tests;
pub(crate) mod following;
mod inbound_feed;
pub(crate) mod inbound_feeds;
mod label;
pub(crate) mod local_streams;
pub(crate) mod naming;
mod outbound_feeds;
mod readers;
pub(crate) mod remote_stream;
pub(crate) mod serving;
mod shares;
mod store;
pub(crate) mod stream_error;
pub(crate) mod stream_id;
pub(crate) mod stream_writer;
pub(crate) mod wire;

use std::fmt::Debug;
use std::sync::Arc;

use tidings_bounds::accounts::Account;

use self::local_streams::LocalStreams;
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::core::routing::routes::Routes;

/// A session, as the streams that it writes or follows see it.
pub(crate) trait StreamSession: Debug + Send + Sync {
    fn streams(&self) -> &LocalStreams;
    fn routes(&self) -> &Routes;

    fn account(&self) -> &Arc<Account>;
    /// The session's permissions; none if it may do everything.
    fn grant(&self) -> Option<&Grant>;
    /// Whether the session has ended, or its node.
    fn has_ended(&self) -> bool;
    /// Broadcasts a chunk, unless the session may not.
    fn broadcast_chunk(&self, chunk: Message);
}

/// How a stream is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamOptions {
    /// Whether each chunk is also broadcast on the [topic](stream_id::StreamId::topic) of the
    /// stream, at most once like any message. Default true; it costs nothing while nobody is
    /// subscribed.
    pub live: bool,
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self { live: true }
    }
}
