//! Stores the kept messages in the data directory, so that they survive a restart of all nodes.
//!
//! New values are appended to one file, which is written anew once most of it is outdated. The later
//! value of a topic wins in any order, so loading merges whatever is readable. After [`MAGIC`], each
//! record has a length of 4 bytes, 8 bytes of the SHA-256 of its body, and a value as body.
//!
//! One write is under way at a time, and the next one takes all values that have come meanwhile. So they share a sync.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::{Condvar, Mutex};
use tidings_membership::{Scope, Topic};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{error, warn};

use super::request::{KeepError, restore_life};
use crate::core::atomic_file::{WRITE_AGAIN, replace_data_file};
use crate::core::questions::{decode, encode};
use crate::features::last_values::map::{Bounds, LastValueMap};
use crate::features::last_values::value::Value;
use crate::features::last_values::{KEPT_BYTES_MAX, LastValues};

/// The file of a node's kept messages.
#[derive(Debug)]
pub(crate) struct KeptFile {
    path: PathBuf,
    values: Arc<LastValues>,
    /// Publishers may run on threads outside the runtime.
    runtime: Handle,
    /// Locked for the whole of a write, and before the map and `queue`.
    written: Mutex<Written>,
    queue: Mutex<Queue>,
    /// These wake the tasks and the threads that wait for the end of a write.
    ended: Notify,
    ended_for_threads: Condvar,
}

#[derive(Debug)]
struct Written {
    /// The length of the file. None if nothing can be appended, because the file is missing, is damaged, or lacks
    /// values that are not queued.
    bytes: Option<usize>,
    /// After a failed compaction, the length at which the next one is tried.
    compacts_from: usize,
}

/// The changes that the file lacks, which are numbered from 1.
#[derive(Debug, Default)]
struct Queue {
    /// The last value of each changed topic, up to [`KEPT_BYTES_MAX`]. Beyond that they are dropped, and the next
    /// write stores the whole map.
    values: HashMap<(Scope, Topic), Value>,
    bytes: usize,
    has_overflowed: bool,
    last: u64,
    /// The last change that a publisher waits for.
    awaited: u64,
    synced: u64,
    /// The last change whose write has failed, and why.
    failed: (u64, String),
    /// When the present write for publishers has begun, if there is one.
    writing_since: Option<Instant>,
}

/// A change that is on its way to the disk.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    file: Arc<KeptFile>,
    number: u64,
    deadline: Instant,
}

impl KeptFile {
    /// Loads the kept messages of an earlier run into `values`.
    pub(super) fn load(data_dir: &Path, values: &Arc<LastValues>) -> Arc<Self> {
        let path = data_dir.join(FILE);
        let now = values.now_us();
        // A value may precede the one that has made room for it, so the bounds apply only to the result.
        let mut loaded = LastValueMap::new(Bounds {
            values_max: usize::MAX,
            bytes_max: usize::MAX,
        });
        let read = fs::read(&path).and_then(|content| {
            let mut rest = content.strip_prefix(MAGIC).ok_or(ErrorKind::InvalidData)?;
            while !rest.is_empty() {
                let mut value = take_record(&mut rest).ok_or(ErrorKind::InvalidData)?;
                restore_life(&mut value);
                loaded.merge(value, now);
            }
            Ok(content.len())
        });
        if let Err(error) = &read
            && error.kind() != ErrorKind::NotFound
        {
            let path = path.display();
            warn!(%path, %error, "cannot read all kept messages; peers send those that they have");
        }
        let mut map = values.kept.write();
        loaded
            .values()
            .for_each(|value| _ = map.merge(value.clone(), now));
        let written = Written {
            bytes: read.ok(),
            compacts_from: 0,
        };
        Arc::new(Self {
            path,
            values: Arc::clone(values),
            runtime: Handle::current(),
            written: Mutex::new(written),
            queue: Mutex::default(),
            ended: Notify::new(),
            ended_for_threads: Condvar::new(),
        })
    }

    /// Queues a value that the map has just taken, and for which nobody waits.
    pub(super) fn write_soon(&self, value: Value) {
        self.queue.lock().push(value);
    }

    /// Begins to write a value that the map has just taken.
    pub(super) fn write_now(self: &Arc<Self>, value: Value) -> PendingWrite {
        let (mut queue, now) = (self.queue.lock(), Instant::now());
        queue.push(value);
        queue.awaited = queue.last;
        let is_hanging = queue
            .writing_since
            .is_some_and(|since| since + WAIT_MAX <= now);
        if queue.writing_since.is_none() {
            queue.writing_since = Some(now);
            let file = Arc::clone(self);
            self.runtime.spawn_blocking(move || file.write_awaited());
        }
        PendingWrite {
            file: Arc::clone(self),
            number: queue.last,
            deadline: if is_hanging { now } else { now + WAIT_MAX },
        }
    }

    /// Writes the values of peers, and repeats failed writes, for as long as the node runs.
    pub(crate) async fn follow(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            let is_synced = self.queue.lock().is_synced();
            if !is_synced && !self.flush().await {
                sleep(WRITE_AGAIN).await;
            }
        }
    }

    /// Stores all changes so far. Returns false, and logs the reason, if that has failed.
    pub(crate) async fn flush(self: &Arc<Self>) -> bool {
        let file = Arc::clone(self);
        let Ok(Err(error)) = spawn_blocking(move || file.write()).await else {
            return true;
        };
        let path = self.path.display();
        error!(%path, %error, "cannot store kept messages, so a restart of all nodes would lose them");
        false
    }

    /// Stores all changes so far, and keeps further writes out while `read` runs. It blocks.
    pub(crate) fn while_current<T>(&self, read: impl FnOnce() -> T) -> T {
        // On a full disk, the file still has the earlier values.
        let _ = self.write();
        let _written = self.written.lock();
        read()
    }

    fn write_awaited(&self) {
        loop {
            // The publishers get the error, and `follow` logs it.
            let _ = self.write();
            let mut queue = self.queue.lock();
            if queue.outcome(queue.awaited).is_some() {
                queue.writing_since = None;
                return;
            }
            queue.writing_since = Some(Instant::now());
        }
    }

    fn write(&self) -> io::Result<()> {
        let written = &mut *self.written.lock();
        let mut queue = self.queue.lock();
        if queue.is_synced() {
            return Ok(());
        }
        let last = queue.last;
        let values = std::mem::take(&mut queue.values);
        queue.bytes = 0;
        if std::mem::take(&mut queue.has_overflowed) {
            written.bytes = None;
        }
        drop(queue);

        let result = match written.bytes {
            Some(bytes) => self.append(written, bytes, values.values()),
            None => self.rewrite(written),
        };
        let mut queue = self.queue.lock();
        match &result {
            Ok(()) => queue.synced = last,
            Err(error) => {
                queue.failed = (last, error.to_string());
                let newer = std::mem::take(&mut queue.values);
                queue.bytes = 0;
                values
                    .into_values()
                    .chain(newer.into_values())
                    .for_each(|value| queue.insert(value));
            }
        }
        drop(queue);
        self.ended.notify_waiters();
        self.ended_for_threads.notify_all();
        result.map(|()| self.compact(written))
    }

    fn append<'a>(
        &self,
        written: &mut Written,
        bytes: usize,
        values: impl Iterator<Item = &'a Value>,
    ) -> io::Result<()> {
        let mut content = Vec::new();
        values.for_each(|value| put_record(&mut content, value));
        written.bytes = None;
        let mut file = OpenOptions::new().append(true).open(&self.path)?;
        let result = file.write_all(&content).and_then(|()| file.sync_data());
        // After a failed sync, the system may never write those bytes, so the next attempt writes them again.
        written.bytes = match result {
            Ok(()) => Some(bytes + content.len()),
            Err(_) => file.set_len(bytes as u64).ok().map(|()| bytes),
        };
        result
    }

    fn rewrite(&self, written: &mut Written) -> io::Result<()> {
        let values: Vec<_> = self.values.kept.read().values().cloned().collect();
        let mut content = MAGIC.to_vec();
        values
            .iter()
            .for_each(|value| put_record(&mut content, value));
        replace_data_file(&self.path, &content, 0o600)?;
        *written = Written {
            bytes: Some(content.len()),
            compacts_from: 0,
        };
        Ok(())
    }

    /// Writes the file anew if most of it is outdated. If the disk has no room for that, appending may still work.
    fn compact(&self, written: &mut Written) {
        let live_bytes = self.values.kept.read().bytes();
        let bytes_max = written.compacts_from.max(2 * live_bytes + SLACK_BYTES);
        if let Some(bytes) = written.bytes.filter(|bytes| *bytes > bytes_max)
            && let Err(error) = self.rewrite(written)
        {
            written.compacts_from = bytes + live_bytes + SLACK_BYTES;
            warn!(path = %self.path.display(), %error, "cannot compact the file of kept messages");
        }
    }
}

impl Queue {
    fn push(&mut self, value: Value) {
        self.last += 1;
        self.insert(value);
    }

    fn insert(&mut self, value: Value) {
        self.bytes += value.bytes();
        let key = (value.scope.clone(), value.topic.clone());
        self.bytes -= self.values.insert(key, value).map_or(0, |old| old.bytes());
        if self.bytes > KEPT_BYTES_MAX {
            (self.values, self.bytes) = Default::default();
            self.has_overflowed = true;
        }
    }

    fn is_synced(&self) -> bool {
        self.synced == self.last
    }

    /// Returns the result of the write of a change, once it has one.
    fn outcome(&self, number: u64) -> Option<Result<(), KeepError>> {
        match &self.failed {
            _ if number <= self.synced => Some(Ok(())),
            (last, why) => (number <= *last).then(|| Err(KeepError::NotStored(why.clone()))),
        }
    }
}

impl PendingWrite {
    /// Waits until the change would survive a loss of power.
    pub(crate) async fn wait(&self) -> Result<(), KeepError> {
        loop {
            let ended = self.file.ended.notified();
            if let Some(outcome) = self.file.queue.lock().outcome(self.number) {
                return outcome;
            }
            timeout_at(self.deadline, ended)
                .await
                .map_err(|_| hanging())?;
        }
    }

    /// Like [`wait`](Self::wait), but blocks the thread.
    pub(crate) fn block(&self) -> Result<(), KeepError> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let mut queue = self.file.queue.lock();
        let is_open = |queue: &mut Queue| queue.outcome(self.number).is_none();
        self.file
            .ended_for_threads
            .wait_while_for(&mut queue, is_open, left);
        queue.outcome(self.number).unwrap_or_else(|| Err(hanging()))
    }
}

fn hanging() -> KeepError {
    KeepError::NotStored("the disk does not answer".into())
}

fn put_record(content: &mut Vec<u8>, value: &Value) {
    let body = encode(value);
    let length = u32::try_from(body.len()).expect("a value fits into an answer between nodes");
    content.extend(length.to_be_bytes());
    content.extend(checksum(&body));
    content.extend_from_slice(&body);
}

/// Takes the next record. Returns none if it is damaged or cut off.
fn take_record(rest: &mut &[u8]) -> Option<Value> {
    let (length, after) = rest.split_first_chunk()?;
    let (expected, after) = after.split_first_chunk()?;
    let (body, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = after;
    (checksum(body) == *expected).then(|| decode(body))?
}

fn checksum(body: &[u8]) -> [u8; 8] {
    let hash = digest(&SHA256, body);
    std::array::from_fn(|at| hash.as_ref()[at])
}

pub(crate) const FILE: &str = "kept";
const MAGIC: &[u8] = b"tidings-kept\x01";
/// The longest time that a publisher waits for the disk.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest time that a peer's value waits for its write.
const INTERVAL: Duration = Duration::from_millis(250);
/// Keeps a file with few values from being written anew all the time.
const SLACK_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings_transport::SystemNet;

    use super::*;
    use crate::core::clock::Clock;
    use crate::core::message::Message;
    use crate::features::kept::request::{KEEP_HEADER, Keep};
    use crate::features::last_values::life::Life;

    fn load(dir: &Path) -> Arc<KeptFile> {
        let values = LastValues::new(Clock::start(Arc::new(SystemNet)));
        KeptFile::load(dir, &Arc::new(values))
    }

    fn keep(file: &KeptFile, topic: &str, bytes: usize) {
        let message = Message::new(topic.parse().unwrap(), vec![1; bytes]);
        let (scope, now) = (Default::default(), file.values.now_us());
        let mut map = file.values.kept.write();
        let life = Keep::For(Duration::from_secs(600)).life(map.get(&scope, &message.topic), now);
        let value = Value::of(&scope, &message, &"n1".parse().unwrap(), life);
        map.insert(value.clone(), now);
        file.write_soon(value);
        drop(map);
        file.write().unwrap();
    }

    fn checksum_of(file: &KeptFile) -> u64 {
        file.values.kept.read().checksum()
    }

    #[tokio::test]
    async fn file_stays_small_while_a_value_changes() {
        let dir = tempfile::tempdir().unwrap();
        let file = load(dir.path());
        keep(&file, "still", 9);
        (0..80).for_each(|_| keep(&file, "busy", 40_000));
        assert!(fs::metadata(&file.path).unwrap().len() < 2 * SLACK_BYTES as u64);
        assert_eq!(checksum_of(&load(dir.path())), checksum_of(&file));
    }

    #[tokio::test]
    async fn file_of_release_0_6_loads_with_the_times_that_publishers_have_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let set = load(dir.path()).values.now_us();
        let [day, month] = [1, 30].map(|days| set + days * 86_400_000_000);
        // The header, the times in the file, and the times after loading.
        let cases = [
            ("true", [day, day], [day, day]),
            ("30days", [month, month], [month, month]),
            ("true", [month, month], [u64::MAX, u64::MAX]),
            ("1day", [day, month], [day, u64::MAX]),
            ("clear", [set, month], [set, u64::MAX]),
        ];
        for (header, [expires, forgotten], expected) in cases {
            let mut message = Message::new("a".parse().unwrap(), "");
            message.headers.set(KEEP_HEADER, header);
            let life = Life {
                set,
                expires,
                forgotten,
            };
            let mut content = MAGIC.to_vec();
            put_record(
                &mut content,
                &Value::of(&Scope::default(), &message, &"n1".parse().unwrap(), life),
            );
            fs::write(dir.path().join(FILE), content).unwrap();
            let life = load(dir.path())
                .values
                .kept
                .read()
                .values()
                .next()
                .unwrap()
                .life;
            assert_eq!([life.expires, life.forgotten], expected, "{header}");
        }
    }

    #[tokio::test]
    async fn values_before_and_after_a_torn_write_survive() {
        let dir = tempfile::tempdir().unwrap();
        let file = load(dir.path());
        keep(&file, "whole", 9);
        keep(&file, "torn", 9);
        let content = fs::read(&file.path).unwrap();
        fs::write(&file.path, &content[..content.len() - 1]).unwrap();
        keep(&load(dir.path()), "later", 9);
        let file = load(dir.path());
        let map = file.values.kept.read();
        let topics: Vec<_> = map.values().map(|value| value.topic.as_str()).collect();
        assert_eq!(topics, ["later", "whole"]);
    }

    proptest! {
        #[test]
        fn random_bytes_are_not_a_record(bytes: Vec<u8>) {
            prop_assert_eq!(take_record(&mut &bytes[..]), None);
        }
    }
}
