//! Reads and writes the compressed blocks of a delta.
//!
//! A block is a kind in one byte, a length in two bytes, and that many bytes: one zstd
//! frame (kind 1) or plain content (kind 2). Kind 0 alone ends the blocks. Entries may
//! continue from one block to the next.

use std::cell::RefCell;

use zstd::bulk::Decompressor;
use zstd::zstd_safe::{find_frame_compressed_size, get_frame_content_size};

use crate::links::GOSSIP_BYTES_MAX;
use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;

/// Unpacks all blocks of a message. Checks the length of each block before unpacking it.
pub(crate) fn unpack(from: &mut Reader<'_>, blocks_max: usize) -> Result<Vec<u8>, MessageError> {
    let mut unpacked = Vec::new();
    for _ in 0..blocks_max {
        let Some((kind, block)) = next(from)? else {
            return Ok(unpacked);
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
    let is_all = from.byte()? == END;
    is_all.then_some(unpacked).ok_or(MessageError::Blocks)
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

/// Packs content into the blocks at the end of a message.
pub(super) struct Packer {
    message: Vec<u8>,
    blocks: usize,
    /// The content of the next block.
    pending: Vec<u8>,
}

impl Packer {
    pub(super) fn after(message: Vec<u8>) -> Self {
        Self {
            message,
            blocks: 0,
            pending: Vec::new(),
        }
    }

    /// Whether the message can take this many more bytes, even if they do not compress.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let content = self.pending.len() + bytes;
        let blocks = content.div_ceil(BLOCK_BYTES_MAX);
        let packed = blocks * BLOCK_HEAD_BYTES + content + size_of_val(&END);
        self.blocks + blocks <= BLOCKS_MAX && self.message.len() + packed <= GOSSIP_BYTES_MAX
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.pending.extend(bytes);
        while self.pending.len() >= BLOCK_BYTES_MAX {
            self.compress_block();
        }
    }

    /// Returns the message. Its last block is not compressed, because most messages have only one, with
    /// little more than signatures.
    pub(super) fn finish(mut self) -> Vec<u8> {
        write_plain(&self.pending, &mut self.message);
        self.message
    }

    fn compress_block(&mut self) {
        let block = self.pending.drain(..BLOCK_BYTES_MAX);
        match zstd::bulk::compress(block.as_slice(), 0) {
            Ok(frame) if frame.len() < BLOCK_BYTES_MAX => append(FRAME, &frame, &mut self.message),
            _ => append(PLAIN, block.as_slice(), &mut self.message),
        }
        self.blocks += 1;
    }
}

/// Ends a message with blocks that are not compressed.
pub(super) fn write_plain(content: &[u8], to: &mut Vec<u8>) {
    for block in content.chunks(BLOCK_BYTES_MAX) {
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

/// The content of a block, in bytes. All blocks but the last have this length.
pub(crate) const BLOCK_BYTES_MAX: usize = 16_384;

/// The most blocks in a message; they hold 2 MiB. Even buckets of very similar topics do not
/// compress to more blocks in one message. Senders truncate anything that does.
pub(crate) const BLOCKS_MAX: usize = 128;

/// The kind and the length of a block.
const BLOCK_HEAD_BYTES: usize = 3;

const END: u8 = 0;
const FRAME: u8 = 1;
const PLAIN: u8 = 2;

const ZSTD_MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();
