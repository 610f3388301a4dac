//! Keeps the space of the store's file close to what its jobs need, and lets commits succeed on a
//! full disk.
//!
//! redb grows its file without allocating it, never overwrites a page in place, and takes the smallest
//! free run of pages, even one that it has never written. So any commit can need new disk space,
//! however much of the file is free. Therefore space moves in a circle: a write that finds the disk
//! full draws on the *reserve*, and a *sweep* gives free pages back to the disk and refills the
//! reserve. The disk counts as full while the reserve is not whole.
//!
//! A store in memory has no reserve, and is swept in the same way.
//!
//! A sweep keeps the pages of the last commit, and those written since. That is safe because redb
//! - needs no older page, as long as the store uses neither read transactions nor savepoints,
//! - has written all pages of a commit when it syncs a new header, and syncs no header in the middle
//!   of a transaction,
//! - writes a page whole, and never reads a free one.

mod blocks;
pub(super) mod memory;
mod reserve;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use tokio::time::Instant;
use tracing::warn;

use self::blocks::Blocks;
use self::reserve::{Reserve, STEP_BYTES_MIN};
use super::disk::{DiskFile, is_full};
use super::pages::{BLOCK_BYTES, LEAF, mark_used};

/// The file of a store, and its reserve.
#[derive(Debug)]
pub(super) struct Space {
    file: Box<dyn DiskFile>,
    reserve: Option<Reserve>,
    /// The blocks that may take up space.
    allocated: Blocks,
    /// The blocks at which redb has read or written the start of a leaf. A sweep need not read them.
    leaves: Blocks,
    /// The blocks written since the last commit. No tree in the file leads to them yet.
    uncommitted: Vec<Range<u64>>,
    /// Whether the header has been written, so that the next sync completes a commit.
    is_committing: bool,
    /// Whether a sweep may find more than the last one did.
    has_changed: bool,
    /// The largest reserve that was asked for since the last sweep.
    wanted_bytes: u64,
    /// None while the store is being opened.
    swept_at: Option<Instant>,
    /// The bytes of the pages in use, as of the last sweep.
    used_bytes: u64,
    /// The bytes of the free pages that the last sweep has left in the file.
    free_bytes: u64,
    /// The size of the file after its last compaction, and the bytes that were in use then.
    compacted: (u64, u64),
    is_full: bool,
    /// Whether the last sweep has met a page that it could not read.
    is_unreadable: bool,
}

/// A [`Space`] in the form that redb needs.
#[derive(Debug)]
pub(super) struct Backend(pub(super) Arc<Mutex<Space>>);

impl Space {
    pub(super) fn new(
        file: Box<dyn DiskFile>,
        reserve: Option<Box<dyn DiskFile>>,
    ) -> io::Result<Self> {
        let mut allocated = Blocks::default();
        allocated.insert(0..file.size()? / BLOCK_BYTES);
        Ok(Self {
            file,
            reserve: reserve.map(Reserve::new).transpose()?,
            allocated,
            leaves: Blocks::default(),
            uncommitted: Vec::new(),
            is_committing: false,
            has_changed: true,
            wanted_bytes: 0,
            swept_at: None,
            used_bytes: 0,
            free_bytes: 0,
            compacted: (0, 0),
            is_full: false,
            is_unreadable: false,
        })
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.allocated.count() * BLOCK_BYTES
    }

    /// While the disk is full, returns the bytes by which the jobs may still grow. They may use half
    /// of the reserve. Past that half, the result is negative, which asks retention to free the
    /// excess and an extra quarter of the reserve.
    pub(super) fn spare_bytes(&self) -> Option<i64> {
        let whole = self.whole_reserve_bytes() as i64;
        let spare = self.remaining_bytes()? as i64 - whole / 2;
        Some(if spare < 0 { spare - whole / 4 } else { spare })
    }

    /// Whether the remaining space is only enough to cancel and delete jobs.
    pub(super) fn is_exhausted(&self) -> bool {
        // If the store was opened with so little, workers get a chance, because they usually free space.
        let peak = self
            .reserve
            .as_ref()
            .map_or(0, |reserve| reserve.peak_bytes);
        self.remaining_bytes()
            .is_some_and(|bytes| bytes < (3 * OPENING_BYTES).min(peak * 3 / 4))
    }

    /// While the disk is full, returns the space that the store can still use.
    fn remaining_bytes(&self) -> Option<u64> {
        let reserve = self.reserve.as_ref().filter(|_| self.is_full)?;
        Some(reserve.bytes() + self.free_bytes.saturating_sub(FREE_BYTES_KEPT))
    }

    /// Tries to set aside so many bytes for the next commit. Returns how many are set aside.
    pub(super) fn secure(&mut self, bytes: u64) -> io::Result<u64> {
        // Until the disk is full, the commit may add jobs, and these must leave most of the reserve.
        let margin = match self.is_full {
            true => 2 * OPENING_BYTES,
            false => self.whole_reserve_bytes() * 3 / 4,
        };
        let Some(reserve) = &mut self.reserve else {
            return Ok(u64::MAX);
        };
        self.wanted_bytes = self.wanted_bytes.max(bytes + margin);
        reserve.grow_to(bytes + margin)?;
        Ok(reserve.bytes().saturating_sub(margin))
    }

    /// A sweep takes longer in a larger store, so it is rarer there.
    pub(super) fn is_sweep_due(&self, now: Instant) -> bool {
        let pause = SWEEP_PAUSE * (1 + (self.used_bytes >> 28) as u32);
        let has_paused = self.swept_at.is_none_or(|at| at + pause <= now);
        let swept_bytes = self.used_bytes + self.free_bytes;
        let has_grown = self.allocated_bytes() > swept_bytes + self.free_bytes_max();
        let is_short = self.spare_bytes().is_some_and(|spare| spare < 0);
        match self.has_changed {
            true => has_paused || has_grown || is_short,
            false => has_paused && self.is_full,
        }
    }

    /// Gives free pages back, and refills the reserve. No commit may be in progress, or have failed.
    pub(super) fn sweep(&mut self, now: Instant) -> io::Result<()> {
        if std::mem::take(&mut self.has_changed) {
            self.discard_free_pages();
        }
        self.swept_at = Some(now);
        let whole = self.whole_reserve_bytes();
        let wanted = std::mem::take(&mut self.wanted_bytes);
        if let Some(reserve) = &mut self.reserve {
            // A disk that has just enough for the reserve would be full again with the next job.
            let needed = whole + u64::from(self.is_full) * FREE_BYTES_KEPT;
            reserve.grow_to(needed)?;
            let was_full = std::mem::replace(&mut self.is_full, reserve.bytes() < needed);
            if !self.is_full {
                reserve.shrink_to(whole.max(wanted))?;
                self.has_changed |= wanted > whole;
            } else if !was_full {
                self.has_changed = true;
                return self.sweep(now);
            }
        }
        Ok(())
    }

    /// Returns the blocks that redb needs, or none if a page cannot be read.
    fn used_blocks(&self) -> Option<Blocks> {
        let mut used = Blocks::default();
        let is_leaf = |block| self.leaves.contains(block);
        mark_used(&*self.file, is_leaf, |blocks| used.insert(blocks))?;
        for blocks in &self.uncommitted {
            used.insert(blocks.clone());
        }
        Some(used)
    }

    #[cfg(test)]
    pub(super) fn overwrite_free_pages(&self) {
        let runs = self.allocated.without(&self.used_blocks().unwrap());
        for block in runs.into_iter().flatten() {
            self.file
                .write(block * BLOCK_BYTES, &[0xaa; BLOCK_BYTES as usize])
                .unwrap();
        }
    }

    pub(super) fn discard_free_pages(&mut self) {
        let Some(used) = self.used_blocks() else {
            if !std::mem::replace(&mut self.is_unreadable, true) {
                warn!("cannot find the free space in the store of jobs; its file may be damaged");
            }
            self.used_bytes = self.allocated_bytes();
            self.free_bytes = 0;
            return;
        };
        self.is_unreadable = false;
        self.used_bytes = used.count() * BLOCK_BYTES;
        self.free_bytes = self.allocated_bytes().saturating_sub(self.used_bytes);
        let kept_bytes = match self.is_full || self.swept_at.is_none() {
            true => FREE_BYTES_KEPT,
            false => self.free_bytes_max(),
        };
        // redb reuses the short runs first, and each run from its start.
        let mut runs = self.allocated.without(&used);
        runs.sort_by_key(|run| run.end - run.start);
        for run in runs.into_iter().rev().take(DISCARDS_MAX) {
            let excess = self.free_bytes.saturating_sub(kept_bytes) / BLOCK_BYTES;
            let start = run.start.max(run.end.saturating_sub(excess));
            let bytes = (run.end - start) * BLOCK_BYTES;
            if bytes == 0 || self.file.discard(start * BLOCK_BYTES, bytes).is_err() {
                return;
            }
            self.allocated.remove(start..run.end);
            self.free_bytes -= bytes;
        }
        self.has_changed = self.free_bytes > kept_bytes;
    }

    /// Whether a compaction would make the file much shorter, be quick, and find enough space. On a
    /// full disk that cannot take free pages back, it may also be slow.
    pub(super) fn prepare_compaction(&mut self) -> io::Result<bool> {
        let used = self.used_bytes;
        // A compaction cannot always move large pages, and repeating it would not help.
        let (size_then, used_then) = self.compacted;
        let needed = if used < used_then / 2 {
            used
        } else {
            used.max(size_then)
        };
        let is_stuck =
            self.is_full && !self.has_changed && self.free_bytes > needed + FREE_BYTES_KEPT;
        // A file that redb has just doubled is twice as long as needed.
        let is_sparse = self.file.size()? > 3 * needed + self.free_bytes_max();
        let is_quick = used <= COMPACTED_BYTES_MAX;
        // A compaction would give a damaged branch a new checksum.
        Ok(
            !self.is_unreadable
                && (is_stuck || is_sparse && is_quick && self.secure(used)? >= used),
        )
    }

    pub(super) fn record_compaction(&mut self) -> io::Result<()> {
        self.compacted = (self.file.size()?, self.used_bytes);
        Ok(())
    }

    /// The free pages that are worth keeping, because overwriting is faster than allocating.
    fn free_bytes_max(&self) -> u64 {
        (8 << 20) + self.used_bytes / 4
    }

    fn whole_reserve_bytes(&self) -> u64 {
        let bytes = RESERVE_BYTES.start + self.used_bytes / 16;
        bytes
            .min(RESERVE_BYTES.end)
            .next_multiple_of(STEP_BYTES_MIN)
    }

    fn note_leaf(&mut self, offset: u64, bytes: &[u8]) {
        if offset.is_multiple_of(BLOCK_BYTES) && bytes.first() == Some(&LEAF) {
            let block = offset / BLOCK_BYTES;
            self.leaves.insert(block..block + 1);
        }
    }

    /// Repeats an operation that finds the disk full, each time with more space from the reserve.
    fn with_reserve(
        &mut self,
        mut bytes: u64,
        operation: impl Fn(&dyn DiskFile) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            match operation(&*self.file) {
                Err(error) if is_full(&error) && self.draw(bytes)? => bytes *= 2,
                result => return result,
            }
        }
    }

    /// Returns whether the reserve had anything to give.
    fn draw(&mut self, bytes: u64) -> io::Result<bool> {
        let floor = self.swept_at.map_or(0, |_| OPENING_BYTES);
        let whole = self.whole_reserve_bytes();
        let Some(reserve) = self
            .reserve
            .as_mut()
            .filter(|reserve| reserve.bytes() > floor)
        else {
            return Ok(false);
        };
        reserve.shrink_to(reserve.bytes().saturating_sub(bytes).max(floor))?;
        self.is_full |= reserve.bytes() < whole;
        Ok(true)
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().file.size()?)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let mut space = self.0.lock();
        space.with_reserve(BLOCK_BYTES, |file| file.resize(bytes))?;
        space
            .allocated
            .remove(bytes.div_ceil(BLOCK_BYTES)..u64::MAX);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        let mut space = self.0.lock();
        space.file.read(offset, bytes)?;
        space.note_leaf(offset, bytes);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        let mut space = self.0.lock();
        let blocks = offset / BLOCK_BYTES..(offset + bytes.len() as u64).div_ceil(BLOCK_BYTES);
        space.is_committing |= blocks.start == 0;
        space.allocated.insert(blocks.clone());
        space.leaves.remove(blocks.clone());
        space.note_leaf(offset, bytes);
        space.uncommitted.push(blocks);
        let needed = BLOCK_BYTES.max(bytes.len() as u64);
        Ok(space.with_reserve(needed, |file| file.write(offset, bytes))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut space = self.0.lock();
        if let Err(error) = space.file.sync() {
            // A failed sync may have dropped writes, so the space can only help the next opening.
            if is_full(&error) {
                space.draw(RESERVE_BYTES.start)?;
            }
            return Err(error.into());
        }
        if std::mem::take(&mut space.is_committing) {
            space.uncommitted.clear();
            space.has_changed = true;
        }
        Ok(())
    }
}

/// The size of the reserve for an empty store, and for the largest.
const RESERVE_BYTES: Range<u64> = 8 << 20..64 << 20;
/// The last part of the reserve. It lets the store open again after a commit has used up the rest.
const OPENING_BYTES: u64 = 1 << 20;
/// The free pages that stay in the file even on a full disk, because the next commits reuse them.
const FREE_BYTES_KEPT: u64 = 1 << 20;
const SWEEP_PAUSE: Duration = Duration::from_secs(2);
/// These two bound the time for which a sweep and a compaction delay jobs.
const DISCARDS_MAX: usize = 2_048;
const COMPACTED_BYTES_MAX: u64 = 64 << 20;
