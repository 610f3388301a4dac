//! The simulated [`Disk`] of a host, on which its nodes run the real store of jobs.

mod file;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tidings::jobs::{Disk, DiskFile};
use tidings_transport::Task;
use tokio::sync::Notify;
use tokio::time::sleep;

use self::file::File;

/// A disk that outlives the nodes of its host. All clones are the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    power_failed: Arc<Notify>,
}

#[derive(Debug)]
struct State {
    files: BTreeMap<String, File>,
    backup: BTreeMap<String, File>,
    /// The number of the only [`Mount`] that works. A node that has ended still closes its store,
    /// and those writes must not arrive.
    mount: u64,
    /// The number of writes and syncs that succeed before the power fails.
    operations_left: Option<u32>,
    space: Space,
    is_slow: bool,
    /// Whether no work begins or ends. A new node finds a disk that works.
    hangs: bool,
    random: ChaCha8Rng,
}

#[derive(Debug, Clone, Copy)]
enum Space {
    Plenty,
    /// The files together may have this many pages.
    Pages(usize),
    /// Even overwriting fails, as on a file system that copies on write.
    None,
}

/// The disk as one incarnation of a node sees it.
#[derive(Debug, Clone)]
struct Mount {
    disk: SimDisk,
    number: u64,
}

#[derive(Debug)]
struct OpenFile {
    mount: Mount,
    name: String,
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(random: ChaCha8Rng, is_slow: bool) -> Self {
        let state = State {
            files: BTreeMap::new(),
            backup: BTreeMap::new(),
            mount: 0,
            operations_left: None,
            space: Space::Plenty,
            is_slow,
            hangs: false,
            random,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            power_failed: Arc::default(),
        }
    }

    /// Returns the disk for a new node, and takes it away from the previous one.
    pub fn mount(&self) -> Arc<dyn Disk> {
        let mut state = self.state.lock();
        state.mount += 1;
        state.hangs = false;
        Arc::new(Mount {
            disk: self.clone(),
            number: state.mount,
        })
    }

    /// Lets the power fail after this many writes and syncs, and waits for that. The caller must
    /// then crash the host, also if it stops waiting.
    pub async fn fail_after(&self, operations: u32) {
        self.state.lock().operations_left = Some(operations);
        self.power_failed.notified().await;
    }

    /// Loses a random part of the changes that are not synced.
    pub fn crash(&self) {
        let state = &mut *self.state.lock();
        state.mount += 1;
        state.operations_left = None;
        for file in state.files.values_mut() {
            file.crash(&mut state.random);
        }
    }

    /// Takes a snapshot of all files but the vote, as `tidings backup` does.
    pub fn back_up(&self) {
        let state = &mut *self.state.lock();
        state.backup = state.files.clone();
        state.backup.remove(VOTE_FILE);
    }

    /// Replaces the files with those of the last snapshot, or with none.
    pub fn replace(&self, from_backup: bool) {
        let state = &mut *self.state.lock();
        state.mount += 1;
        state.files.clear();
        if from_backup {
            state.files.clone_from(&state.backup);
        }
    }

    /// Leaves no free space. If `is_total`, the node cannot even reuse the space that it has.
    pub fn fill(&self, is_total: bool) {
        let mut state = self.state.lock();
        state.space = match is_total {
            true => Space::None,
            false => Space::Pages(state.pages()),
        };
    }

    /// Blocks all disk operations, including those that have already made their changes.
    pub fn hang(&self) {
        self.state.lock().hangs = true;
    }

    /// Undoes [`Self::fill`] and [`Self::hang`].
    pub fn free(&self) {
        let mut state = self.state.lock();
        state.space = Space::Plenty;
        state.hangs = false;
    }
}

impl State {
    fn pages(&self) -> usize {
        self.files.values().map(File::pages).sum()
    }

    fn draw_latency(&mut self) -> Duration {
        let is_slow = self
            .random
            .random_bool(if self.is_slow { 0.5 } else { 0.01 });
        let ms_max = if is_slow { SLOW_MS_MAX } else { 2 };
        Duration::from_millis(self.random.random_range(0..=ms_max))
    }
}

impl Mount {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state.lock();
        match state.mount == self.number {
            true => Ok(state),
            false => Err(io::Error::other("the host has crashed")),
        }
    }

    /// Counts a write or a sync, and fails if the power does.
    fn count_operation(&self) -> io::Result<()> {
        let mut state = self.state()?;
        if state.operations_left == Some(0) {
            state.mount += 1;
            self.disk.power_failed.notify_waiters();
            return Err(io::Error::other("the power has failed"));
        }
        state.operations_left = state.operations_left.map(|left| left - 1);
        Ok(())
    }

    /// Waits as long as the disk takes, and for ever once the power has failed.
    async fn delay(&self) {
        match self.state().map(|mut state| state.draw_latency()) {
            Ok(latency) => sleep(latency).await,
            Err(_) => std::future::pending().await,
        }
        while self.state().is_ok_and(|state| state.hangs) {
            sleep(Duration::from_millis(SLOW_MS_MAX)).await;
        }
    }
}

impl Disk for Mount {
    fn has(&self, name: &str) -> bool {
        self.state()
            .is_ok_and(|state| state.files.contains_key(name))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state()?;
        let file = state.files.entry(name.to_owned());
        file.or_insert_with(|| File::new(name != RESERVE_FILE));
        Ok(Box::new(OpenFile {
            mount: self.clone(),
            name: name.to_owned(),
        }))
    }

    /// The node's own task polls the future, so the work pauses and ends with the host. A crash can
    /// come before the work, or between the work and its effects.
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task {
        let mount = self.clone();
        Box::pin(async move {
            mount.delay().await;
            work();
            mount.delay().await;
        })
    }
}

impl OpenFile {
    fn file(&self) -> io::Result<MappedMutexGuard<'_, File>> {
        let file =
            MutexGuard::try_map(self.mount.state()?, |state| state.files.get_mut(&self.name));
        file.map_err(|_| ErrorKind::NotFound.into())
    }
}

impl DiskFile for OpenFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file()?.size())
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        self.file()?.resize(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file()?.read(offset, bytes)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mount.count_operation()?;
        let new_pages = self.file()?.new_pages(offset, bytes.len());
        let state = self.mount.state()?;
        let fits = match state.space {
            Space::Plenty => true,
            Space::Pages(max) => state.pages() + new_pages <= max,
            Space::None => false,
        };
        drop(state);
        if !fits {
            return Err(ErrorKind::StorageFull.into());
        }
        self.file()?.write(offset, bytes);
        Ok(())
    }

    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.write(offset, &vec![0; bytes as usize])?;
        self.file()?.sync();
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.mount.count_operation()?;
        self.file()?.sync();
        Ok(())
    }
}

/// The file in which a node remembers the voters.
pub(crate) const VOTE_FILE: &str = "vote";
/// The file with which a node sets space aside. Nobody reads it, so its content is not kept.
const RESERVE_FILE: &str = "jobs.reserve";
/// The longest delay before the work on a disk, and again after it.
const SLOW_MS_MAX: u64 = 80;
