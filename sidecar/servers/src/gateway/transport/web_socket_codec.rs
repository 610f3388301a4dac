//! WebSocket as a stream of bytes.
//!
//! The payloads of all data frames form one stream, however the client divides it: into text or
//! binary frames, whole or fragmented, with many operations in a frame or many frames for one. So
//! no frame has to be buffered, and its length does not matter.
//!
//! Output goes out in binary frames, and a pong between two of them. If several pings wait, only
//! the last one is answered. There are no extensions.

use std::io::{self, Cursor, ErrorKind, IoSlice};

use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The WebSocket frames of one connection, in both directions. No I/O.
///
/// It buffers only a frame header and one control frame each way. A newer pong replaces one that is
/// not sent yet.
#[derive(Debug, Default)]
pub(crate) struct WebSocketCodec {
    /// The received part of an incomplete frame header.
    head: Vec<u8>,
    /// The frame whose payload is being received.
    frame: Frame,
    /// Whether the message of the last data frame continues.
    is_within_message: bool,
    /// The received part of a control frame's payload.
    control: Vec<u8>,
    /// Whether the client has sent a close frame. Later input is ignored.
    pub(crate) is_closed: bool,
    /// The control frame to send after the current frame.
    answer: Option<(Control, Vec<u8>)>,
    /// Bytes to send before anything else: a frame header or a whole control frame.
    out_head: Vec<u8>,
    /// How many payload bytes of the current outgoing frame are not sent yet.
    out_bytes: usize,
}

/// A frame whose payload is being received.
#[derive(Debug, Default)]
struct Frame {
    bytes_left: u64,
    mask: [u8; 4],
    /// The index of the next byte of the mask.
    mask_at: usize,
    control: Option<Control>,
}

/// The longest frame header, in bytes.
const HEAD_BYTES_MAX: usize = 14;
/// The longest payload of a control frame, in bytes.
const CONTROL_BYTES_MAX: u64 = 125;
/// The longest payload of an outgoing frame, in bytes.
const OUT_BYTES_MAX: usize = 64 << 10;

impl WebSocketCodec {
    /// Replaces the received bytes with the payload that they carry, in place. Returns its length.
    /// An error is a violation of the WebSocket protocol, which ends the connection.
    pub(crate) fn unframe(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let (mut at, mut payload_bytes) = (0, 0);
        while !self.is_closed {
            if self.frame.bytes_left == 0 {
                // This also ends the loop when no bytes are left.
                let Some(head_bytes) = self.begin(&bytes[at..])? else {
                    break;
                };
                at += head_bytes;
            }
            let rest = (bytes.len() - at) as u64;
            // No more than `rest`, so it fits into `usize`.
            let part = self.frame.bytes_left.min(rest) as usize;
            let payload = &mut bytes[at..at + part];
            self.frame.unmask(payload);
            if self.frame.control.is_some() {
                self.control.extend_from_slice(payload);
            } else {
                bytes.copy_within(at..at + part, payload_bytes);
                payload_bytes += part;
            }
            at += part;
            if self.frame.bytes_left > 0 {
                break;
            }
            if let Some(control) = self.frame.control.take() {
                self.control(control);
            }
        }
        Ok(payload_bytes)
    }

    /// Reads a frame header. Returns how many of these
    /// bytes belong to it, or `None` if it is incomplete.
    fn begin(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        let before = self.head.len();
        let more = bytes.len().min(HEAD_BYTES_MAX - before);
        self.head.extend_from_slice(&bytes[..more]);
        let mut head = Cursor::new(&self.head);
        let parsed = FrameHeader::parse(&mut head);
        // Only the cursor gives the header's size, because the
        // payload length may be encoded in more bytes than it needs.
        let head_bytes = head.position() as usize;
        let Some((header, length)) = parsed.map_err(|_| ErrorKind::InvalidData)? else {
            return Ok(None);
        };
        self.head.clear();
        let (control, is_valid) = match header.opcode {
            // A control frame is short and whole. It may come between the frames of a message.
            OpCode::Control(control) => {
                let is_valid = length <= CONTROL_BYTES_MAX && header.is_final;
                (Some(control), is_valid)
            }
            OpCode::Data(data) => {
                let is_valid = (data == Data::Continue) == self.is_within_message;
                self.is_within_message = !header.is_final;
                (None, is_valid)
            }
        };
        // No extension was negotiated.
        let has_extension = header.rsv1 || header.rsv2 || header.rsv3;
        if !is_valid || has_extension || length > i64::MAX as u64 {
            return Err(ErrorKind::InvalidData.into());
        }
        self.frame = Frame {
            bytes_left: length,
            // Every frame of a client has a mask.
            mask: header.mask.ok_or(ErrorKind::InvalidData)?,
            mask_at: 0,
            control,
        };
        Ok(Some(head_bytes - before))
    }

    /// Handles a complete control frame.
    fn control(&mut self, control: Control) {
        let payload = std::mem::take(&mut self.control);
        match control {
            Control::Ping => self.answer = Some((Control::Pong, payload)),
            Control::Close => {
                // A close frame is answered with its own code.
                let code = payload.into_iter().take(2).collect();
                self.answer = Some((Control::Close, code));
                self.is_closed = true;
            }
            _ => {}
        }
    }

    /// Queues a close frame with this code, to be sent after the
    /// current frame. Does nothing if the client has closed already.
    pub(crate) fn close(&mut self, code: CloseCode) {
        if !self.is_closed {
            let code = u16::from(code).to_be_bytes().to_vec();
            self.answer = Some((Control::Close, code));
        }
    }

    /// Returns the bytes to send next: a frame header or control frame, then payload from `out`.
    /// Once a frame has begun, `out` must hold its payload until that is [sent](Self::sent).
    pub(crate) fn next<'a>(&'a mut self, out: &'a [u8]) -> [IoSlice<'a>; 2] {
        if self.out_head.is_empty() && self.out_bytes == 0 {
            if let Some((control, payload)) = self.answer.take() {
                self.head_of(OpCode::Control(control), payload.len());
                self.out_head.extend_from_slice(&payload);
            } else if !out.is_empty() {
                self.out_bytes = out.len().min(OUT_BYTES_MAX);
                self.head_of(OpCode::Data(Data::Binary), self.out_bytes);
            }
        }
        let payload = &out[..self.out_bytes.min(out.len())];
        [IoSlice::new(&self.out_head), IoSlice::new(payload)]
    }

    fn head_of(&mut self, opcode: OpCode, length: usize) {
        let header = FrameHeader {
            opcode,
            ..FrameHeader::default()
        };
        header
            .format(length as u64, &mut self.out_head)
            .expect("a buffer in memory takes all that is written");
    }

    /// Records that this many bytes were sent. Returns how many of them were payload.
    pub(crate) fn sent(&mut self, bytes: usize) -> usize {
        let head_bytes = bytes.min(self.out_head.len());
        self.out_head.drain(..head_bytes);
        self.out_bytes -= bytes - head_bytes;
        bytes - head_bytes
    }

    /// Whether there are bytes to send now besides the caller's payload.
    pub(crate) fn has_pending_output(&self) -> bool {
        !self.out_head.is_empty() || (self.out_bytes == 0 && self.answer.is_some())
    }
}

impl Frame {
    fn unmask(&mut self, payload: &mut [u8]) {
        let mut mask = self.mask;
        mask.rotate_left(self.mask_at);
        for part in payload.chunks_mut(mask.len()) {
            for (byte, mask) in part.iter_mut().zip(mask) {
                *byte ^= mask;
            }
        }
        self.mask_at = (self.mask_at + payload.len()) % mask.len();
        self.bytes_left -= payload.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Builds a frame as a client sends it. A long one
    /// encodes its length in more bytes than it needs.
    fn frame(first: u8, mask: [u8; 4], payload: &[u8], is_long: bool) -> Vec<u8> {
        let mut frame = vec![first];
        match payload.len() {
            bytes @ ..126 if !is_long => frame.push(0x80 | bytes as u8),
            bytes => {
                frame.push(0xff);
                frame.extend((bytes as u64).to_be_bytes());
            }
        }
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b));
        frame
    }

    /// Returns the payload of `bytes` when they arrive in pieces of this size.
    fn unframed(frames: &mut WebSocketCodec, bytes: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut content = Vec::new();
        for piece in bytes.chunks(piece_bytes) {
            let mut piece = piece.to_vec();
            let payload_bytes = frames.unframe(&mut piece).unwrap();
            content.extend_from_slice(&piece[..payload_bytes]);
        }
        content
    }

    /// Returns what is sent when the socket takes at most `taken_max` bytes at a time.
    fn sent(frames: &mut WebSocketCodec, out: &[u8], taken_max: usize) -> Vec<u8> {
        let (mut wire, mut at) = (Vec::new(), 0);
        while at < out.len() || frames.has_pending_output() {
            let parts = frames.next(&out[at..]);
            let before = wire.len();
            for part in &parts {
                let taken = part.len().min(before + taken_max - wire.len());
                wire.extend_from_slice(&part[..taken]);
            }
            let taken = wire.len() - before;
            assert!(taken > 0, "it goes on");
            at += frames.sent(taken);
        }
        wire
    }

    proptest! {
        #[test]
        fn the_stream_is_the_same_however_it_is_cut_into_frames_and_pieces(
            parts in vec((vec(any::<u8>(), 0..300), any::<[u8; 4]>(), any::<bool>(), 0..4_u8), 1..8),
            piece_bytes in 1..64_usize,
        ) {
            let (mut wire, mut expected) = (Vec::new(), Vec::new());
            let mut is_within = false;
            for (payload, mask, is_long, kind) in &parts {
                let opcode = if is_within { 0 } else { 1 + kind % 2 };
                is_within = *kind >= 2;
                let last = if is_within { 0 } else { 0x80 };
                wire.extend(frame(last | opcode, *mask, payload, *is_long));
                expected.extend_from_slice(payload);
                wire.extend(frame(0x8a, *mask, b"nobody asked", false));
            }
            let content = unframed(&mut WebSocketCodec::default(), &wire, piece_bytes);
            prop_assert_eq!(content, expected);
        }

        #[test]
        fn random_frames_never_cause_a_panic(
            bytes in vec(any::<u8>(), 0..200),
            piece_bytes in 1..50_usize,
        ) {
            let mut frames = WebSocketCodec::default();
            for piece in bytes.chunks(piece_bytes) {
                let mut piece = piece.to_vec();
                match frames.unframe(&mut piece) {
                    Ok(payload_bytes) => prop_assert!(payload_bytes <= piece.len()),
                    Err(_) => break,
                }
            }
        }
    }

    #[test]
    fn a_ping_is_answered_between_two_frames_and_only_the_last_of_several() {
        for taken_max in [1, 3, 7, 100_000] {
            let mut frames = WebSocketCodec::default();
            let out = vec![7; 70_000];
            // Begin the first frame.
            let begun = frames
                .next(&out)
                .iter()
                .map(|part| part.len())
                .sum::<usize>();
            assert_eq!(begun, 10 + (64 << 10));
            assert_eq!(frames.sent(5), 0);
            for ping in [&b"one"[..], b"two"] {
                unframed(&mut frames, &frame(0x89, [1, 2, 3, 4], ping, false), 4);
            }
            let wire = sent(&mut frames, &out, taken_max);
            let pong = &wire[5 + (64 << 10)..];
            assert_eq!(pong[..5], *b"\x8a\x03two", "after {taken_max}");
            let rest = (70_000 - (64 << 10)) as u16;
            assert_eq!(pong[5..9], [&[0x82, 126][..], &rest.to_be_bytes()].concat());
            assert_eq!(pong.len(), 9 + usize::from(rest));
        }
    }

    #[test]
    fn closing_client_gets_its_own_close_code() {
        let mut frames = WebSocketCodec::default();
        let mut wire = frame(0x82, [0; 4], b"PING\r\n", false);
        wire.extend(frame(0x88, [9; 4], b"\x03\xe8bye", false));
        wire.extend(frame(0x82, [0; 4], b"PONG\r\n", false));
        assert_eq!(unframed(&mut frames, &wire, 1000), b"PING\r\n");
        assert!(frames.is_closed);
        frames.close(CloseCode::Away);
        assert_eq!(sent(&mut frames, b"", 100), b"\x88\x02\x03\xe8");
    }
}
