//! The seam between the stores of a node and the machine's disk.

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use tidings_transport::Task;
use tokio::task::spawn_blocking;

use crate::core::atomic_file::sync_directory;
use crate::core::file_owner::{create_dirs, explain_denial, open_or_create};

/// The files in which a node stores jobs and history. By default they are in its data directory. A simulation
/// passes its own to `Node::start_on_disk`.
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
}

/// A directory of this machine.
#[derive(Debug)]
pub(crate) struct Directory(pub(crate) PathBuf);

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
        let _ = sync_directory(&self.0);
        Ok(Box::new(SystemFile(file)))
    }

    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task {
        let running = spawn_blocking(work);
        Box::pin(async move { drop(running.await) })
    }
}

#[derive(Debug)]
pub(crate) struct SystemFile(pub(crate) File);

impl DiskFile for SystemFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn read(&self, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = transferred(|| read_at(&self.0, bytes, offset))?;
            bytes = &mut bytes[count..];
            offset += count as u64;
        }
        Ok(())
    }

    fn write(&self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = transferred(|| write_at(&self.0, bytes, offset))?;
            bytes = &bytes[count..];
            offset += count as u64;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        match fallocate(&self.0, FallocateFlags::empty(), offset, bytes) {
            Err(error) if !is_full(&error.into()) => write_filler(self, offset, bytes),
            result => Ok(result?),
        }
    }

    #[cfg(target_os = "linux")]
    fn hole_bytes(&self, end: u64) -> io::Result<u64> {
        let mut offset = 0;
        let mut holes = 0;
        while offset < end {
            let hole = seek(&self.0, SeekFrom::Hole(offset))?.min(end);
            offset = match seek(&self.0, SeekFrom::Data(hole)) {
                // No data follows this hole.
                Err(rustix::io::Errno::NXIO) => end,
                data => data?.min(end),
            };
            holes += offset - hole;
        }
        Ok(holes)
    }
}

/// Returns the bytes that a read or a write has moved. It repeats a call that a signal has interrupted.
fn transferred(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    #[cfg(unix)]
    return std::os::unix::fs::FileExt::read_at(file, bytes, offset);
    #[cfg(windows)]
    return std::os::windows::fs::FileExt::seek_read(file, bytes, offset);
}

fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    #[cfg(unix)]
    return std::os::unix::fs::FileExt::write_at(file, bytes, offset);
    #[cfg(windows)]
    return std::os::windows::fs::FileExt::seek_write(file, bytes, offset);
}

#[cfg(any(feature = "jobs", target_os = "linux"))]
pub(crate) fn is_full(error: &io::Error) -> bool {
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
pub(crate) fn open_when_free(disk: &dyn Disk, name: &str) -> io::Result<Box<dyn DiskFile>> {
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

const FILLER_BYTES: u64 = 256 << 10;
