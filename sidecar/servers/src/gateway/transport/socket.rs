use std::io::{self, IoSlice, Write};

use bytes::{Buf, BytesMut};
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, Ready};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::unconstrained;

/// The most pieces in one write. They hold a usual write of the smallest shared payloads.
const PIECES_MAX: usize = 256;

/// A socket of the operating system. Callers wait until it is ready and then try. No call blocks.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        match self {
            Self::Tcp(stream) => stream.ready(interest).await,
            Self::Unix(stream) => stream.ready(interest).await,
        }
    }

    /// Unlike tokio's `try_read_buf`, it takes a short read to mean that the socket is empty. That
    /// saves a system call between a message and its subscribers.
    pub(crate) fn try_read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let read = match self {
            Self::Tcp(stream) => unconstrained(stream.read_buf(buffer)).now_or_never(),
            Self::Unix(stream) => unconstrained(stream.read_buf(buffer)).now_or_never(),
        };
        read.unwrap_or(Err(io::ErrorKind::WouldBlock.into()))
    }

    /// Writes as much of a buffer as one system call takes.
    pub(crate) fn try_write_buf(mut self: &Self, buffer: &impl Buf) -> io::Result<usize> {
        let first = buffer.chunk();
        if first.len() == buffer.remaining() {
            return self.write(first);
        }
        let mut pieces = [IoSlice::new(&[]); PIECES_MAX];
        let count = buffer.chunks_vectored(&mut pieces);
        self.write_vectored(&pieces[..count])
    }

    /// Closes the sending side.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.shutdown().await,
            Self::Unix(stream) => stream.shutdown().await,
        }
    }
}

impl io::Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_read(buffer),
            Socket::Unix(stream) => stream.try_read(buffer),
        }
    }
}

impl io::Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_write(bytes),
            Socket::Unix(stream) => stream.try_write(bytes),
        }
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.try_write_vectored(parts),
            Socket::Unix(stream) => stream.try_write_vectored(parts),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
