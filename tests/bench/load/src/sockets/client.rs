//! One connection to a server, with only a parser between the socket and the caller. It writes as
//! fast as the server reads, and does not hide backpressure.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use tokio::time::Instant;

use crate::sockets::parser::{Event, Parser};

/// How long a read waits. So a client notices the end of its workload within this time.
const POLL: Duration = Duration::from_millis(50);
/// How long a write may block before the client gives up.
const WRITE_MAX: Duration = Duration::from_secs(20);
/// How long the server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const READ_BYTES: usize = 256 << 10;

/// A client of any server.
#[derive(Debug)]
pub(crate) struct Client {
    stream: TcpStream,
    parser: Parser,
    buffer: Vec<u8>,
}

impl Client {
    /// Connects and waits for the server's answer.
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        Self::connect_with(address, "")
    }

    /// Connects, subscribes, and waits until the server has processed both. A queue group may follow
    /// the topic, after a space.
    pub(crate) fn subscribe(address: SocketAddr, topic: &str) -> Result<Self> {
        Self::connect_with(address, &format!("SUB {topic} 1\r\n"))
    }

    /// Connects a client that reads whole messages.
    pub(crate) fn of_whole_messages(address: SocketAddr) -> Result<Self> {
        Self::open(address, Parser::of_whole_messages(), "")
    }

    fn connect_with(address: SocketAddr, operations: &str) -> Result<Self> {
        Self::open(address, Parser::default(), operations)
    }

    fn open(address: SocketAddr, parser: Parser, operations: &str) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&address, ANSWER_MAX)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(POLL))?;
        stream.set_write_timeout(Some(WRITE_MAX))?;
        let mut client = Self {
            stream,
            parser,
            buffer: vec![0; READ_BYTES],
        };
        let connect = json!({"verbose": false, "pedantic": false, "lang": "load", "headers": true});
        client.send(format!("CONNECT {connect}\r\n{operations}").as_bytes())?;
        client.flush()?;
        Ok(client)
    }

    /// Sends bytes, and blocks while the server does not read.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        match self.stream.write_all(bytes) {
            Err(error) if is_timeout(error.kind()) => {
                bail!("the server read nothing for {WRITE_MAX:?}")
            }
            Err(error) => Err(self.last_words(error.into())),
            Ok(()) => Ok(()),
        }
    }

    /// Waits until the server has processed everything sent before.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.send(b"PING\r\n")?;
        let (start, mut answered) = (Instant::now(), false);
        while !answered {
            self.read(READ_BYTES, |event| answered |= event == Event::Pong)?;
            if start.elapsed() > ANSWER_MAX {
                bail!("no PONG within {ANSWER_MAX:?}");
            }
        }
        Ok(())
    }

    /// Reads up to `bytes_max` bytes and passes each operation in them to `on`.
    ///
    /// Returns the number of bytes, or 0 if nothing comes for a while. It answers the server's
    /// `PING`, and turns `-ERR` into an error.
    pub(crate) fn read(
        &mut self,
        bytes_max: usize,
        mut on: impl FnMut(Event<'_>),
    ) -> Result<usize> {
        let size = bytes_max.clamp(1, self.buffer.len());
        let bytes = match self.stream.read(&mut self.buffer[..size]) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(bytes) => bytes,
            Err(error) if is_timeout(error.kind()) => return Ok(0),
            Err(error) => return Err(error.into()),
        };
        let (mut pings, mut refused) = (0, None);
        let noted = |event: Event<'_>| match event {
            Event::Ping => pings += 1,
            Event::Error(text) => refused = Some(text.to_owned()),
            other => on(other),
        };
        self.parser
            .feed(&self.buffer[..bytes], noted)
            .map_err(|malformed| {
                anyhow::anyhow!("the server sent invalid protocol text: {:?}", malformed.0)
            })?;
        if let Some(text) = refused {
            bail!("{text}");
        }
        for _ in 0..pings {
            self.stream.write_all(b"PONG\r\n").context("answer PING")?;
        }
        Ok(bytes)
    }

    /// Returns the bare connection, for a client that only stays connected.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Returns the server's reason for closing, or `error` if it gave none.
    fn last_words(&mut self, error: anyhow::Error) -> anyhow::Error {
        for _ in 0..100 {
            match self.read(READ_BYTES, |_| {}) {
                Ok(0) => break,
                Ok(_) => {}
                Err(words) => return words,
            }
        }
        error
    }
}

impl AsFd for Client {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Waits until a client has input or the time has passed, and returns for each whether it has input.
pub(crate) fn readable<'a>(
    clients: impl Iterator<Item = &'a Client>,
    wait: Duration,
) -> Result<Vec<bool>> {
    let mut sockets: Vec<_> = clients
        .map(|client| PollFd::new(client, PollFlags::IN))
        .collect();
    poll(&mut sockets, Some(&Timespec::try_from(wait)?))?;
    let is_readable = |socket: &PollFd<'_>| !socket.revents().is_empty();
    Ok(sockets.iter().map(is_readable).collect())
}

fn is_timeout(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
