//! The encoding of [messages](JobMessage) on a channel.
//!
//! A message is followed by its *additions*: the fields with `#[serde(skip)]`. They keep their defaults in a
//! message that has none.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::protocol::{Answer, JobMessage, Order, Query, Replication, Report};
use crate::core::questions::encode_into;

pub(super) fn encode(mut message: JobMessage, bytes: &mut BytesMut) {
    encode_into(&message, bytes);
    pass_additions(&mut message, bytes);
}

pub(super) fn decode(bytes: &[u8]) -> Option<JobMessage> {
    let (mut message, mut additions) = postcard::take_from_bytes(bytes).ok()?;
    if !additions.is_empty() {
        pass_additions(&mut message, &mut additions)?;
    }
    additions.is_empty().then_some(message)
}

/// Passes each field with `#[serde(skip)]` to the codec.
fn pass_additions(message: &mut JobMessage, codec: &mut impl Codec) -> Option<()> {
    match message {
        JobMessage::Order(Order::Offer(offer) | Order::OfferAlone(offer)) => {
            codec.pass(&mut offer.generation)?;
            codec.pass(&mut offer.is_first)
        }
        JobMessage::Report(Report::Joined(_, profile)) => codec.pass(&mut profile.mark),
        JobMessage::Report(Report::Running(.., mark)) => codec.pass(mark),
        JobMessage::Report(Report::Ended(.., remarks)) => codec.pass(remarks),
        JobMessage::Replication(Replication::Copy(copy) | Replication::EarlyCopy(copy)) => {
            codec.pass(&mut copy.record.notes)
        }
        JobMessage::Replication(Replication::Sought(.., generations)) => codec.pass(generations),
        JobMessage::Query(_, Query::List(listing)) => codec.pass(&mut listing.selection),
        JobMessage::Answer(_, Answer::Job(found)) => codec.pass(&mut found.record.notes),
        JobMessage::Answer(_, Answer::Page(page, _)) => page
            .iter_mut()
            .try_for_each(|found| codec.pass(&mut found.record.notes)),
        _ => Some(()),
    }
}

/// Writes or reads additions, so that one list of them serves both directions.
trait Codec {
    fn pass<T: Serialize + DeserializeOwned>(&mut self, field: &mut T) -> Option<()>;
}

impl Codec for BytesMut {
    fn pass<T: Serialize>(&mut self, field: &mut T) -> Option<()> {
        encode_into(field, self);
        Some(())
    }
}

impl Codec for &[u8] {
    fn pass<T: DeserializeOwned>(&mut self, field: &mut T) -> Option<()> {
        (*field, *self) = postcard::take_from_bytes(self).ok()?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::jobs::id::JobId;
    use crate::features::jobs::protocol::{Outcome, Remarks};

    #[test]
    fn additions_follow_their_message() {
        let remarks = Remarks {
            generation: Some(7),
            ..Remarks::default()
        };
        let mut bytes = BytesMut::new();
        encode(
            JobMessage::Report(Report::Ended(JobId(0), 1, Outcome::Released, remarks)),
            &mut bytes,
        );
        assert!(bytes.starts_with(&[&[1, 4][..], &[0; 16], &[1, 4]].concat()));
        let Some(JobMessage::Report(Report::Ended(.., remarks))) = decode(&bytes) else {
            panic!("it is another message");
        };
        assert_eq!(remarks.generation, Some(7));
    }
}
