//! Properties that must hold for any bytes that a peer sends. Only compiled for tests and fuzzing.

use bytes::Bytes;
use tidings_identity::{Document, RevocationList, SignedPolicy};

use crate::wire::control::{Control, VERSION};
use crate::wire::frame::{FrameDecoder, FrameTooLargeError, LaneItem, Notice, put_head};
use crate::wire::inquiry::{self, Inquiry, Sighting};
use crate::wire::relay::RelayHeader;

#[cfg(test)]
#[path = "../../tests/fuzz/mutations.rs"]
mod mutations;

/// Reads a lane twice: whole, and cut into chunks. Both must give the same frames, and
/// encoding these must give the bytes that were read. The first byte of the input is the
/// length of the chunks.
pub fn frames(input: &[u8]) {
    let Some((chunk_bytes, lane)) = input.split_first() else {
        return;
    };
    let whole = read_lane(lane.chunks(lane.len().max(1)));
    let cut = read_lane(lane.chunks(usize::from(*chunk_bytes).max(1)));
    assert_eq!(whole, cut, "the frames depend on how the lane was cut");

    let mut wire = Vec::new();
    for item in &whole.0 {
        let body = match item {
            LaneItem::Frame(body) => body,
            LaneItem::Notice(notice) => {
                wire.extend(notice.encode());
                if let Notice::Oversized(length) = notice {
                    let skipped = lane.iter().skip(wire.len()).take(*length as usize);
                    wire.extend(skipped);
                }
                continue;
            }
        };
        assert!(body.len() <= FRAME_BYTES_MAX);
        let (header, payload) = body.split_at(body.len() / 2);
        put_head(&mut wire, header, payload.len());
        wire.extend_from_slice(payload);
    }
    assert!(lane.starts_with(&wire), "the frames are not what was read");
}

/// Decodes a control message. A valid message must survive encoding and decoding. With another byte
/// behind it, it must be refused, unless its body is opaque or it is the Hello of a later version.
/// A valid revocation list must contain exactly the bytes that were read.
pub fn control(input: &[u8]) {
    // The reader refuses a message without a kind for its length, before it decodes it.
    if input.is_empty() {
        return;
    }
    let Ok(message) = Control::decode(Bytes::copy_from_slice(input)) else {
        return;
    };
    let again = message.encode().slice(size_of::<u32>()..);
    let is_newer = matches!(message, Control::Hello(hello) if hello.version > VERSION);
    // The decoder ignores fields of a later version, so encoding does not restore them.
    if is_newer {
        if let Control::Policy(bytes) = &message
            && let Ok(policy) = SignedPolicy::parse(bytes)
        {
            assert_eq!(policy.as_bytes(), bytes);
        }
        assert_eq!(Control::decode(again).ok(), Some(message));
        return;
    }
    // A varint may be longer than necessary. So the bytes may differ, but there are never more.
    assert!(again == input || again.len() < input.len());
    let longer = Control::decode([input, b"\0"].concat().into());
    let is_opaque = matches!(
        message,
        Control::Gossip(_)
            | Control::Revoked(_)
            | Control::Policy(_)
            | Control::Assurance(_)
            | Control::Ask { .. }
            | Control::Answer { .. }
    );
    assert!(longer.is_err() || is_opaque);
    if let Control::Ask { body, .. } | Control::Answer { body, .. } = &message {
        about_paths(body);
    }
    if let Control::Revoked(bytes) = &message
        && let Ok(list) = RevocationList::parse(bytes)
    {
        assert_eq!(list.as_bytes(), bytes);
    }
    assert_eq!(Control::decode(again).ok(), Some(message));
}

/// Decodes bytes as each of the messages about paths. A valid one must survive encoding and decoding.
fn about_paths(bytes: &[u8]) {
    if let Some(inquiry) = Inquiry::decode(bytes) {
        assert_eq!(Inquiry::decode(&inquiry.encode()), Some(inquiry));
    }
    if let Some(sightings) = inquiry::decode::<Vec<Sighting>>(bytes) {
        assert_eq!(
            inquiry::decode(&inquiry::encode(&sightings)),
            Some(sightings)
        );
    }
    if let Some(header) = RelayHeader::read(bytes) {
        assert!(bytes.starts_with(&header.encode()));
    }
}

const FRAME_BYTES_MAX: usize = 300;

fn read_lane<'a>(
    chunks: impl Iterator<Item = &'a [u8]>,
) -> (Vec<LaneItem>, Result<(), FrameTooLargeError>) {
    let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut frames = Vec::new();
    for chunk in chunks {
        decoder.feed(Bytes::copy_from_slice(chunk));
        loop {
            match decoder.next() {
                Ok(Some(item)) => frames.push(item),
                Ok(None) => break,
                Err(error) => return (frames, Err(error)),
            }
        }
    }
    (frames, Ok(()))
}

#[cfg(test)]
mod tests {
    use super::mutations::feed;
    use super::*;

    #[test]
    fn any_bytes_on_a_lane_are_frames_or_refused() {
        feed("frames", 5_000, frames);
    }

    #[test]
    fn any_bytes_on_the_control_stream_are_a_message_or_refused() {
        feed("control", 10_000, control);
    }
}
