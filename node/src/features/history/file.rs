//! Stores the history on the disk, so that it survives a restart of all nodes.
//!
//! The file acts as one more replica: the pages that it lacks are appended to it. Two files alternate. Once most of the
//! current file is outdated, the whole history is written to the second file, and then the old file is emptied. Loading
//! reads both, so a crash in between loses nothing.
//!
//! After [`MAGIC`] and a generation of 8 bytes, each record has a length of 4 bytes, a checksum of 8 bytes, and a body.
//! A clean shutdown appends [`Record::End`]. A file without that record may lack any number of later messages.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{error, warn};
use twox_hash::XxHash3_128;

use super::Histories;
use super::cursor::Positions;
use super::page::{Excerpt, Page};
use super::progress::DiskState;
use crate::core::atomic_file::WRITE_AGAIN;
use crate::core::disk::{Disk, DiskFile, open_when_free};
use crate::core::questions::{decode, encode_into};
use crate::features::last_values::value::Value;

#[derive(Debug)]
pub(crate) struct HistoryFile {
    histories: Arc<Histories>,
    disk: Arc<dyn Disk>,
    /// Locked only by work on the disk's thread.
    writer: Mutex<Writer>,
}

#[derive(Debug, Default)]
struct Writer {
    /// Counts the rewrites. Its parity selects the current file.
    generation: u64,
    file: Option<Box<dyn DiskFile>>,
    content: Content,
    /// The content at the last sync that has succeeded.
    synced: Content,
    /// Whether the file of the previous generation still has to be emptied.
    has_predecessor: bool,
    is_synced: bool,
    /// Whether the node has stopped writing, because its next run may already use the files.
    is_closed: bool,
}

/// A summary of the contents of one history file.
#[derive(Debug, Default, Clone)]
struct Content {
    bytes: u64,
    heads: Positions,
    uncertain_until_us: u64,
    /// The checksum and the ids of the settings.
    settings: (u64, Arc<BTreeSet<u64>>),
}

#[derive(Debug, Serialize, Deserialize)]
enum Record {
    Setting(Value),
    Page(Page),
    UncertainUntil(u64),
    /// Marks a clean shutdown. The next run truncates this record.
    End,
}

impl HistoryFile {
    /// Loads the history of earlier runs. A node that has never had one does not touch the disk.
    pub(crate) async fn load(
        histories: &Arc<Histories>,
        disk: Arc<dyn Disk>,
        has_peers: bool,
    ) -> Arc<Self> {
        histories.note_progress(|progress| progress.disk = DiskState::Working);
        let file = Arc::new(Self {
            histories: Arc::clone(histories),
            disk,
            writer: Mutex::default(),
        });
        if FILES.iter().any(|name| file.disk.has(name)) {
            let is_whole = file.on_disk(Self::read).await.unwrap_or_else(|error| {
                warn!(%error, "cannot read the whole history; peers send what they have");
                false
            });
            // The node has crashed, or the file is damaged or from a backup.
            if !is_whole && !has_peers {
                histories.doubt_until(histories.values.now_us());
            }
        }
        file
    }

    /// Writes each change at once, so that it survives the end of the process, and syncs soon afterwards. It syncs
    /// at once if a publisher waits for that.
    pub(crate) async fn follow(self: Arc<Self>) {
        self.histories.first_rule().await;
        let mut sync_at: Option<Instant> = None;
        let mut rewrite_at = Instant::now();
        loop {
            let now = Instant::now();
            let progress = *self.histories.progress.borrow();
            let is_awaited =
                progress.is_alone && self.histories.last_assured.load(SeqCst) > progress.synced;
            let syncs = sync_at.take_if(|at| *at <= now).is_some() || is_awaited;
            let rewrites = rewrite_at <= now && self.histories.has_cleared.swap(false, SeqCst);
            if rewrites {
                rewrite_at = now + REWRITE_PAUSE;
            }
            let step = self.on_disk(move |file| file.write(syncs, rewrites)).await;
            let disk = step
                .as_ref()
                .map_or(DiskState::Failing, |_| DiskState::Working);
            self.histories
                .note_progress(|progress| progress.disk = disk);
            match step {
                Ok(Step::HasMore) => continue,
                Ok(Step::Unsynced) => _ = sync_at.get_or_insert(now + SYNC_DELAY),
                Ok(Step::Synced) => {}
                Err(error) => {
                    error!(%error, "cannot store the history, so a restart of all nodes would lose its latest messages");
                    self.histories.has_cleared.fetch_or(rewrites, SeqCst);
                    sleep(WRITE_AGAIN).await;
                    continue;
                }
            }
            let changed = pin!(self.histories.unwritten.notified());
            let _ = timeout_at(sync_at.unwrap_or(now + REWRITE_PAUSE), changed).await;
        }
    }

    /// Stores and syncs all changes so far, and closes the file.
    pub(crate) async fn close(self: &Arc<Self>) {
        if !self.histories.has_had_rules() {
            return;
        }
        while let Ok(Step::HasMore) = self.on_disk(|file| file.write(true, false)).await {}
        let closed = Writer {
            is_closed: true,
            ..Writer::default()
        };
        let close = |file: &Self| {
            let writer = std::mem::replace(&mut *file.writer.lock(), closed);
            // There is no open file if the last write has failed.
            let Some(open) = writer.file else {
                return Ok(());
            };
            open.write(writer.content.bytes, &end_record())?;
            open.sync()
        };
        // Nothing is left to do if the disk has stopped.
        let _ = self.on_disk(close).await;
    }

    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let result = Arc::new(Mutex::new(Err(io::ErrorKind::Interrupted.into())));
        let (file, slot) = (Arc::clone(self), Arc::clone(&result));
        self.disk
            .run(Box::new(move || *slot.lock() = work(&file)))
            .await;
        std::mem::replace(&mut *result.lock(), Err(io::ErrorKind::Interrupted.into()))
    }

    /// Loads both files. Returns whether the current one ends with [`Record::End`].
    fn read(&self) -> io::Result<bool> {
        let mut files = Vec::new();
        for name in FILES.into_iter().filter(|name| self.disk.has(name)) {
            let file = open_when_free(&*self.disk, name)?;
            files.extend(generation_of(&*file)?.map(|generation| (generation, file)));
        }
        files.sort_by_key(|(generation, _)| *generation);
        let (mut result, has_predecessor) = (Ok(false), files.len() > 1);
        for (generation, file) in files {
            let mut content = Content {
                bytes: HEADER_BYTES,
                ..Content::default()
            };
            result = result.and(self.read_records(&*file, &mut content));
            // The first write truncates the `End` record, or whatever could not be read.
            *self.writer.lock() = Writer {
                generation,
                file: None,
                synced: content.clone(),
                content,
                has_predecessor,
                is_synced: false,
                is_closed: false,
            };
        }
        self.histories.apply_settings();
        result
    }

    fn read_records(&self, file: &dyn DiskFile, content: &mut Content) -> io::Result<bool> {
        let histories = &self.histories;
        let size = file.size()?;
        let mut has_new_settings = false;
        while content.bytes < size {
            let (record, bytes) = read_record(file, content.bytes, size)?;
            match record {
                Record::End => return Ok(true),
                Record::Setting(value) => {
                    Arc::make_mut(&mut content.settings.1).insert(value.id());
                    histories
                        .values
                        .history
                        .write()
                        .merge(value, histories.values.now_us());
                    has_new_settings = true;
                }
                Record::Page(page) => {
                    if std::mem::take(&mut has_new_settings) {
                        histories.apply_settings();
                    }
                    content.heads.insert(page.origin.log(), page.last());
                    histories.append(page);
                }
                Record::UncertainUntil(time_us) => {
                    content.uncertain_until_us = time_us;
                    histories.doubt_until(time_us);
                }
            }
            content.bytes += bytes;
        }
        Ok(false)
    }

    /// Appends some of what the file lacks.
    fn write(&self, syncs: bool, rewrites: bool) -> io::Result<Step> {
        let writer = &mut *self.writer.lock();
        if writer.is_closed {
            return Ok(Step::Synced);
        }
        let stored_bytes = self.histories.state.lock().store.bytes()
            + self.histories.values.history.read().bytes();
        let is_outdated = rewrites || writer.content.bytes > 2 * stored_bytes as u64 + SLACK_BYTES;
        if is_outdated && writer.has_predecessor {
            self.histories.has_cleared.fetch_or(rewrites, SeqCst);
        } else if is_outdated {
            *writer = Writer {
                generation: writer.generation + 1,
                has_predecessor: true,
                ..Writer::default()
            };
        }
        // After an error, the file is opened again and cut back to its known content.
        let file = match writer.file.take() {
            Some(file) => file,
            None => self.open(writer.generation, writer.content.bytes)?,
        };
        let mut content = writer.content.clone();
        let mut bytes = Vec::new();
        if content.bytes == 0 {
            bytes = [MAGIC, &writer.generation.to_be_bytes()].concat();
        }
        let has_more = self.collect(&mut content, &mut bytes);
        if !bytes.is_empty() {
            file.write(content.bytes, &bytes)?;
            content.bytes += bytes.len() as u64;
            writer.is_synced = false;
        }
        writer.content = content;
        let is_complete = writer.has_predecessor && !has_more;
        if (syncs || is_complete) && !writer.is_synced {
            // After a failed sync, the system may never write those bytes, although later syncs succeed.
            file.sync()
                .inspect_err(|_| writer.content = writer.synced.clone())?;
            writer.synced = writer.content.clone();
            writer.is_synced = true;
            let head = writer
                .synced
                .heads
                .get(&self.histories.log)
                .copied()
                .unwrap_or(0);
            self.histories
                .note_progress(|progress| progress.synced = progress.synced.max(head));
        }
        if is_complete {
            self.open(writer.generation + 1, 0)?.sync()?;
            writer.has_predecessor = false;
        }
        writer.file = Some(file);
        Ok(match (has_more, writer.is_synced) {
            (true, _) => Step::HasMore,
            (false, false) => Step::Unsynced,
            (false, true) => Step::Synced,
        })
    }

    fn open(&self, generation: u64, bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        let file = open_when_free(&*self.disk, FILES[(generation % 2) as usize])?;
        file.resize(bytes)?;
        Ok(file)
    }

    /// Encodes some of the records that a file lacks. Returns whether there may be more.
    fn collect(&self, content: &mut Content, bytes: &mut Vec<u8>) -> bool {
        let settings = self.histories.values.history.read();
        if settings.checksum() != content.settings.0 {
            let new = settings
                .with_ids()
                .filter(|(id, _)| !content.settings.1.contains(id));
            new.for_each(|(_, value)| put_record(bytes, &Record::Setting(value.clone())));
            content.settings = (
                settings.checksum(),
                Arc::new(settings.ids_from(0).collect()),
            );
        }
        drop(settings);
        let state = self.histories.state.lock();
        let store = &state.store;
        content.heads.retain(|log, _| store.logs.contains_key(log));
        let (excerpts, has_more) = Excerpt::all_of(store, store.logs.values(), &mut content.heads);
        let until_us = store.uncertain_until_us;
        drop(state);
        if std::mem::replace(&mut content.uncertain_until_us, until_us) != until_us {
            put_record(bytes, &Record::UncertainUntil(until_us));
        }
        for excerpt in excerpts {
            put_record(bytes, &Record::Page(excerpt.into()));
        }
        has_more
    }
}

fn end_record() -> Vec<u8> {
    let mut bytes = Vec::new();
    put_record(&mut bytes, &Record::End);
    bytes
}

/// The state of the file after a write.
enum Step {
    HasMore,
    Unsynced,
    Synced,
}

/// Returns none for a file that is empty, or whose first write was cut off.
fn generation_of(file: &dyn DiskFile) -> io::Result<Option<u64>> {
    let mut header = [0; HEADER_BYTES as usize];
    if file.size()? >= HEADER_BYTES {
        file.read(0, &mut header)?;
    }
    let generation = header
        .strip_prefix(MAGIC)
        .and_then(|rest| rest.try_into().ok());
    Ok(generation.map(u64::from_be_bytes))
}

fn put_record(bytes: &mut Vec<u8>, record: &Record) {
    let start = bytes.len();
    bytes.extend([0; PREFIX_BYTES]);
    encode_into(record, bytes);
    let (prefix, body) = bytes[start..].split_at_mut(PREFIX_BYTES);
    prefix[..4].copy_from_slice(&(body.len() as u32).to_be_bytes());
    prefix[4..].copy_from_slice(&checksum(body));
}

/// Returns the record at this offset, and its size.
fn read_record(file: &dyn DiskFile, offset: u64, size: u64) -> io::Result<(Record, u64)> {
    let damaged = || io::Error::other(format!("the file is damaged or cut off at byte {offset}"));
    let left = (size - offset)
        .checked_sub(PREFIX_BYTES as u64)
        .ok_or_else(damaged)?;
    let mut prefix = [0; PREFIX_BYTES];
    file.read(offset, &mut prefix)?;
    let length = u64::from(u32::from_be_bytes(std::array::from_fn(|at| prefix[at])));
    let mut body = vec![0; length.min(left) as usize];
    file.read(offset + PREFIX_BYTES as u64, &mut body)?;
    let record = (checksum(&body) == prefix[4..]).then(|| decode(&body));
    Ok((
        record.flatten().ok_or_else(damaged)?,
        PREFIX_BYTES as u64 + length,
    ))
}

fn checksum(body: &[u8]) -> [u8; 8] {
    (XxHash3_128::oneshot(body) as u64).to_be_bytes()
}

pub(crate) const FILES: [&str; 2] = ["history.0", "history.1"];
const MAGIC: &[u8] = b"tidings-history\x01";
const HEADER_BYTES: u64 = MAGIC.len() as u64 + 8;
const PREFIX_BYTES: usize = 12;
/// The longest time for which a loss of power can undo a write.
const SYNC_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two rewrites of the file that remove cleared messages from the disk.
const REWRITE_PAUSE: Duration = Duration::from_secs(60);
/// Keeps a file with few messages from being rewritten all the time.
const SLACK_BYTES: u64 = 4 << 20;
