use bytes::{Buf, BufMut, Bytes, BytesMut};

/// One or more frames with the same header, which a lane takes or drops together. A frame is a length, a
/// header and a payload.
///
/// The transport does not interpret the bytes. The receiver gets header and payload as one piece, so the
/// header must show where it ends.
#[derive(Debug, Clone, Copy)]
pub struct Frames<'a> {
    /// The header of each frame.
    pub header: &'a [u8],
    /// The payload of the first frame. The lane shares it if it is large.
    pub payload: &'a Bytes,
    /// The payloads of the other frames. The lane copies them.
    pub more: &'a [&'a [u8]],
}

/// Splits the bytes of a lane into frames, wherever the chunks were cut.
///
/// A frame within one chunk is returned without copying. Only a frame that spans chunks is
/// assembled in a buffer of its own.
#[derive(Debug)]
pub(crate) struct FrameDecoder {
    frame_bytes_max: usize,
    chunk: Bytes,
    partial: Partial,
}

/// An element of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LaneItem {
    /// The header and the payload of a frame.
    Frame(Bytes),
    Notice(Notice),
}

/// A notice from a lane's sender, between two frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The number of frames that the sender has withheld, at most [`WITHHELD_MAX`]. 0 stands for an
    /// unknown number.
    Withheld(u32),
    /// This many frames follow that no credit has paced, at most [`BACKLOG_MAX`]. They have waited
    /// for the link, are sent again, or fill a long path. The receiver takes them only as fast as it
    /// has room.
    Backlog(u32),
    /// The following frames wait for this many more of the sender's changes, at most [`CHANGES_MAX`].
    /// The notices of a lane add up from 0 on each link.
    Changes(u32),
    /// The next frame has this length, which exceeds the receiver's limit. The decoder skips it.
    Oversized(u32),
}

/// The frames that the sender of a lane dropped instead of sending them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Withheld {
    /// The number of dropped frames.
    pub(crate) frames: u64,
    /// How often the sender took the receiver for gone. Until it knows again which frames are meant
    /// for the receiver, nobody can count what the receiver misses.
    pub(crate) absences: u64,
}

/// The first bytes of a lane on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LaneHeader {
    pub(crate) lane: u8,
    /// The number of the first frame.
    pub(crate) first: u64,
    /// Everything that was withheld before that frame.
    pub(crate) withheld: Withheld,
}

/// A length that no node's settings allow. The decoder cannot be used afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("frame of {0} bytes, the protocol allows {FRAME_BYTES_MAX}")]
pub(crate) struct FrameTooLargeError(usize);

/// The part of a frame that earlier chunks contained.
#[derive(Debug)]
enum Partial {
    Length {
        bytes: [u8; LENGTH_BYTES],
        filled: usize,
    },
    Body {
        bytes: BytesMut,
        missing: usize,
    },
    /// This many bytes of an oversized frame are still to come.
    Skipped(usize),
}

impl<'a> Frames<'a> {
    pub(crate) fn one(header: &'a [u8], payload: &'a Bytes) -> Self {
        Self {
            header,
            payload,
            more: &[],
        }
    }

    pub(crate) fn count(&self) -> u64 {
        1 + self.more.len() as u64
    }

    /// Returns the size of the largest frame: its header and payload.
    pub(crate) fn bytes_max(&self) -> usize {
        let more = self.more.iter().map(|payload| payload.len());
        self.header.len() + more.fold(self.payload.len(), usize::max)
    }

    /// Returns the number of bytes that the frames take in a buffer and on the wire.
    pub(crate) fn bytes_encoded(&self) -> usize {
        let head = LENGTH_BYTES + self.header.len();
        let more = self.more.iter().map(|payload| head + payload.len());
        head + self.payload.len() + more.sum::<usize>()
    }
}

/// Appends the part of a frame that precedes its payload.
pub(crate) fn put_head(to: &mut Vec<u8>, header: &[u8], payload_bytes: usize) {
    // A length that does not fit exceeds every limit, so such a frame was refused before.
    let length = u32::try_from(header.len() + payload_bytes).unwrap_or(u32::MAX);
    to.extend_from_slice(&length.to_be_bytes());
    to.extend_from_slice(header);
}

impl FrameDecoder {
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self {
            frame_bytes_max,
            chunk: Bytes::new(),
            partial: Partial::START,
        }
    }

    /// Appends frames until the chunks are used up, or until a notice, which it returns.
    pub(crate) fn read(
        &mut self,
        chunks: &mut impl Iterator<Item = Bytes>,
        frames: &mut Vec<Bytes>,
    ) -> Result<Option<Notice>, FrameTooLargeError> {
        loop {
            match self.next()? {
                Some(LaneItem::Frame(frame)) => frames.push(frame),
                Some(LaneItem::Notice(notice)) => return Ok(Some(notice)),
                None => match chunks.next() {
                    Some(chunk) => self.feed(chunk),
                    None => return Ok(None),
                },
            }
        }
    }

    /// Adds the next bytes of the lane. Call it only after `next` has returned `None`.
    pub(crate) fn feed(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty());
        self.chunk = chunk;
    }

    /// Returns the next element, or `None` if that needs more bytes.
    pub(crate) fn next(&mut self) -> Result<Option<LaneItem>, FrameTooLargeError> {
        loop {
            match &mut self.partial {
                Partial::Length { bytes, filled } => {
                    let taken = self.chunk.len().min(LENGTH_BYTES - *filled);
                    match self.chunk.first_chunk() {
                        Some(whole) if *filled == 0 => *bytes = *whole,
                        _ => bytes[*filled..][..taken].copy_from_slice(&self.chunk[..taken]),
                    }
                    self.chunk.advance(taken);
                    *filled += taken;
                    if *filled < LENGTH_BYTES {
                        return Ok(None);
                    }
                    let length = u32::from_be_bytes(*bytes);
                    if let Some(notice) = Notice::decode(length) {
                        self.partial = Partial::START;
                        return Ok(Some(LaneItem::Notice(notice)));
                    }
                    let oversized = Notice::Oversized(length);
                    let length = length as usize;
                    if length > self.frame_bytes_max {
                        if length > FRAME_BYTES_MAX {
                            return Err(FrameTooLargeError(length));
                        }
                        self.partial = Partial::Skipped(length);
                        return Ok(Some(LaneItem::Notice(oversized)));
                    }
                    if length <= self.chunk.len() {
                        self.partial = Partial::START;
                        return Ok(Some(LaneItem::Frame(self.chunk.split_to(length))));
                    }
                    self.partial = Partial::Body {
                        bytes: BytesMut::with_capacity(length),
                        missing: length,
                    };
                }
                Partial::Skipped(missing) => {
                    let taken = self.chunk.len().min(*missing);
                    self.chunk.advance(taken);
                    *missing -= taken;
                    if *missing > 0 {
                        return Ok(None);
                    }
                    self.partial = Partial::START;
                }
                Partial::Body { bytes, missing } => {
                    let taken = self.chunk.len().min(*missing);
                    bytes.extend_from_slice(&self.chunk[..taken]);
                    self.chunk.advance(taken);
                    *missing -= taken;
                    if *missing > 0 {
                        return Ok(None);
                    }
                    let frame = std::mem::take(bytes).freeze();
                    self.partial = Partial::START;
                    return Ok(Some(LaneItem::Frame(frame)));
                }
            }
        }
    }
}

impl Notice {
    pub(crate) fn encode(self) -> [u8; LENGTH_BYTES] {
        match self {
            Self::Withheld(frames) => (WITHHELD | frames).to_be_bytes(),
            Self::Backlog(frames) => (BACKLOG | frames).to_be_bytes(),
            Self::Changes(changes) => (CHANGES | changes).to_be_bytes(),
            Self::Oversized(length) => length.to_be_bytes(),
        }
    }

    /// Returns the notice that stands in the place of a frame's length, if there is one.
    fn decode(length: u32) -> Option<Self> {
        match length {
            WITHHELD.. => Some(Self::Withheld(length - WITHHELD)),
            BACKLOG.. => Some(Self::Backlog(length - BACKLOG)),
            CHANGES.. => Some(Self::Changes(length - CHANGES)),
            _ => None,
        }
    }
}

impl Partial {
    const START: Self = Self::Length {
        bytes: [0; LENGTH_BYTES],
        filled: 0,
    };
}

impl LaneHeader {
    /// The encoded size.
    pub(crate) const BYTES: usize = 25;

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(Self::BYTES);
        bytes.put_u8(self.lane);
        bytes.put_u64(self.first);
        bytes.put_u64(self.withheld.frames);
        bytes.put_u64(self.withheld.absences);
        bytes.freeze()
    }

    pub(crate) fn decode(bytes: [u8; Self::BYTES]) -> Self {
        let mut bytes = bytes.as_slice();
        Self {
            lane: bytes.get_u8(),
            first: bytes.get_u64(),
            withheld: Withheld {
                frames: bytes.get_u64(),
                absences: bytes.get_u64(),
            },
        }
    }
}

/// The largest frame that a node can be set to accept.
pub(crate) const FRAME_BYTES_MAX: usize = 256 << 20;
/// The largest numbers that one notice can report.
pub(crate) const WITHHELD_MAX: u32 = WITHHELD - 1;
pub(crate) const BACKLOG_MAX: u32 = BACKLOG - 1;
pub(crate) const CHANGES_MAX: u32 = CHANGES - 1;
/// These bits mark a notice in the place of a length. No frame is long enough to set them.
const WITHHELD: u32 = 1 << 31;
const BACKLOG: u32 = 1 << 30;
const CHANGES: u32 = 1 << 29;
/// The size of the length in front of a frame.
pub(crate) const LENGTH_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn wire(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for body in frames {
            let (header, payload) = body.split_at(body.len() / 3);
            put_head(&mut bytes, header, payload.len());
            bytes.extend_from_slice(payload);
        }
        bytes
    }

    proptest! {
        #[test]
        fn frames_survive_being_cut_at_any_byte(
            frames in vec(vec(any::<u8>(), 0..40), 0..20),
            cuts in vec(1usize..30, 1..20),
        ) {
            let bytes = Bytes::from(wire(&frames));
            let mut decoder = FrameDecoder::new(40);
            let mut decoded = Vec::new();
            let mut rest = bytes;
            for cut in cuts.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                decoder.feed(rest.split_to((*cut).min(rest.len())));
                while let Some(item) = decoder.next().unwrap() {
                    decoded.push(item);
                }
            }
            let frames: Vec<_> = frames.into_iter().map(|frame| LaneItem::Frame(frame.into())).collect();
            prop_assert_eq!(decoded, frames);
        }

        #[test]
        fn arbitrary_bytes_never_panic_the_decoder(chunks in vec(vec(any::<u8>(), 0..50), 0..20)) {
            let mut decoder = FrameDecoder::new(64);
            'chunks: for chunk in chunks {
                decoder.feed(chunk.into());
                loop {
                    match decoder.next() {
                        Ok(Some(LaneItem::Frame(frame))) => prop_assert!(frame.len() <= 64),
                        Ok(Some(LaneItem::Notice(_))) => {}
                        Ok(None) => break,
                        Err(_) => break 'chunks,
                    }
                }
            }
        }
    }

    #[test]
    fn a_frame_within_one_chunk_is_not_copied() {
        let bytes = Bytes::from(wire(&[vec![7; 32]]));
        let mut decoder = FrameDecoder::new(32);
        decoder.feed(bytes.clone());
        let Some(LaneItem::Frame(frame)) = decoder.next().unwrap() else {
            panic!("it is all there");
        };
        assert_eq!(frame.as_ptr(), bytes[LENGTH_BYTES..].as_ptr());
    }

    #[test]
    fn frame_above_the_limit_is_skipped_unless_no_node_may_send_it() {
        let mut decoder = FrameDecoder::new(16);
        decoder.feed(wire(&[vec![1; 17], vec![7; 3]]).into());
        assert_eq!(
            decoder.next(),
            Ok(Some(LaneItem::Notice(Notice::Oversized(17))))
        );
        assert_eq!(decoder.next(), Ok(Some(LaneItem::Frame(vec![7; 3].into()))));
        decoder.feed(Bytes::from_static(&[16, 0, 0, 1]));
        assert_eq!(decoder.next(), Err(FrameTooLargeError(FRAME_BYTES_MAX + 1)));
    }

    #[test]
    fn notices_are_read_between_frames() {
        let mut bytes = wire(&[vec![7; 3]]);
        let notices = [
            Notice::Withheld(WITHHELD_MAX),
            Notice::Withheld(0),
            Notice::Backlog(BACKLOG_MAX),
        ];
        bytes.extend(notices.into_iter().flat_map(Notice::encode));
        let mut decoder = FrameDecoder::new(32);
        let mut items = Vec::new();
        for byte in bytes {
            decoder.feed(vec![byte].into());
            items.extend(decoder.next().unwrap());
        }
        assert_eq!(items[0], LaneItem::Frame(vec![7; 3].into()));
        assert_eq!(items[1..], notices.map(LaneItem::Notice));
    }

    #[test]
    fn lane_header_survives_the_wire() {
        let header = LaneHeader {
            lane: 3,
            first: 1 << 40,
            withheld: Withheld {
                frames: 7,
                absences: 1,
            },
        };
        let bytes: [u8; LaneHeader::BYTES] = header.encode().as_ref().try_into().unwrap();
        assert_eq!(LaneHeader::decode(bytes), header);
    }
}
