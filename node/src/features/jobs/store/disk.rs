//! The seam between the store and the machine's disk.

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
#[cfg(target_os = "linux")]
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use tidings_transport::Task;
use tokio::task::spawn_blocking;

use crate::core::file_owner::{create_dirs, explain_denial, open_or_create};

/// The files in which a node stores jobs. By default they are in its data directory. A simulation
/// passes its own to [`Node::start_on_disk`](crate::Node::start_on_disk).
pub trait Disk: Debug + Send + Sync + 'static {
    /// Returns whether this file exists.
    fn has(&self, name: &str) -> bool;

    /// Opens a file for this node alone, and creates it if necessary.
    ///
    /// # Errors
    /// Those of the system. `WouldBlock` means that somebody else has the file open.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Runs work that blocks while it uses the files. The future ends when the work has ended.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task;
}

/// A file on a [`Disk`]. A crash may lose any change since the last [`sync`](Self::sync). Each method
/// fails with the error of the system, such as `StorageFull`.
#[expect(clippy::missing_errors_doc, reason = "they are the same for all")]
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Returns the size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Cuts the file off, or extends it with zeros.
    fn resize(&self, bytes: u64) -> io::Result<()>;
    /// Fills `bytes` from this offset.
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes `bytes` at this offset.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Returns once all changes would survive a loss of power.
    fn sync(&self) -> io::Result<()>;
    /// Extends the file, which ends at this offset, by bytes that take up space. Their values do not
    /// matter. By default it writes and syncs them.
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        write_filler(self, offset, bytes)
    }
    /// Returns how many bytes before this offset are holes, which take no space until they are written.
    /// By default it reports none.
    fn hole_bytes(&self, end: u64) -> io::Result<u64> {
        let _ = end;
        Ok(0)
    }
    /// Frees the space of these bytes. A node does not call this method, so there is no need to implement it.
    fn discard(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let _ = (offset, bytes);
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A directory of this machine.
#[derive(Debug)]
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    /// Some file systems cannot flush directories, so errors are ignored.
    pub(super) fn sync(&self) {
        let _ = File::open(&self.0).and_then(|directory| directory.sync_all());
    }
}

impl Disk for Directory {
    fn has(&self, name: &str) -> bool {
        self.0.join(name).exists()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        create_dirs(&self.0)?;
        let path = self.0.join(name);
        // Payloads are the business of their agents alone.
        let file = open_or_create(&path, 0o600).map_err(|error| explain_denial(&path, error))?;
        file.try_lock()?;
        // The file may be new.
        self.sync();
        Ok(Box::new(SystemFile::new(file)?))
    }

    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task {
        let running = spawn_blocking(work);
        Box::pin(async move { drop(running.await) })
    }
}

#[derive(Debug)]
pub(super) struct SystemFile {
    #[cfg(target_os = "linux")]
    file: File,
    /// redb's own backend reads and writes at an offset on every platform.
    backend: FileBackend,
}

impl SystemFile {
    pub(super) fn new(file: File) -> io::Result<Self> {
        Ok(Self {
            #[cfg(target_os = "linux")]
            file: file.try_clone()?,
            backend: FileBackend::new(file),
        })
    }
}

impl DiskFile for SystemFile {
    fn size(&self) -> io::Result<u64> {
        self.backend.len().map_err(io_error)
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        self.backend.set_len(bytes).map_err(io_error)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.backend.read(offset, bytes).map_err(io_error)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.backend.write(offset, bytes).map_err(io_error)
    }

    fn sync(&self) -> io::Result<()> {
        self.backend.sync_data().map_err(io_error)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        match fallocate(&self.file, FallocateFlags::empty(), offset, bytes) {
            Err(error) if !is_full(&error.into()) => write_filler(self, offset, bytes),
            result => Ok(result?),
        }
    }

    #[cfg(target_os = "linux")]
    fn hole_bytes(&self, end: u64) -> io::Result<u64> {
        let mut offset = 0;
        let mut holes = 0;
        while offset < end {
            let hole = seek(&self.file, SeekFrom::Hole(offset))?.min(end);
            offset = match seek(&self.file, SeekFrom::Data(hole)) {
                // No data follows this hole.
                Err(rustix::io::Errno::NXIO) => end,
                data => data?.min(end),
            };
            holes += offset - hole;
        }
        Ok(holes)
    }
}

fn io_error(error: BackendError) -> io::Error {
    match error {
        BackendError::Io(error) => error,
        other => io::Error::other(other.to_string()),
    }
}

pub(super) fn is_full(error: &io::Error) -> bool {
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind())
}

fn write_filler(file: &(impl DiskFile + ?Sized), offset: u64, bytes: u64) -> io::Result<()> {
    // Zeros would take no space on a file system that compresses.
    let mut filler = vec![0; bytes.min(FILLER_BYTES) as usize];
    rand::fill(&mut filler[..]);
    for done in (0..bytes).step_by(FILLER_BYTES as usize) {
        file.write(
            offset + done,
            &filler[..(bytes - done).min(FILLER_BYTES) as usize],
        )?;
    }
    file.sync()
}

/// Opens a file. An earlier run of the node in this process may need a moment to close it.
pub(super) fn open_when_free(disk: &dyn Disk, name: &str) -> io::Result<Box<dyn DiskFile>> {
    for _ in 0..100 {
        match disk.open(name) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(Duration::from_millis(20));
            }
            opened => return opened,
        }
    }
    disk.open(name)
}

/// Opens the file of a database. If it `may_be_new`, it is emptied when a crash or a full disk has
/// interrupted its creation. redb writes its magic number last, and refuses a file that lacks it.
pub(super) fn open_database(
    disk: &dyn Disk,
    name: &str,
    may_be_new: bool,
) -> io::Result<Box<dyn DiskFile>> {
    let file = open_when_free(disk, name)?;
    let size = file.size()?;
    if size == 0 && !may_be_new {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if may_be_new && (HEADER_BYTES as u64..=NEW_FILE_BYTES_MAX).contains(&size) {
        let mut bytes = vec![0; size as usize];
        file.read(0, &mut bytes)?;
        let mut content = bytes[..MAGIC_BYTES].iter().chain(&bytes[HEADER_BYTES..]);
        if content.all(|byte| *byte == 0) {
            file.resize(0)?;
        }
    }
    // redb is about to check all pages in the order of its trees. If they are not in the system's
    // cache, reading them in the order of the file first is several times faster.
    let mut bytes = vec![0; size.min(READ_AHEAD_BYTES) as usize];
    for offset in (0..file.size()?).step_by(READ_AHEAD_BYTES as usize) {
        let count = (size - offset).min(READ_AHEAD_BYTES);
        file.read(offset, &mut bytes[..count as usize])?;
    }
    Ok(file)
}

/// The size and the header of a database, which change when somebody replaces the file. A missing file has
/// no header.
pub(crate) type Stamp = (u64, Option<Vec<u8>>);

pub(crate) fn stamp(disk: &dyn Disk, name: &str) -> io::Result<Stamp> {
    if !disk.has(name) {
        return Ok((0, None));
    }
    let file = disk.open(name)?;
    let size = file.size()?;
    let mut header = vec![0; size.min(HEADER_BYTES as u64) as usize];
    file.read(0, &mut header)?;
    Ok((size, Some(header)))
}

/// The size of redb's smallest page.
pub(super) const BLOCK_BYTES: u64 = 4_096;
const MAGIC_BYTES: usize = 9;
const READ_AHEAD_BYTES: u64 = 1 << 20;
/// The first page of a database, which has no jobs.
const HEADER_BYTES: usize = 4_096;
/// redb creates a file of about 1 MiB.
const NEW_FILE_BYTES_MAX: u64 = 4 << 20;
const FILLER_BYTES: u64 = 256 << 10;
