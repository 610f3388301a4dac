use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::unix::SocketAddr;
use tokio::net::{UnixListener, UnixStream};

use crate::gateway::config::FileMode;
use crate::listeners::acceptor::Listener;

/// A Unix socket for clients, with a file that exists as long as this value.
///
/// It replaces a file that a dead process left behind, but not one at which somebody listens.
#[derive(Debug)]
pub struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    /// The device and inode number, which identify the file.
    identity: (u64, u64),
}

impl UnixSocketListener {
    /// Listens at this path. The mode decides which users can connect.
    ///
    /// # Errors
    /// Returns `AddrInUse` if somebody listens there, `AlreadyExists` if the file is not a socket,
    /// and the system's error if it refuses.
    pub async fn bind(path: &Path, mode: FileMode) -> io::Result<Self> {
        make_room(path).await?;
        // The file gets its final name after its mode, so that nobody can connect in between.
        let mut name = path.file_name().ok_or(ErrorKind::InvalidInput)?.to_owned();
        name.push(format!(".{}", std::process::id()));
        let draft = path.with_file_name(name);
        let _ = std::fs::remove_file(&draft);
        let listener = UnixListener::bind(&draft)?;
        let placed = place(&draft, path, mode);
        if placed.is_err() {
            let _ = std::fs::remove_file(&draft);
        }
        Ok(Self {
            listener,
            path: path.to_owned(),
            identity: placed?,
        })
    }
}

/// The file is removed, unless another one has taken its place.
impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|identity| identity == self.identity) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Checks that the path is free, or holds a socket at which nobody listens.
async fn make_room(path: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(path) {
        Ok(file) if !file.file_type().is_socket() => {
            let problem = "the path has a file that is not a socket";
            return Err(io::Error::new(ErrorKind::AlreadyExists, problem));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // Somebody listens, even if the queue is full or the file's mode keeps this process out.
        _ => Err(ErrorKind::AddrInUse.into()),
    }
}

impl AsFd for UnixSocketListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

impl Listener for UnixSocketListener {
    type Stream = UnixStream;
    type Addr = SocketAddr;

    fn accept(&self) -> impl Future<Output = io::Result<(UnixStream, SocketAddr)>> + Send {
        self.listener.accept()
    }
}

/// Sets the socket's mode, then moves it to its path, in place of an old file.
/// Returns its identity.
fn place(draft: &Path, path: &Path, mode: FileMode) -> io::Result<(u64, u64)> {
    std::fs::set_permissions(draft, PermissionsExt::from_mode(mode.bits()))?;
    let identity = identity(draft)?;
    std::fs::rename(draft, path)?;
    Ok(identity)
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let file = std::fs::symlink_metadata(path)?;
    Ok((file.dev(), file.ino()))
}
