//! Reads and writes the compressed blocks of a delta.
//!
//! A block is a kind in one byte, a length in two bytes, and that many bytes: one zstd
//! frame (kind 1) or plain content (kind 2). Kind 0 alone ends the blocks. Entries may
//! continue from one block to the next.

use std::cell::RefCell;

use zstd::bulk::Decompressor;
use zstd::zstd_safe::{find_frame_compressed_size, get_frame_content_size};

use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;

pub(crate) fn unpack(from: &mut Reader<'_>) -> Result<Vec<u8>, MessageError> {
    let (unpacked, is_all) = unpack_some(from)?;
    is_all.then_some(unpacked).ok_or(MessageError::Blocks)
}

/// Unpacks as many blocks as a message may have, and returns whether none is left. Checks the
/// length of each block before unpacking it.
pub(crate) fn unpack_some(from: &mut Reader<'_>) -> Result<(Vec<u8>, bool), MessageError> {
    let mut unpacked = Vec::new();
    for _ in 0..BLOCKS_MAX {
        let Some((kind, block)) = next(from)? else {
            return Ok((unpacked, true));
        };
        let before = unpacked.len();
        match kind {
            PLAIN => {
                bounded(block.len() as u64)?;
                unpacked.extend_from_slice(block);
            }
            FRAME => {
                let len = bounded(content_bytes(block)?)?;
                unpacked.resize(before + len, 0);
                let to = &mut unpacked[before..];
                let written =
                    DECOMPRESSOR.with_borrow_mut(|ready| ready.decompress_to_buffer(block, to));
                unpacked.truncate(before + written.map_err(MessageError::Unpack)?);
            }
            kind => return Err(MessageError::Kind("block", kind)),
        }
        if unpacked.len() == before {
            return Err(MessageError::Block);
        }
    }
    Ok((unpacked, from.byte()? == END))
}

pub(crate) fn are_too_many(from: &mut Reader<'_>) -> Result<bool, MessageError> {
    for _ in 0..BLOCKS_MAX {
        if next(from)?.is_none() {
            return Ok(false);
        }
    }
    Ok(from.byte()? != END)
}

/// Reads the kind and content of the next block, or `None` after the last one.
fn next<'a>(from: &mut Reader<'a>) -> Result<Option<(u8, &'a [u8])>, MessageError> {
    let kind = from.byte()?;
    if kind == END {
        return Ok(None);
    }
    let len = from.u16()?;
    Ok(Some((kind, from.bytes(len.into())?)))
}

thread_local! {
    /// Kept for reuse. A new decompressor costs more than unpacking a message: zstd queries the
    /// processor's features, which takes about 20 µs in a virtual machine.
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Shorter content is mostly a signature. Compression would save few bytes, and delay a join.
const COMPRESSED_BYTES_MIN: usize = 512;

/// Appends this content in compressed blocks as chitchat does, unless it is short.
pub(crate) fn pack(bytes: &[u8], to: &mut Vec<u8>) {
    if bytes.len() < COMPRESSED_BYTES_MIN {
        return pack_plain(bytes, to);
    }
    for block in bytes.chunks(BLOCK_BYTES_MAX) {
        match zstd::bulk::compress(block, 0) {
            Ok(frame) if frame.len() < block.len() => append(FRAME, &frame, to),
            _ => append(PLAIN, block, to),
        }
    }
    to.push(END);
}

/// Appends this content in uncompressed blocks, for a message that stays in this process.
pub(crate) fn pack_plain(bytes: &[u8], to: &mut Vec<u8>) {
    for block in bytes.chunks(BLOCK_BYTES_MAX) {
        append(PLAIN, block, to);
    }
    to.push(END);
}

fn append(kind: u8, block: &[u8], to: &mut Vec<u8>) {
    let len = u16::try_from(block.len()).expect("no block is longer");
    to.push(kind);
    to.extend(len.to_le_bytes());
    to.extend(block);
}

/// Returns the unpacked length that a block announces. Accepts only a single frame in the current
/// zstd format, because older formats use other decoders.
fn content_bytes(block: &[u8]) -> Result<u64, MessageError> {
    let whole =
        block.starts_with(&ZSTD_MAGIC) && find_frame_compressed_size(block) == Ok(block.len());
    match get_frame_content_size(block) {
        Ok(Some(bytes)) if whole => Ok(bytes),
        _ => Err(MessageError::Block),
    }
}

fn bounded(bytes: u64) -> Result<usize, MessageError> {
    let len = usize::try_from(bytes).ok();
    len.filter(|&len| len <= BLOCK_BYTES_MAX)
        .ok_or(MessageError::BlockTooLong(bytes))
}

/// The content of a block, in bytes. chitchat fills all blocks but the last to this length.
pub(crate) const BLOCK_BYTES_MAX: usize = 16_384;

/// The most blocks in a message; they hold 2 MiB. Even buckets of very similar topics do not
/// compress to more blocks in one message. Senders truncate anything that does.
pub(crate) const BLOCKS_MAX: usize = 128;

pub(super) const END: u8 = 0;
const FRAME: u8 = 1;
const PLAIN: u8 = 2;

const ZSTD_MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();
