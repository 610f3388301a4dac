//! The encoding of [messages](JobMessage) on a channel.
//!
//! A message is first encoded as release 0.5 reads it. The fields that this leaves out, its *additions*, follow
//! for a peer that knows them. They keep their defaults in a message that has none.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::info::StopReason;
use super::protocol::{Answer, JobMessage, Order, Query, Replication, Report};
use crate::core::questions::encode_into;

/// The first version of the protocol with additions, and with attempts that can be resumed.
pub(super) const ADDITIONS_VERSION: u16 = 13;

/// Appends a message for a peer with this version. Appends nothing if the message means nothing to that peer.
pub(super) fn encode(mut message: JobMessage, version: u16, bytes: &mut BytesMut) {
    if version >= ADDITIONS_VERSION {
        encode_into(&message, bytes);
        pass_additions(&mut message, bytes);
        return;
    }
    match message {
        JobMessage::Report(Report::Resumed(..) | Report::ResumedAndEnded(..))
        | JobMessage::Replication(Replication::HasNotMet(_)) => {}
        JobMessage::Order(Order::Moved(id, ..)) => encode_into(
            &JobMessage::Order(Order::Stop(id, StopReason::Superseded)),
            bytes,
        ),
        message => encode_into(&message, bytes),
    }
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
    fn only_a_peer_that_knows_additions_gets_them() {
        let encoded = |version| {
            let remarks = Remarks {
                generation: Some(7),
                ..Remarks::default()
            };
            let mut bytes = BytesMut::new();
            encode(
                JobMessage::Report(Report::Ended(JobId(0), 1, Outcome::Released, remarks)),
                version,
                &mut bytes,
            );
            bytes
        };
        assert_eq!(
            encoded(ADDITIONS_VERSION - 1),
            [&[1, 4][..], &[0; 16], &[1, 4]].concat()
        );
        for (version, generation) in [(ADDITIONS_VERSION - 1, None), (ADDITIONS_VERSION, Some(7))] {
            let Some(JobMessage::Report(Report::Ended(.., remarks))) = decode(&encoded(version))
            else {
                panic!("it is another message");
            };
            assert_eq!(remarks.generation, generation);
        }
    }
}
