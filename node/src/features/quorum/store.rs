//! Writes the newest vote to its [file](super::file), one write at a time, and knows whether the disk keeps up.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::error;

use super::file::{Owner, VoteFile};
use super::participant::Memory;
use crate::core::disk::Disk;

pub(super) struct Store {
    disk: Option<Arc<dyn Disk>>,
    owner: Owner,
    file: Option<Arc<VoteFile>>,
    newest: Option<Memory>,
    /// The number of the newest vote.
    pub(super) wanted: u64,
    pub(super) written: u64,
    /// The write that is under way, and since when the disk has owed one.
    writing: Option<(BoxFuture<'static, Written>, Instant)>,
    pub(super) has_failed: bool,
}

pub(super) type Written = io::Result<(u64, Arc<VoteFile>)>;

impl Store {
    pub(super) async fn open(disk: Option<Arc<dyn Disk>>, owner: Owner) -> (Self, Option<Memory>) {
        let reader = owner.clone();
        let read = disk.clone().map(|disk| {
            on_disk(disk, move |disk| {
                let file = VoteFile::open(disk)?;
                Ok((file.read(&reader), Arc::new(file)))
            })
        });
        let (memory, file) = OptionFuture::from(read).await.and_then(Result::ok).unzip();
        let store = Self {
            disk,
            owner,
            file,
            newest: memory.clone().flatten(),
            wanted: 0,
            written: 0,
            writing: None,
            has_failed: false,
        };
        (store, memory.flatten())
    }

    pub(super) fn write(&mut self, memory: Memory, now: Instant) {
        let Some(disk) = &self.disk else { return };
        if self.newest.as_ref() != Some(&memory) {
            self.wanted += 1;
            self.newest = Some(memory.clone());
        }
        if self.writing.is_some() || self.is_current() {
            return;
        }
        let (owner, file, number) = (self.owner.clone(), self.file.clone(), self.wanted);
        let write = on_disk(Arc::clone(disk), move |disk| {
            let file = file.map_or_else(|| VoteFile::open(disk).map(Arc::new), Ok)?;
            file.write(&owner, &memory).map(|()| (number, file))
        });
        let pause = self.has_failed.then(|| sleep(WRITE_AGAIN));
        let write = async move {
            OptionFuture::from(pause).await;
            write.await
        };
        self.writing = Some((Box::pin(write), now));
    }

    /// Resolves when the write that is under way has ended. Cancelling the call loses nothing.
    pub(super) async fn written(&mut self) -> Written {
        match &mut self.writing {
            Some((write, _)) => write.await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn finish(&mut self, result: Written) {
        self.writing = None;
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        match result {
            Ok((number, file)) => (self.written, self.file) = (number, Some(file)),
            Err(error) if !had_failed => {
                error!(%error, "cannot store this node's vote, so it cannot help to change the voters; trying again");
            }
            Err(_) => {}
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.written == self.wanted
    }

    /// Returns when leases stop waiting for the disk.
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        let (_, began) = self.writing.as_ref()?;
        Some(*began + DISK_WAIT * u32::from(!self.has_failed))
    }
}

/// Runs work that blocks on the disk, once the future is polled.
async fn on_disk<T: Send + 'static>(
    disk: Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    let used = Arc::clone(&disk);
    disk.run(Box::new(move || drop(sender.send(work(&*used)))))
        .await;
    result.await.map_err(io::Error::other)?
}

const DISK_WAIT: Duration = Duration::from_secs(1);
/// Leases may wait for a change of the voters, and so for this write.
const WRITE_AGAIN: Duration = Duration::from_secs(1);
