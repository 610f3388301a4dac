//! Prints on another thread, so that a blocked standard output does not stop the renewals of a claim.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cli::output::{self, counted};

/// A queue of about [`BYTES_MAX`]. Further lines are dropped and counted. They cannot wait at the node,
/// because its confirmations would wait behind them.
pub(super) struct Printer {
    lines: Sender<Vec<u8>>,
    backlog: Arc<Backlog>,
    thread: JoinSet<anyhow::Result<()>>,
}

#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    dropped: AtomicUsize,
}

impl Printer {
    pub(super) fn start() -> Self {
        let (lines, queue) = channel::<Vec<u8>>();
        let mut printer = Self {
            lines,
            backlog: Arc::default(),
            thread: JoinSet::new(),
        };
        let backlog = Arc::clone(&printer.backlog);
        printer.thread.spawn_blocking(move || {
            for line in queue {
                output::write_stdout(&line)?;
                backlog
                    .bytes
                    .fetch_sub(line.capacity() + LINE_OVERHEAD_BYTES, Relaxed);
                if let dropped @ 1.. = backlog.dropped.swap(0, Relaxed) {
                    let messages = counted(dropped, "message", "messages");
                    output::write_stderr(format_args!(
                        "warning: dropped {messages}, because standard output is too slow"
                    ));
                }
            }
            Ok(())
        });
        printer
    }

    pub(super) fn print(&self, mut line: Vec<u8>) {
        let Backlog { bytes, dropped } = &*self.backlog;
        if bytes.load(Relaxed) >= BYTES_MAX {
            dropped.fetch_add(1, Relaxed);
            return;
        }
        line.shrink_to_fit();
        bytes.fetch_add(line.capacity() + LINE_OVERHEAD_BYTES, Relaxed);
        // If the thread has ended, `failed` says why.
        let _ = self.lines.send(line);
    }

    /// Waits until standard output cannot be written.
    pub(super) async fn failed(&mut self) -> anyhow::Error {
        match self.thread.join_next().await {
            Some(Ok(Err(error))) => error,
            _ => anyhow::anyhow!("cannot write to standard output"),
        }
    }

    /// Gives the queued lines a moment to be printed.
    pub(super) async fn finish(mut self) {
        drop(self.lines);
        let _ = timeout(Duration::from_secs(1), self.thread.join_next()).await;
    }
}

const BYTES_MAX: usize = 64 << 20;
const LINE_OVERHEAD_BYTES: usize = 64;
