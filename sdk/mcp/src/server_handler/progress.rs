use rmcp::RoleServer;
use rmcp::model::{ProgressNotificationParam, ProgressToken};
use rmcp::service::{Peer, RequestContext};
use tidings::streams::{FollowError, Followed, Following};
use tokio_util::sync::CancellationToken;

/// Does the work of a tool and reports what it writes to a stream, if the caller asks for progress.
///
/// ```
/// # use rmcp::{RoleServer, service::RequestContext};
/// # use tidings::streams::{StreamError, StreamOptions};
/// # use tidings::Session;
/// # use tidings_mcp::with_progress;
/// # async fn tool(session: &Session, context: &RequestContext<RoleServer>) -> Result<(), Box<dyn std::error::Error>> {
/// let mut writer = session.stream(StreamOptions::default())?;
/// let following = session.follow(writer.id(), 0)?;
/// let text = with_progress(context, following, async move {
///     ["it is ", "sunny"].iter().try_for_each(|token| writer.push(*token).map(drop))?;
///     writer.finish();
///     Ok::<_, StreamError>("it is sunny")
/// }).await?;
/// # Ok(())
/// # }
/// ```
///
/// The message of each `notifications/progress` is the text since the previous one. Its progress is
/// the offset after that text, from which anyone can follow the stream. The next notification is
/// sent when the transport has taken the previous one. So a slow caller gets more text at a time,
/// up to 56 KiB, and never delays the writer.
///
/// The rest waits in the stream, as for every follower. If the caller falls behind the part
/// that the stream keeps, or the content is not UTF-8, later notifications have only
/// numbers. So the joined messages are always the beginning of the content. The result of
/// the tool is authoritative.
///
/// The function returns the result of the work when the caller has received everything written
/// until then, or cannot be reached. So no progress follows the result. The work goes on if the
/// caller disconnects, because others may follow the stream. Dropping the future drops the work.
pub async fn with_progress<T>(
    context: &RequestContext<RoleServer>,
    following: Following,
    work: impl Future<Output = T>,
) -> T {
    let Some(token) = context.meta.get_progress_token() else {
        return work.await;
    };
    let is_done = CancellationToken::new();
    let reporter = ProgressReporter {
        peer: &context.peer,
        token,
        following,
        text: Some(Vec::new()),
    };
    let work = async {
        let done = work.await;
        is_done.cancel();
        done
    };
    tokio::join!(work, reporter.report(&is_done)).0
}

struct ProgressReporter<'a> {
    peer: &'a Peer<RoleServer>,
    token: ProgressToken,
    following: Following,
    /// Text that was written and not sent yet. `None` once some of it is missing or is not UTF-8.
    text: Option<Vec<u8>>,
}

impl ProgressReporter<'_> {
    async fn report(mut self, is_done: &CancellationToken) {
        while let Some(first) = self.next(is_done).await {
            self.add(first);
            while let Some(more @ Followed::Chunk { .. }) = self.following.at_hand() {
                self.add(more);
            }
            #[expect(clippy::cast_precision_loss, reason = "no stream has 2^53 chunks")]
            let offset = self.following.offset() as f64;
            let mut progress = ProgressNotificationParam::new(self.token.clone(), offset);
            progress.message = self.message();
            if self.peer.notify_progress(progress).await.is_err() {
                return;
            }
        }
    }

    /// Returns the next chunk, or `None` at the end of the stream or when the work is done
    /// and all of it is sent.
    async fn next(&mut self, is_done: &CancellationToken) -> Option<Followed> {
        loop {
            let next = is_done.run_until_cancelled(self.following.next()).await;
            let next = match next {
                Some(next) => next.map(Some),
                None => self.following.so_far().await,
            };
            match next {
                Ok(next) => return next.filter(|next| !matches!(next, Followed::End(_))),
                Err(FollowError::Unreachable { .. }) if !is_done.is_cancelled() => {}
                Err(_) => return None,
            }
        }
    }

    fn add(&mut self, followed: Followed) {
        match (followed, &mut self.text) {
            (Followed::Chunk { bytes, .. }, Some(text)) => text.extend_from_slice(&bytes),
            (Followed::Missed { .. }, _) => self.text = None,
            _ => {}
        }
    }

    /// Takes the text up to the last complete character.
    fn message(&mut self) -> Option<String> {
        let text = self.text.as_mut()?;
        let complete = match str::from_utf8(text) {
            Ok(text) => text.len(),
            Err(cut) if cut.error_len().is_none() => cut.valid_up_to(),
            Err(_) => {
                self.text = None;
                return None;
            }
        };
        let rest = text.split_off(complete);
        let message = String::from_utf8(std::mem::replace(text, rest)).ok();
        message.filter(|message| !message.is_empty())
    }
}
