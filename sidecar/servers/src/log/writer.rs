use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use tokio::time::Instant;
use tracing_subscriber::fmt::MakeWriter;

use super::{CallSiteLimit, UNWRITTEN};

/// Hands log lines to a thread that writes them. Writing to it never blocks and never
/// fails. Up to 1,024 lines wait for the thread. Further lines are lost and
/// counted, and so are lines that the thread cannot write.
#[derive(Debug, Clone)]
pub struct LogWriter {
    lines: SyncSender<Vec<u8>>,
    waiting: Arc<AtomicUsize>,
}

impl LogWriter {
    /// Starts a thread that writes to `out`. The thread
    /// also logs regularly what `limit` has left out.
    ///
    /// # Errors
    /// If the system cannot start a thread.
    pub fn start(out: impl Write + Send + 'static, limit: CallSiteLimit) -> io::Result<Self> {
        let (lines, to_write) = sync_channel(LINES_WAITING_MAX);
        let waiting = Arc::new(AtomicUsize::new(0));
        let written = Arc::clone(&waiting);
        thread::Builder::new()
            .name("log".into())
            .spawn(move || write_out(out, &to_write, &written, &limit))?;
        Ok(Self { lines, waiting })
    }

    /// Waits until all lines are written, for up to `wait_max`.
    pub fn flush(&self, wait_max: Duration) {
        let deadline = Instant::now() + wait_max;
        while self.waiting.load(Acquire) > 0 && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Write for LogWriter {
    /// Takes the whole buffer as one line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.waiting.fetch_add(1, AcqRel);
        if self.lines.try_send(line.to_vec()).is_err() {
            self.waiting.fetch_sub(1, AcqRel);
            UNWRITTEN.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

fn write_out(
    mut out: impl Write,
    lines: &Receiver<Vec<u8>>,
    waiting: &AtomicUsize,
    limit: &CallSiteLimit,
) {
    let mut report_at = Instant::now() + REPORT_INTERVAL;
    loop {
        match lines.recv_timeout(report_at.duration_since(Instant::now())) {
            Ok(line) => {
                if out.write_all(&line).is_err() {
                    UNWRITTEN.fetch_add(1, Relaxed);
                }
                waiting.fetch_sub(1, AcqRel);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if Instant::now() >= report_at {
            limit.report(false);
            report_at = Instant::now() + REPORT_INTERVAL;
        }
    }
}

/// The maximum number of lines that wait to be written.
const LINES_WAITING_MAX: usize = 1024;
/// The interval between reports of lines that the limit left out.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Sender;

    use super::*;
    use crate::log::LostLines;

    /// Blocks until the test receives the line, and fails once the receiver is gone.
    struct Out(SyncSender<Vec<u8>>);

    impl Write for Out {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let sent = self.0.send(bytes.to_vec());
            sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn log_lines_keep_their_order_and_a_stalled_log_blocks_nobody() {
        let (out, written) = sync_channel(0);
        let mut log = LogWriter::start(Out(out), CallSiteLimit::default()).unwrap();
        log.write_all(b"one").unwrap();
        log.write_all(b"two").unwrap();
        assert_eq!(written.recv().unwrap(), b"one");
        assert_eq!(written.recv().unwrap(), b"two");

        // Nobody receives from now on. All these calls still return.
        let before = LostLines::now().unwritten;
        for _ in 0..2 * LINES_WAITING_MAX {
            log.write_all(b"more").unwrap();
        }
        let lost = LostLines::now().unwritten - before;
        assert!(lost >= LINES_WAITING_MAX as u64 - 1, "{lost}");

        drop(written);
        LogWriter::flush(&log, Duration::from_secs(60));
        let lost = LostLines::now().unwritten - before;
        assert_eq!(lost, 2 * LINES_WAITING_MAX as u64, "each line is counted");
    }

    #[test]
    fn flush_of_a_stalled_log_times_out() {
        let (out, _written): (_, Receiver<_>) = sync_channel(0);
        let mut log = LogWriter::start(Out(out), CallSiteLimit::default()).unwrap();
        log.write_all(b"one").unwrap();
        let (done, is_done): (Sender<()>, _) = std::sync::mpsc::channel();
        thread::spawn(move || {
            LogWriter::flush(&log, Duration::from_millis(50));
            drop(done);
        });
        let ended = is_done.recv_timeout(Duration::from_secs(60));
        assert_eq!(ended, Err(RecvTimeoutError::Disconnected));
    }
}
