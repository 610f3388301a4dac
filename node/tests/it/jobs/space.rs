//! Full disks, and results and errors that outgrow their jobs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings::config::{Count, SystemNet, Time};
use tidings::jobs::{
    BulkChange, Disk, DiskFile, JobAction, JobError, JobFilter, JobOptions, JobState,
};
use tidings::{Config, Node};
use tidings_transport::Task;

use super::{ended, session, submit, take, try_submit, work};
use crate::support::until;

#[tokio::test]
async fn workers_finish_a_backlog_that_has_filled_the_disk() {
    for result_bytes in [0, 300_000] {
        let disk = SmallDisk::default();
        let node = disk.start(Config::default()).await;
        let count = fill(&node, 50_000).await;
        let node = disk.snapshot().start(Config::default()).await;
        let session = session(&node);
        let mut worker = work(&session, "a", 32);
        for _ in 0..count {
            take(&mut worker).await.done(vec![1; result_bytes]).unwrap();
        }
        until("all are done", || {
            node.job_stats().ended.of(JobState::Done) == count
        })
        .await;
        submit(&session, "b", "").await;
    }
}

#[tokio::test]
async fn jobs_can_be_cancelled_and_deleted_on_a_full_disk() {
    let node = SmallDisk::default().start(Config::default()).await;
    let count = fill(&node, 50_000).await;
    let session = session(&node);
    let jobs = session.jobs();
    let all = JobFilter {
        limit: 1_000,
        ..JobFilter::default()
    };
    assert_eq!(jobs.list(all).await.unwrap().jobs.len() as u64, count);
    assert!(node.job_stats().is_store_failing);
    for action in [JobAction::Cancel, JobAction::Delete] {
        let changes = jobs
            .change_many(BulkChange::new(action, "a".parse().unwrap(), None))
            .await;
        assert_eq!(changes.unwrap().count, count);
    }
    until("the disk has space", || !node.job_stats().is_store_failing).await;
    assert!(fill(&node, 50_000).await > count / 2);
}

#[tokio::test]
async fn result_that_does_not_fit_fails_only_its_attempt() {
    let mut config = Config::default();
    config.limits.payload_bytes_max = Count::of::<{ 8 << 20 }>();
    let node = SmallDisk::default().start(config).await;
    let session = session(&node);
    let id = submit(&session, "b", "").await;
    fill(&node, 50_000).await;
    let mut worker = work(&session, "b", 1);
    take(&mut worker).await.done(vec![1; 8 << 20]).unwrap();
    take(&mut worker).await.done("small").unwrap();
    assert_eq!(ended(&session, id).await.result.unwrap(), "small");
}

#[tokio::test(start_paused = true)]
async fn last_of_the_reserve_is_kept_for_deleting_jobs() {
    let disk = SmallDisk::default();
    let node = disk.start(Config::default()).await;
    let session = session(&node);
    submit(&session, "b", "").await;
    submit(&session, "c", "").await;
    fill(&node, 50_000).await;
    // Another program gets most of the space that the reserve gives up for the next result.
    let reserve = disk.open("jobs.reserve").unwrap().size().unwrap() as usize;
    disk.0.lock().blocks_used = BLOCKS_MAX + (reserve - (2 << 20)) / BLOCK;
    let mut first = work(&session, "b", 1);
    take(&mut first).await.done(vec![1; 500_000]).unwrap();
    until("the result is evicted", || node.job_stats().evicted == 1).await;

    let mut worker = work(&session, "c", 1);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(worker.try_next().is_none());
    let jobs = session.jobs();
    let waiting = Some(JobState::Waiting);
    let deleted = jobs.change_many(BulkChange::new(
        JobAction::Delete,
        "a".parse().unwrap(),
        waiting,
    ));
    deleted.await.unwrap();
    take(&mut worker).await;
}

#[tokio::test]
async fn results_and_errors_stay_within_the_limit() {
    for state in [JobState::Done, JobState::Failed, JobState::Waiting] {
        let mut config = Config::default();
        config.jobs.memory_bytes_max = Count::of::<{ 1 << 20 }>();
        let node = Node::start(config, None).await.unwrap();
        let count = fill(&node, 4_000).await;
        let session = session(&node);
        let mut worker = work(&session, "a", 32);
        for _ in 0..count {
            let job = take(&mut worker).await;
            let text = "x".repeat(10_000);
            match state {
                JobState::Done => job.done(text).unwrap(),
                JobState::Failed => job.reject(&text).unwrap(),
                _ => job.fail(&text).unwrap(),
            }
        }
        until("all have run", || {
            let stats = node.job_stats();
            stats.ended.total() + stats.retried == count
        })
        .await;
        let stats = node.job_stats();
        assert!(stats.bytes < 1_050 << 10, "{stats:?}");
        assert_eq!(stats.evicted > 0, state != JobState::Waiting);
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_store_is_not_read_again() {
    let disk = SmallDisk::default();
    let file = disk.open("jobs.redb").unwrap();
    file.write(0, &vec![7; 1 << 20]).unwrap();
    let node = disk.start(Config::default()).await;
    until("it is reported", || node.job_stats().is_store_damaged).await;
    disk.0.lock().bytes_read = 0;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(disk.0.lock().bytes_read < 1 << 20);
}

/// Submits jobs on the topic `a` until the node refuses one. Returns how many it has confirmed.
async fn fill(node: &Node, payload_bytes: usize) -> u64 {
    let session = session(node);
    let options = JobOptions {
        backoff: Time::of_ms::<3_600_000>(),
        ..JobOptions::default()
    };
    let mut count = 0;
    loop {
        match try_submit(&session, "a", vec![1; payload_bytes], &options).await {
            Ok(_) => count += 1,
            Err(JobError::DiskFull | JobError::Full { .. }) if count > 0 => return count,
            Err(error) => panic!("{error}"),
        }
    }
}

/// A disk of [`BLOCKS_MAX`] blocks, with sparse files.
#[derive(Debug, Default, Clone)]
struct SmallDisk(Arc<Mutex<Files>>);

#[derive(Debug, Default, Clone)]
struct Files {
    /// The blocks of each file. A hole is empty.
    blocks: BTreeMap<String, Vec<Vec<u8>>>,
    blocks_used: usize,
    bytes_read: usize,
}

/// The store reads and writes only from the start of a block.
#[derive(Debug)]
struct SmallFile(SmallDisk, String);

impl SmallDisk {
    async fn start(&self, config: Config) -> Node {
        let disk = Arc::new(self.clone());
        Node::start_on_disk(config, None, Arc::new(SystemNet), Some(disk))
            .await
            .unwrap()
    }

    /// Returns the disk as a kill of its node would leave it.
    fn snapshot(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().clone())))
    }
}

impl Disk for SmallDisk {
    fn has(&self, name: &str) -> bool {
        self.0.lock().blocks.contains_key(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.0.lock().blocks.entry(name.into()).or_default();
        Ok(Box::new(SmallFile(self.clone(), name.into())))
    }

    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Task {
        Box::pin(async { work() })
    }
}

impl SmallFile {
    fn with<T>(&self, work: impl FnOnce(&mut Vec<Vec<u8>>, &mut usize) -> T) -> T {
        let files = &mut *self.0.0.lock();
        work(
            files.blocks.get_mut(&self.1).unwrap(),
            &mut files.blocks_used,
        )
    }
}

impl DiskFile for SmallFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.with(|blocks, _| blocks.len() * BLOCK) as u64)
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        self.with(|blocks, used| {
            let count = (bytes as usize).div_ceil(BLOCK);
            *used -= blocks.iter().skip(count).map(Vec::len).sum::<usize>() / BLOCK;
            blocks.resize(count, Vec::new());
        });
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.0.lock().bytes_read += bytes.len();
        self.with(|blocks, _| {
            for (part, block) in bytes
                .chunks_mut(BLOCK)
                .zip(&blocks[offset as usize / BLOCK..])
            {
                part.copy_from_slice(block.get(..part.len()).unwrap_or(&[0; BLOCK][..part.len()]));
            }
        });
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.resize(self.size()?.max(offset + bytes.len() as u64))?;
        self.with(|blocks, used| {
            for (part, block) in bytes
                .chunks(BLOCK)
                .zip(&mut blocks[offset as usize / BLOCK..])
            {
                if block.is_empty() {
                    if *used >= BLOCKS_MAX {
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                    *used += 1;
                    *block = vec![0; BLOCK];
                }
                block[..part.len()].copy_from_slice(part);
            }
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

const BLOCK: usize = 4_096;
const BLOCKS_MAX: usize = (20 << 20) / BLOCK;
