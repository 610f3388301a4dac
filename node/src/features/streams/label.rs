//! The two memberships of a named stream. Its node holds a claim while the stream is written, which excludes
//! other writers. It has a *label* while the stream is stored, which leads readers from the name to the id.
//!
//! A label has the id of the claim's ticket. No subscription gets such an id, so a session cannot forge a label.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_identity::Incarnation;
use tidings_membership::{
    Member, MemberId, Membership, Metadata, Pattern, Profile, Scope, Topic, View,
};
use tokio::sync::watch;

use super::stream_id::StreamId;
use crate::features::claims::error::ClaimError;
use crate::features::claims::service::{ClaimKey, Claims, Status};
use crate::features::claims::ticket::{Name, Ticket};

/// The claim on a stream's name. Dropping it releases the claim.
#[derive(Debug)]
pub(super) struct NameClaim {
    pub(super) claims: Arc<Claims>,
    pub(super) key: ClaimKey,
    pub(super) status: watch::Receiver<Status>,
}

/// A label of this node. Dropping it ends the membership.
#[derive(Debug)]
pub(super) struct Label {
    membership: Membership,
    scope: Scope,
    topic: Pattern,
    member: MemberId,
}

#[derive(Serialize, Deserialize)]
struct LabelMetadata {
    incarnation: Incarnation,
    number: u64,
    fence: u64,
}

/// A stream whose label is in a view. Of several with one name, the greatest counts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LabelledStream {
    pub(super) is_open: bool,
    /// The fencing number of its claim, which orders the streams of a name.
    pub(super) fence: u64,
    pub(super) id: StreamId,
}

impl NameClaim {
    /// Waits until the node holds the claim, and returns the fencing number.
    pub(super) async fn held(&mut self) -> Result<u64, ClaimError> {
        let status = self.status.wait_for(|status| *status != Ok(None)).await;
        let fence = status.map_or(Ok(None), |status| status.clone())?;
        fence.ok_or(ClaimError::Ended)
    }
}

impl Drop for NameClaim {
    fn drop(&mut self) {
        self.claims.release(self.key);
    }
}

impl Label {
    pub(super) fn publish(
        membership: &Membership,
        scope: &Scope,
        id: &StreamId,
        member: MemberId,
        fence: u64,
    ) -> Result<Self, ClaimError> {
        let metadata = LabelMetadata {
            incarnation: id.incarnation,
            number: id.number,
            fence,
        };
        let json = serde_json::to_string(&metadata).expect("numbers always serialise");
        let profile = Profile {
            metadata: Metadata::parse(&json).expect("three numbers are valid metadata"),
            ..Profile::default()
        };
        let topic = Pattern::from(&prefixed(LABEL_PREFIX, &id.topic()));
        let joined =
            membership.join_within(&mut membership.share(), scope, &topic, member, &profile);
        joined.map_err(|error| ClaimError::Full(error.to_string()))?;
        Ok(Self {
            membership: membership.clone(),
            scope: scope.clone(),
            topic,
            member,
        })
    }
}

impl Drop for Label {
    fn drop(&mut self) {
        // Nothing else ends this membership, so it exists.
        let _ = self.membership.leave(&self.scope, &self.topic, self.member);
    }
}

/// Returns the streams that have a valid name in this view.
pub(super) fn labelled_streams(view: &View, name: &Name) -> Vec<LabelledStream> {
    let labels = view.members(
        &name.scope,
        &Pattern::from(&prefixed(LABEL_PREFIX, &name.topic)),
    );
    let line = claim_name(name).line();
    let tickets = line.map_or_else(Vec::new, |line| view.members(&name.scope, &line));
    let read = |label: Member| {
        let LabelMetadata {
            incarnation,
            number,
            fence,
        } = serde_json::from_str(label.metadata.as_json()).ok()?;
        Some(LabelledStream {
            is_open: tickets.iter().any(|ticket| ticket.member == label.member),
            fence,
            id: StreamId {
                node: label.node,
                incarnation,
                number,
                name: Some(name.topic.clone()),
            },
        })
    };
    labels
        .into_iter()
        .filter(|label| Ticket::has_id(label.member))
        .filter_map(read)
        .collect()
}

/// Returns the claim for a stream's name. Its prefix lets an agent also claim the name itself.
pub(super) fn claim_name(name: &Name) -> Name {
    Name {
        scope: name.scope.clone(),
        topic: prefixed("$TIDINGS.stream.", &name.topic),
    }
}

fn prefixed(prefix: &str, name: &Topic) -> Topic {
    Topic::parse(&[prefix, name.as_str()].concat()).expect("a valid name has room for a prefix")
}

pub(super) const LABEL_PREFIX: &str = "$TIDINGS.named.";
