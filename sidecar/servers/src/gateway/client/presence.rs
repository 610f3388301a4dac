//! The metadata that a client gives to its subscriptions: to those that it has, or to its next one.
//!
//! A SUB has no room for metadata, so a client sends it in a message before the SUB. If that message
//! cannot be accepted, the SUB is refused in its place. Otherwise a client that sends both without
//! waiting would become a member without its metadata.

use anyhow::anyhow;
use bytes::Bytes;
use serde_json::json;
use tidings::access::Operation;
use tidings::{Headers, Metadata, Node, Pattern, Session};

use crate::gateway::protocol::client_error::ClientError;
use crate::gateway::protocol::op::Publication;
use crate::gateway::protocol::refusal::{self, Refusal};
use crate::log::with_cause;

/// The metadata for a client's next SUB to one subject. Newer metadata replaces it, whatever its subject.
#[derive(Default)]
pub(super) struct NextMetadata(Option<Box<(String, Result<Metadata, Rejection>)>>);

/// The code and the reason with which the SUB is refused.
type Rejection = (&'static str, String);

impl NextMetadata {
    /// Keeps the metadata of a publication that is meant for the next SUB. Returns false for any
    /// other publication.
    pub(super) fn keep(
        &mut self,
        publication: &Publication<'_>,
        node: &Node,
        session: &Session,
    ) -> bool {
        let subject = publication.subject.strip_prefix("$TIDINGS.presence.");
        let (Some(subject), Some(block)) = (subject, publication.headers) else {
            return false;
        };
        let headers = Headers::from_block(Bytes::copy_from_slice(block));
        if headers.get("Tidings-Subscription") != Some("next") {
            return false;
        }
        let metadata = admit(publication, node, session);
        self.0 = Some(Box::new((subject.into(), metadata)));
        true
    }

    /// Takes the metadata for a SUB, which is empty if the client has sent none for this subject.
    pub(super) fn take(
        &mut self,
        subject: &str,
        queue: Option<&str>,
    ) -> Result<Metadata, ClientError> {
        let Some(next) = self.0.take_if(|next| next.0 == subject) else {
            return Ok(Metadata::default());
        };
        let (_, metadata) = *next;
        metadata.map_err(|(code, reason)| {
            let operation = refusal::Operation::subscribe(queue);
            Refusal::new(operation, subject, code, reason).into()
        })
    }
}

/// Returns the metadata of a publication. It needs the same permission as a change of metadata.
fn admit(
    publication: &Publication<'_>,
    node: &Node,
    session: &Session,
) -> Result<Metadata, Rejection> {
    let subject = publication.subject;
    let asked = Pattern::parse(subject).map_err(|error| ("invalid", error.to_string()))?;
    let may_begin = |operation| node.may_begin(session.access(), operation).is_ok();
    if session.may_ask(&asked).is_err() || !Operation::of_subject(subject).is_some_and(may_begin) {
        let reason = format!("the client's role may not publish on {subject}");
        return Err(("denied", reason));
    }
    parse_metadata(publication.payload).map_err(|error| ("invalid", error.to_string()))
}

/// Sets the metadata of the session's memberships in a topic or pattern. An empty payload removes
/// it. Returns the answer and the number of memberships, or a readable error if nothing was done.
pub(super) fn set_presence(
    session: &Session,
    pattern: &str,
    payload: &[u8],
) -> anyhow::Result<(String, usize)> {
    let pattern = Pattern::parse(pattern)?;
    let members = session.update_all(&pattern, parse_metadata(payload)?);
    let members = members.map_err(|error| anyhow!(with_cause(&error)))?;
    Ok(answer(members))
}

/// Returns the answer to a request that has changed this many memberships, and their number.
pub(super) fn answer(members: usize) -> (String, usize) {
    (json!({ "members": members }).to_string(), members)
}

fn parse_metadata(payload: &[u8]) -> anyhow::Result<Metadata> {
    if payload.is_empty() {
        return Ok(Metadata::default());
    }
    Metadata::parse(str::from_utf8(payload)?).map_err(|error| anyhow!(with_cause(&error)))
}
