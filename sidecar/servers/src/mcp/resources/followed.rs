use std::future::pending;
use std::sync::Arc;

use tidings::streams::{FollowError, Followed, Following};
use tokio::sync::watch;

use crate::mcp::inbox::last_message::{LastMessage, Seen};

/// A last message or a stream that a client listens to.
///
/// The node reads a stream only while the client can take a notification.
/// So a client that does not read costs nothing but its place.
pub(crate) enum FollowedResource {
    LastMessage(FollowedTopic),
    /// `None` after the end of the stream.
    Stream(Option<Box<Following>>),
}

pub(crate) struct FollowedTopic {
    last: Arc<LastMessage>,
    seen: watch::Receiver<Seen>,
}

impl FollowedResource {
    pub(crate) fn last_message(last: Arc<LastMessage>) -> Self {
        let seen = last.seen.clone();
        Self::LastMessage(FollowedTopic { last, seen })
    }

    /// Waits until the resource has changed, or the stream has ended or cannot be read any more.
    /// Returns `None` if the session has ended, so that no notification can follow. Cancelling the
    /// call loses nothing.
    pub(crate) async fn changed(&mut self) -> Option<()> {
        let stream = match self {
            Self::LastMessage(topic) => return topic.seen.changed().await.ok(),
            Self::Stream(stream) => stream,
        };
        let Some(following) = stream else {
            return pending().await;
        };
        let mut followed = loop {
            match following.next().await {
                Ok(followed) => break Some(followed),
                Err(FollowError::Unreachable { .. }) => {}
                Err(FollowError::Ended) => return None,
                // The client gets the reason when it reads the resource.
                Err(_) => {
                    *stream = None;
                    return Some(());
                }
            }
        };
        // One notification covers all chunks that are already here.
        while let Some(next) = followed {
            if let Followed::End(_) = next {
                *stream = None;
                break;
            }
            followed = following.at_hand();
        }
        Some(())
    }
}

impl Drop for FollowedTopic {
    /// Restarts the expiry of the last message, as if a client had just read it.
    fn drop(&mut self) {
        self.last.touch();
    }
}
