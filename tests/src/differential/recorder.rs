use std::time::Duration;

use anyhow::Result;
use tidings_test_client::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::server_output::{Operation, ParsedOperation, ServerOutput, parse_first};
use crate::DEADLINE;

/// Records everything that a server sends to one client of a script, step by step.
#[derive(Debug)]
pub(super) struct Recorder {
    client: Client,
    unparsed: Vec<u8>,
    /// The number of expected answers to PING.
    pongs: isize,
    /// How many of them belong to PINGs of [`Self::sync`], and not to the script.
    sync_pings: usize,
    output: ServerOutput,
    is_closed: bool,
}

impl Recorder {
    /// Ends the connection, and waits until the server has noticed it.
    pub(super) async fn close(mut self) -> Result<()> {
        // The server may have closed first.
        let _ = self.client.stream.shutdown().await;
        self.wait_for_close().await
    }

    /// Connects and waits for the greeting.
    pub(super) async fn connect(addr: &str) -> Result<Self> {
        let client = Client::open(addr.parse()?).await;
        client.stream.get_ref().set_nodelay(true)?;
        let mut recorder = Self {
            client,
            unparsed: Vec::new(),
            pongs: 0,
            sync_pings: 0,
            output: ServerOutput::default(),
            is_closed: false,
        };
        let greeted = async {
            while recorder.output == ServerOutput::default() && !recorder.is_closed {
                recorder.read().await?;
            }
            anyhow::Ok(())
        };
        timeout(DEADLINE, greeted).await??;
        Ok(recorder)
    }

    /// Sends bytes in pieces. It ignores errors, because the server may have closed the connection.
    pub(super) async fn send<'a>(&mut self, pieces: impl Iterator<Item = &'a [u8]>) {
        for piece in pieces {
            let _ = self.client.try_send(piece).await;
        }
    }

    /// Waits until the server has processed everything: until it answers a PING, or closes.
    pub(super) async fn sync(&mut self, pings: isize) -> Result<()> {
        if self.is_closed {
            return Ok(());
        }
        self.pongs += pings + 1;
        self.sync_pings += 1;
        self.send(std::iter::once(&b"PING\r\n"[..])).await;
        let answered = async {
            while self.pongs > 0 && !self.is_closed {
                self.read().await?;
            }
            anyhow::Ok(())
        };
        match timeout(DEADLINE, answered).await {
            Ok(result) => result,
            Err(_) => {
                self.output.add_rest(b"no answer to PING");
                Ok(())
            }
        }
    }

    /// Waits until the server closes.
    pub(super) async fn wait_for_close(&mut self) -> Result<()> {
        let ended = async {
            while !self.is_closed {
                self.read().await?;
            }
            anyhow::Ok(())
        };
        if let Ok(result) = timeout(DEADLINE, ended).await {
            result?;
        }
        Ok(())
    }

    /// Reads further output that arrives within this time.
    pub(super) async fn read_for(&mut self, time: Duration) -> Result<()> {
        if !self.is_closed
            && let Ok(result) = timeout(time, self.read()).await
        {
            result?;
        }
        Ok(())
    }

    /// Returns the output in the current step.
    pub(super) fn output(&self) -> &ServerOutput {
        &self.output
    }

    /// Returns the output in the current step, and begins the next one.
    pub(super) fn take_output(&mut self) -> ServerOutput {
        std::mem::take(&mut self.output)
    }

    async fn read(&mut self) -> Result<()> {
        self.unparsed.reserve(READ_BYTES);
        match self.client.stream.read_buf(&mut self.unparsed).await {
            Ok(bytes) if bytes > 0 => {}
            // A reset also ends the connection: the server did not read all input.
            _ => {
                if !self.unparsed.is_empty() {
                    self.output.add_rest(&self.unparsed);
                }
                self.output.add_end();
                self.is_closed = true;
            }
        }
        let mut at = 0;
        while let ParsedOperation::Whole(operation, bytes) = parse_first(&self.unparsed[at..])? {
            let unparsed = &self.unparsed[at..at + bytes];
            at += bytes;
            if matches!(operation, Operation::Pong) {
                self.pongs -= 1;
                if self.pongs == 0 && self.sync_pings > 0 {
                    self.sync_pings -= 1;
                    continue;
                }
            }
            self.output.add(operation, unparsed);
        }
        self.unparsed.drain(..at);
        Ok(())
    }
}

/// The size of one read.
const READ_BYTES: usize = 64 << 10;
