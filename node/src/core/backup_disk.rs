//! Reads files as they were at one moment, while the node goes on writing them.
//!
//! Before a write changes a block that the reader has not reached, the old content goes into a *spill*
//! file. So writers never wait for the reader, and the reader gets what a crash at that moment would have
//! left. If the spill fails, for example on a full disk, the reader fails and the write goes on.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tidings_transport::Task;

use super::disk::{Directory, Disk, DiskFile, SystemFile};
use super::file_owner::open_or_create;

/// A directory whose named files can be [frozen](Self::freeze).
#[derive(Debug)]
pub(crate) struct BackupDisk {
    directory: Directory,
    files: Vec<(&'static str, Slot)>,
}

/// Locked for each change of one file. It has a value while a reader exists, and an error once the spill has failed.
type Slot = Arc<Mutex<Option<io::Result<Frozen>>>>;

#[derive(Debug)]
struct Frozen {
    live: SystemFile,
    /// It has the old blocks at their own offsets, so it is sparse, and never larger than the file.
    spill: SystemFile,
    spilled: BTreeSet<u64>,
    /// The bytes that the reader has yet to get.
    unread: Range<u64>,
}

/// The content that a file had when it was frozen.
#[derive(Debug)]
pub(crate) struct FrozenFile {
    pub(crate) bytes: u64,
    slot: Slot,
}

#[derive(Debug)]
struct WatchedFile {
    file: Box<dyn DiskFile>,
    slot: Slot,
}

impl BackupDisk {
    pub(crate) fn new(dir: PathBuf, names: impl IntoIterator<Item = &'static str>) -> Self {
        let files = names.into_iter().map(|name| (name, Slot::default()));
        Self {
            directory: Directory(dir),
            files: files.collect(),
        }
    }

    /// Freezes all named files at the same moment. A file that does not exist has no reader. Fails with
    /// `ResourceBusy` while a reader of an earlier call exists.
    pub(crate) fn freeze(&self) -> io::Result<Vec<(&'static str, Option<FrozenFile>)>> {
        let mut guards: Vec<_> = self.files.iter().map(|(_, slot)| slot.lock()).collect();
        if guards.iter().any(|guard| guard.is_some()) {
            let problem = "another backup of this node is running";
            return Err(io::Error::new(ErrorKind::ResourceBusy, problem));
        }
        let opened = self.files.iter();
        let opened = opened.map(|(name, _)| Frozen::open(&self.directory.0, name));
        let opened = opened.collect::<io::Result<Vec<_>>>()?;
        let mut readers = Vec::new();
        for (((name, slot), guard), frozen) in self.files.iter().zip(&mut guards).zip(opened) {
            let reader = frozen.as_ref().map(|frozen| FrozenFile {
                bytes: frozen.unread.end,
                slot: Arc::clone(slot),
            });
            readers.push((*name, reader));
            **guard = frozen.map(Ok);
        }
        Ok(readers)
    }
}

impl Disk for BackupDisk {
    fn has(&self, name: &str) -> bool {
        self.directory.has(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.directory.open(name)?;
        let slot = self.files.iter().find(|(named, _)| *named == name);
        Ok(match slot.map(|(_, slot)| Arc::clone(slot)) {
            Some(slot) => Box::new(WatchedFile { file, slot }),
            None => file,
        })
    }

    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task {
        self.directory.run(work)
    }
}

impl Frozen {
    fn open(dir: &Path, name: &str) -> io::Result<Option<Self>> {
        let live = match File::open(dir.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            live => SystemFile(live?),
        };
        let spill_path = dir.join(format!(".{name}.spill"));
        let spill = open_or_create(&spill_path, 0o600)?;
        // Without a name, the file frees its space when it is closed, also after a crash.
        fs::remove_file(spill_path)?;
        Ok(Some(Self {
            unread: 0..live.size()?,
            live,
            spill: SystemFile(spill),
            spilled: BTreeSet::new(),
        }))
    }

    fn preserve(&mut self, changed: Range<u64>) -> io::Result<()> {
        let needed = changed.start.max(self.unread.start)..changed.end.min(self.unread.end);
        if needed.is_empty() {
            return Ok(());
        }
        for block in needed.start / BLOCK_BYTES..needed.end.div_ceil(BLOCK_BYTES) {
            if self.spilled.insert(block) {
                let offset = block * BLOCK_BYTES;
                let mut old = vec![0; BLOCK_BYTES.min(self.unread.end - offset) as usize];
                self.live.read(offset, &mut old)?;
                self.spill.write(offset, &old)?;
            }
        }
        Ok(())
    }

    /// Reads at most to the end of a block.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let offset = self.unread.start;
        let block = offset / BLOCK_BYTES;
        let end = self.unread.end.min((block + 1) * BLOCK_BYTES);
        let count = buffer.len().min((end - offset) as usize);
        let source = match self.spilled.contains(&block) {
            true => &self.spill,
            false => &self.live,
        };
        source.read(offset, &mut buffer[..count])?;
        self.unread.start += count as u64;
        Ok(count)
    }
}

impl Read for FrozenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.slot.lock().as_mut().ok_or(ErrorKind::NotFound)? {
            Ok(frozen) => frozen.read(buffer),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("cannot set aside the data that changes during the backup: {error}"),
            )),
        }
    }
}

impl Drop for FrozenFile {
    fn drop(&mut self) {
        // Freeing a large spill takes time, so it happens after the lock is released.
        let _frozen = self.slot.lock().take();
    }
}

impl WatchedFile {
    fn change(&self, range: Range<u64>, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut slot = self.slot.lock();
        if let Some(Ok(frozen)) = &mut *slot
            && let Err(error) = frozen.preserve(range)
        {
            *slot = Some(Err(error));
        }
        change()
    }
}

impl DiskFile for WatchedFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        self.change(bytes..u64::MAX, || self.file.resize(bytes))
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, bytes)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = offset..offset + bytes.len() as u64;
        self.change(range, || self.file.write(offset, bytes))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.change(offset..offset + bytes, || self.file.allocate(offset, bytes))
    }

    fn hole_bytes(&self, end: u64) -> io::Result<u64> {
        self.file.hole_bytes(end)
    }
}

const BLOCK_BYTES: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn freeze(disk: &BackupDisk) -> io::Result<FrozenFile> {
        Ok(disk.freeze()?.remove(0).1.unwrap())
    }

    #[test]
    fn second_backup_is_refused_until_the_first_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BackupDisk::new(dir.path().into(), ["file"]);
        let _file = disk.open("file").unwrap();
        let first = freeze(&disk).unwrap();
        assert_eq!(freeze(&disk).unwrap_err().kind(), ErrorKind::ResourceBusy);
        drop(first);
        freeze(&disk).unwrap();
    }

    #[test]
    fn failing_spill_fails_the_reader_and_not_the_writer() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BackupDisk::new(dir.path().into(), ["file"]);
        let file = disk.open("file").unwrap();
        file.write(0, b"old").unwrap();
        let mut reader = freeze(&disk).unwrap();
        if let Some(Ok(frozen)) = &mut *reader.slot.lock() {
            let read_only = File::open(dir.path().join("file")).unwrap();
            frozen.spill = SystemFile(read_only);
        }
        file.write(0, b"new").unwrap();
        assert!(reader.read(&mut [0; 3]).is_err());
        assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"new");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn reader_gets_the_old_content_whatever_is_written_meanwhile(
            size in 0..300_000_usize,
            steps in prop::collection::vec((0..4_u8, 0..400_000_u64, 0..90_000_usize), 0..20),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let disk = BackupDisk::new(dir.path().into(), ["file"]);
            let old: Vec<_> = (0..size).map(|at| (at % 250 + 1) as u8).collect();
            disk.open("file").unwrap().write(0, &old).unwrap();
            let mut reader = freeze(&disk).unwrap();
            let file = disk.open("file").unwrap();
            let mut read = Vec::new();
            for (kind, offset, count) in steps {
                match kind {
                    0 => file.resize(offset).unwrap(),
                    1 => _ = (&mut reader).take(count as u64).read_to_end(&mut read).unwrap(),
                    _ => file.write(offset, &vec![255; count]).unwrap(),
                }
            }
            reader.read_to_end(&mut read).unwrap();
            prop_assert!(read == old);
        }
    }
}
