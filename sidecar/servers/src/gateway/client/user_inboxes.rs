//! Translates between a client's `_INBOX.x` and `_INBOX.user:alice.x`, if it has a signed token.
//!
//! The library gives a user only the inboxes below its own prefix. With this mapping, NATS libraries
//! need no setting for that, and a foreign inbox that a client names becomes one of its own.
//!
//! A configured identity may also use inboxes without its prefix, so only the reply subjects of its requests are translated.

use std::borrow::Cow;

use tidings::{Session, Topic};

use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::{Op, Publication};
use crate::gateway::protocol::refusal::{Operation, Refusal};

/// Returns the operation with the user's inbox, whose text is kept in `buffer`. Returns `None` if the
/// operation stays as it is.
#[inline]
pub(super) fn map<'a>(
    session: &Session,
    op: &Op<'a>,
    buffer: &'a mut String,
) -> Option<Result<Op<'a>, ClientError>> {
    let prefix = session.access().user()?.inbox_prefix();
    match *op {
        Op::Subscribe {
            subject,
            queue,
            sid,
        } => {
            let subject = with_prefix(subject, prefix, buffer)?;
            Some(Ok(Op::Subscribe {
                subject,
                queue,
                sid,
            }))
        }
        Op::Publish(ref publication) => {
            Some(match with_prefix(publication.reply?, prefix, buffer) {
                None => {
                    let reason = "with a signed token, the reply subject must begin with _INBOX.";
                    Err(
                        Refusal::new(Operation::Publish, publication.subject, "denied", reason)
                            .into(),
                    )
                }
                reply => Ok(Op::Publish(Publication {
                    reply,
                    ..*publication
                })),
            })
        }
        _ => None,
    }
}

/// Returns a topic as the client has named it.
#[inline]
pub(super) fn unmap<'a>(session: &Session, topic: &'a Topic) -> Cow<'a, str> {
    let prefix = session.access().inbox_prefix();
    match prefix.and_then(|prefix| topic.as_str().strip_prefix(prefix)) {
        Some(name) => [INBOX, name].concat().into(),
        None => topic.as_str().into(),
    }
}

/// Leaves `_INBOX.>` alone, so that its refusal names the subject that the client has sent.
fn with_prefix<'a>(subject: &str, prefix: &str, buffer: &'a mut String) -> Option<&'a str> {
    let name = subject
        .strip_prefix(INBOX)
        .filter(|name| !name.starts_with(['*', '>']))?;
    *buffer = [prefix, name].concat();
    Some(buffer)
}

const INBOX: &str = "_INBOX.";
