//! Streams: output that a tool writes bit by bit, stored so that others can read it from any point.
//!
//! A stream is an object on its writer's node, not a series of messages. A reader's node
//! asks the writer's node for what follows the first so many chunks, and the answer waits
//! there until there is something. So a reader gets every stored chunk once and in order.
//! A writer never waits for readers, and a node never pushes data that nobody asked for.

pub(crate) mod chunk_log;
pub(crate) mod following;
pub(crate) mod local_streams;
mod store;
pub(crate) mod stream_error;
pub(crate) mod stream_id;
pub(crate) mod stream_writer;

use self::following::Following;
use self::stream_error::{FollowError, StreamError};
use self::stream_id::StreamId;
use self::stream_writer::StreamWriter;
use crate::session::Session;

/// How a stream is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamOptions {
    /// Whether each chunk is also broadcast on the [topic](StreamId::topic) of the stream, at
    /// most once like any message. Default true; it costs nothing while nobody is subscribed.
    pub live: bool,
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self { live: true }
    }
}

impl Session {
    /// Begins a stream that this node stores. The node keeps the last MiB of it (`stream_bytes_max`
    /// of [`Limits`](crate::Limits)) until five minutes after its end (`stream_kept`).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::{Config, Followed, Node, SessionOptions, StreamEnd, StreamOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, _inbox) = node.session(SessionOptions::default())?;
    /// let mut writer = session.stream(StreamOptions::default())?;
    /// writer.push("it is ")?;
    /// writer.push("sunny")?;
    ///
    /// // Anybody on any node of the cluster, with the id of the stream.
    /// let mut following = session.follow(writer.id(), 1)?;
    /// writer.finish();
    /// let Followed::Chunk { offset, bytes } = following.next().await? else {
    ///     unreachable!("it is kept");
    /// };
    /// assert_eq!((offset, &bytes[..]), (1, &b"sunny"[..]));
    /// assert_eq!(following.next().await?, Followed::End(StreamEnd::Complete));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// When the session has ended or may not publish on the topic of the stream, `stream.<id>`.
    /// Also when the node has 4,096 streams (`streams_max`) and none of them has ended.
    pub fn stream(&self, options: StreamOptions) -> Result<StreamWriter, StreamError> {
        StreamWriter::open(&self.state, options.live)
    }

    /// Follows a stream of this scope on any node, from after its first `from` chunks.
    ///
    /// # Errors
    /// When the session has ended or may not subscribe to the [topic](StreamId::topic) of
    /// the stream. Also when 2,048 readers on this node follow streams of other nodes.
    pub fn follow(&self, id: &StreamId, from: u64) -> Result<Following, FollowError> {
        Following::open(&self.state, id, from)
    }
}
