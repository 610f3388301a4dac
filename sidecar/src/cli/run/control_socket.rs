//! The socket `control` in the data directory, through which commands on the node's machine reach a
//! running node without a port or credentials. Only the node's user and root may use it, because they
//! can read the node's keys anyway.
//!
//! A connection carries one [`Request`] as a line of JSON. The node answers with chunks of output, each
//! after its length in 4 bytes, then an empty chunk, and then a text or an error as JSON.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{mem, thread};

use anyhow::{Context, anyhow};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cli::archive::Extent;
use crate::cli::node_files::CONTROL;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// The output is an archive.
    Backup,
    /// Like `Backup`, with the jobs of other nodes.
    BackupOf(Extent),
    Reload,
    /// The bytes of a signed policy.
    InstallPolicy(Vec<u8>),
    /// The bytes of a revocation list.
    InstallRevocations(Vec<u8>),
}

/// The node's end. The file exists as long as this value.
pub(super) struct Listener {
    socket: UnixListener,
    path: PathBuf,
}

/// A command's end.
pub(crate) struct Connection {
    stream: UnixStream,
    /// How long the node may be silent.
    timeout: Duration,
}

/// Writes each buffer as one chunk.
struct Chunks<'a>(&'a UnixStream);

impl Listener {
    /// The caller's node has locked the directory, so only a crashed node can have left a socket there.
    pub(super) fn bind(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(CONTROL);
        let _ = fs::remove_file(&path);
        let socket = with_short_path(data_dir, |path| UnixListener::bind(path))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(Self { socket, path })
    }

    /// Answers up to [`REQUESTS_MAX`] requests at a time, each on a thread that may block. Others wait.
    pub(super) async fn serve(
        self,
        answer: impl Fn(Request, &mut dyn Write) -> anyhow::Result<String> + Send + Sync + 'static,
    ) {
        let answer = Arc::new(answer);
        let slots = Arc::new(Semaphore::new(REQUESTS_MAX));
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let Ok(stream) = self.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let answer = Arc::clone(&answer);
            spawn_blocking(move || {
                // Ignore a broken connection, because it matters only to the command at the other
                // end.
                let _ = respond(&stream, &*answer);
                drop(slot);
            });
        }
    }

    async fn accept(&self) -> io::Result<UnixStream> {
        let (stream, _) = self.socket.accept().await?;
        // The file's mode does not cover the moment after its creation.
        if ![0, geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(STALL_MAX))?;
        stream.set_write_timeout(Some(STALL_MAX))?;
        Ok(stream)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // A disk that hangs must not hold up the shutdown.
        let path = mem::take(&mut self.path);
        let _ = thread::Builder::new().spawn(|| fs::remove_file(path));
    }
}

fn respond(
    mut stream: &UnixStream,
    answer: &impl Fn(Request, &mut dyn Write) -> anyhow::Result<String>,
) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream.take(REQUEST_BYTES_MAX)).read_line(&mut line)?;
    let mut output = BufWriter::with_capacity(CHUNK_BYTES, Chunks(stream));
    let result = match serde_json::from_str(&line) {
        Ok(request) => answer(request, &mut output).map_err(|error| format!("{error:#}")),
        Err(_) => Err("the node does not understand the request; it may be older".to_owned()),
    };
    output.flush()?;
    stream.write_all(&[0; 4])?;
    stream.write_all(&serde_json::to_vec(&result)?)
}

impl Write for Chunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if chunk.is_empty() {
            return Ok(0);
        }
        let framed = [&(chunk.len() as u32).to_be_bytes(), chunk].concat();
        // After half a chunk, the command could not tell further output from the result.
        let close = |_: &io::Error| _ = self.0.shutdown(std::net::Shutdown::Both);
        (&*self.0).write_all(&framed).inspect_err(close)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Connection {
    /// Returns none if no node listens in the directory. Each later wait for the node ends after `timeout`.
    pub(crate) fn open(data_dir: &Path, timeout: Duration) -> anyhow::Result<Option<Self>> {
        // Connecting blocks once a frozen node's backlog is full, and so does a disk that hangs.
        let (sender, connected) = mpsc::sync_channel(1);
        let dir = data_dir.to_owned();
        thread::Builder::new()
            .spawn(move || sender.send(with_short_path(&dir, |path| UnixStream::connect(path))))?;
        let dir = data_dir.display();
        match connected
            .recv_timeout(timeout)
            .map_err(|_| silence(timeout))?
        {
            Ok(stream) => {
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                Ok(Some(Self { stream, timeout }))
            }
            Err(error) => match error.kind() {
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => Ok(None),
                ErrorKind::PermissionDenied => Err(anyhow!(
                    "permission denied for the node in {dir}; run this command as the node's user or as root"
                )),
                _ => Err(error).with_context(|| format!("cannot reach the node in {dir}")),
            },
        }
    }

    /// Copies the node's output, and returns its text.
    pub(crate) fn ask(self, request: &Request, output: &mut dyn Write) -> anyhow::Result<String> {
        const BROKEN: &str = "the node has not finished its answer; it may have stopped";
        let explain = |error: io::Error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => silence(self.timeout),
            _ => anyhow::Error::new(error).context(BROKEN),
        };
        let mut stream = &self.stream;
        let line = serde_json::to_string(request)? + "\n";
        stream.write_all(line.as_bytes()).map_err(explain)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length).map_err(explain)?;
            let chunk = chunk.get_mut(..u32::from_be_bytes(length) as usize);
            let chunk = chunk.context(BROKEN)?;
            if chunk.is_empty() {
                break;
            }
            stream.read_exact(chunk).map_err(explain)?;
            output.write_all(chunk)?;
        }
        let result: Result<String, String> = serde_json::from_reader(BufReader::new(stream))
            .map_err(|error| explain(error.into()))?;
        result.map_err(anyhow::Error::msg)
    }
}

fn silence(timeout: Duration) -> anyhow::Error {
    anyhow!(
        "the node has not answered for {}; it may be frozen, or its disk may hang. It may still carry out the request",
        tidings::config::format_duration(timeout)
    )
}

/// The path of a socket has at most about 100 bytes. On Linux, a descriptor of the directory is a shorter name for it.
fn with_short_path<T>(data_dir: &Path, open: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = data_dir.join(CONTROL);
    if SocketAddr::from_pathname(&path).is_ok() || cfg!(not(target_os = "linux")) {
        return open(&path);
    }
    let dir = File::open(data_dir)?;
    open(format!("/proc/self/fd/{}/{CONTROL}", dir.as_raw_fd()).as_ref())
}

const REQUESTS_MAX: usize = 4;
const REQUEST_BYTES_MAX: u64 = 1 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// A command that reads nothing for this long loses its connection, so that its backup frees the disk.
const STALL_MAX: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
