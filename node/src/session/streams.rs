//! The streams that a session writes and follows.

use std::sync::Arc;
use std::time::Duration;

use super::{Session, SessionState};
use crate::core::access::grant::Grant;
use crate::core::broker::Reach;
use crate::core::message::Message;
use crate::core::routing::routes::Routes;
use crate::features::streams::following::Following;
use crate::features::streams::local_streams::LocalStreams;
use crate::features::streams::remote_stream::RemoteStream;
use crate::features::streams::stream_error::{FollowError, StreamError};
use crate::features::streams::stream_id::StreamId;
use crate::features::streams::stream_writer::StreamWriter;
use crate::features::streams::{StreamOptions, StreamSession};

impl Session {
    /// Begins a stream that this node stores. The node keeps the last 8 MiB of it (`stream_bytes_max`
    /// of [`Limits`](crate::config::Limits)) until five minutes after its end (`stream_kept`).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::streams::{Followed, StreamEnd, StreamOptions};
    /// use tidings::{Config, Node, SessionOptions};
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
        StreamWriter::open(Arc::<SessionState>::clone(&self.state), options.live)
    }

    /// Begins a stream whose writer waits for its reader, so that data of any size passes in bounded
    /// memory. [`StreamWriter::write`] waits while half of `stream_bytes_max` is unread.
    ///
    /// The node drops no chunk before a reader has read it, so the reader may come late or start
    /// again from its offset. Of several readers, the furthest counts. The stream fails if the writer
    /// waits and no reader advances for `timeout`, or for a day if that is less.
    ///
    /// # Errors
    /// As [`stream`](Self::stream).
    pub fn stream_for_reader(
        &self,
        options: StreamOptions,
        timeout: Duration,
    ) -> Result<StreamWriter, StreamError> {
        let session = Arc::<SessionState>::clone(&self.state);
        StreamWriter::open_with(session, options.live, Some(timeout))
    }

    /// Follows a stream of this scope on any node, from after its first `from` chunks.
    ///
    /// # Errors
    /// When the session has ended or may not subscribe to the [topic](StreamId::topic) of
    /// the stream. Also when 4,096 readers on this node follow streams of other nodes.
    pub fn follow(&self, id: &StreamId, from: u64) -> Result<Following, FollowError> {
        self.state.follow(id, from)
    }
}

impl SessionState {
    pub(super) fn follow(
        self: &Arc<Self>,
        id: &StreamId,
        from: u64,
    ) -> Result<Following, FollowError> {
        let node = &self.node;
        let remote = || RemoteStream::new(&node.features.feeds, node.membership.node_views());
        Following::open(Arc::<Self>::clone(self), id, from, remote)
    }
}

impl StreamSession for SessionState {
    fn streams(&self) -> &LocalStreams {
        &self.node.streams
    }

    fn routes(&self) -> &Routes {
        &self.routes
    }

    fn grant(&self) -> Option<&Grant> {
        self.grant.as_deref()
    }

    fn has_ended(&self) -> bool {
        self.has_ended()
    }

    /// A chunk is not a message of the agent, so no rate counts it.
    fn broadcast_chunk(&self, chunk: Message) {
        let may_publish = |grant: &Grant| grant.publishes(&chunk.topic);
        if self.grant().is_none_or(may_publish) && self.check(&chunk, &chunk.payload).is_ok() {
            self.broadcast_unchecked(chunk, Reach::Everywhere);
        }
    }
}
