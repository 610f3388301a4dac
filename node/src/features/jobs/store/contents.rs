//! The values in the table of contents.
//!
//! redb checks its pages only when it opens a file, so a content is followed by a checksum of its own.
//! Release 0.3 wrote none.

use twox_hash::XxHash3_128;

use super::error::{Result, StoreError};
use crate::core::questions::encode_into;
use crate::features::jobs::record::Content;

pub(super) fn encode(content: &Content) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(content.bytes() + USUAL_EXTRA_BYTES);
    encode_into(content, &mut bytes);
    bytes.extend(short_checksum(&bytes));
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<Content> {
    let (content, stored) = postcard::take_from_bytes(bytes).map_err(|_| StoreError::Damaged)?;
    let is_intact =
        stored.is_empty() || stored == short_checksum(&bytes[..bytes.len() - stored.len()]);
    is_intact.then_some(content).ok_or(StoreError::Damaged)
}

/// Its length is not a power of two, so a flipped bit in the length of a result cannot make the
/// checksum pass for the end of that result.
fn short_checksum(bytes: &[u8]) -> [u8; 5] {
    let checksum = checksum(bytes).to_le_bytes();
    std::array::from_fn(|index| checksum[index])
}

/// redb uses the same function for its pages.
pub(super) fn checksum(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

/// Lengths, a seal and the checksum.
const USUAL_EXTRA_BYTES: usize = 448;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_noticed() {
        let content = Content::Result("a result of some length".into());
        let bytes = encode(&content);
        assert_eq!(decode(&bytes).unwrap(), content);
        for bit in 0..8 * bytes.len() {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bytes).is_err(), "bit {bit}");
        }
    }
}
