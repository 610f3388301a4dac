//! The file in which a node remembers its vote.
//!
//! It has two copies, which are overwritten in place one after the other. So a crash leaves one of them whole, and a
//! full disk does not matter once the file exists.

use std::io;

use tidings_identity::{ClusterName, NodeId};
use twox_hash::XxHash3_128;

use super::participant::Memory;
use crate::core::disk::{Disk, DiskFile, open_when_free};
use crate::core::questions::{decode, encode};

/// The node to which a vote belongs. A directory that was copied or renamed gives no other node a vote.
pub(super) type Owner = (ClusterName, NodeId);

#[derive(Debug)]
pub(super) struct VoteFile(Box<dyn DiskFile>);

impl VoteFile {
    pub(super) fn open(disk: &dyn Disk) -> io::Result<Self> {
        open_when_free(disk, FILE).map(Self)
    }

    /// Returns none if the file is new or damaged. The node is then a new voter, as if it had lost its disk.
    pub(super) fn read(&self, owner: &Owner) -> Option<Memory> {
        let mut copy = vec![0; COPY_BYTES];
        let (stored_owner, memory) = OFFSETS.into_iter().find_map(|offset| {
            self.0.read(offset, &mut copy).ok()?;
            let ((checksum, body), _): ((u128, &[u8]), _) =
                postcard::take_from_bytes(&copy).ok()?;
            decode::<(Owner, Memory)>(body).filter(|_| checksum == XxHash3_128::oneshot(body))
        })?;
        (stored_owner == *owner).then_some(memory)
    }

    pub(super) fn write(&self, owner: &Owner, memory: &Memory) -> io::Result<()> {
        let size = self.0.size()?;
        if let Some(lacking @ 1..) = (2 * COPY_BYTES as u64).checked_sub(size) {
            self.0.allocate(size, lacking)?;
        }
        let body = encode(&(owner, memory));
        let copy = encode(&(XxHash3_128::oneshot(&body), body));
        debug_assert!(copy.len() <= COPY_BYTES, "a vote has a bounded size");
        OFFSETS.into_iter().try_for_each(|offset| {
            self.0.write(offset, &copy)?;
            self.0.sync()
        })
    }
}

const FILE: &str = "vote";
/// Enough for two lists of voters and the stored lessees.
const COPY_BYTES: usize = 32 << 10;
const OFFSETS: [u64; 2] = [0, COPY_BYTES as u64];
