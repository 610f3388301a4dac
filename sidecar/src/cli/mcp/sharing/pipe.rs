//! Exchanges messages with a host or a server, without ever waiting for one direction alone.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, BufReader};

use super::lines::{Line, Lines};
use super::rpc::Rpc;

pub(super) struct Pipe<R, W> {
    /// `None` after the end of the input.
    reader: Option<BufReader<R>>,
    lines: Lines,
    writer: W,
    /// The owner bounds this by its [size](Self::backlog).
    unwritten: VecDeque<u8>,
}

pub(super) enum Piped {
    Line(Line),
    /// The pipe was full, and has capacity again.
    Drained,
    /// The input has ended. This comes once.
    Closed,
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Pipe<R, W> {
    pub(super) fn new(reader: R, writer: W) -> Self {
        Self {
            reader: Some(BufReader::with_capacity(BUFFER_BYTES, reader)),
            lines: Lines::default(),
            writer,
            unwritten: VecDeque::new(),
        }
    }

    pub(super) fn send(&mut self, message: &Rpc) {
        // Otherwise the newline would make the buffer grow again, which copies a large message.
        self.unwritten.reserve(message.text().len() + 1);
        self.unwritten.extend(message.text().as_bytes());
        self.unwritten.push_back(b'\n');
    }

    pub(super) fn backlog(&self) -> usize {
        self.unwritten.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.backlog() >= BUFFER_BYTES
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>, may_read: bool) -> Poll<Piped> {
        let was_full = self.is_full();
        if let Poll::Ready(Err(_)) = self.poll_flush(context) {
            // The other process has gone, which the end of the input reports.
            self.unwritten = VecDeque::new();
        }
        if was_full && !self.is_full() {
            return Poll::Ready(Piped::Drained);
        }
        loop {
            if let Some(line) = self.lines.pop() {
                return Poll::Ready(Piped::Line(line));
            }
            let Some(reader) = self.reader.as_mut().filter(|_| may_read) else {
                return Poll::Pending;
            };
            let mut reader = Pin::new(reader);
            let bytes = ready!(reader.as_mut().poll_fill_buf(context)).unwrap_or_default();
            let count = bytes.len();
            self.lines.push(if count == 0 { b"\n" } else { bytes });
            reader.consume(count);
            if count == 0 {
                return Poll::Ready(self.lines.pop().map(Piped::Line).unwrap_or_else(|| {
                    self.reader = None;
                    Piped::Closed
                }));
            }
        }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// Closes the output, and discards the rest of the input, so that the other process can still write.
    pub(super) async fn close(self) {
        drop(self.writer);
        if let Some(mut reader) = self.reader {
            let _ = tokio::io::copy_buf(&mut reader, &mut tokio::io::sink()).await;
        }
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            let (bytes, _) = self.unwritten.as_slices();
            let count = ready!(Pin::new(&mut self.writer).poll_write(context, bytes))?;
            self.unwritten.drain(..count);
        }
        self.unwritten.shrink_to(BUFFER_BYTES);
        Pin::new(&mut self.writer).poll_flush(context)
    }
}

const BUFFER_BYTES: usize = 64 << 10;
