use std::io::{self, BufRead, ErrorKind, IoSlice, Write};

use bytes::BytesMut;
use tokio_rustls::rustls::ServerConnection;

use super::socket::Socket;

/// The TLS state of one connection after its handshake.
///
/// It buffers no plaintext: the caller gets all decrypted bytes at once. So if the socket has
/// nothing to read, there is nothing to read here either. It buffers little ciphertext, so a client
/// that does not read costs little more than one without TLS: [`PENDING_BYTES`] and one record.
/// When that is full, no more output is taken.
#[derive(Debug)]
pub(crate) struct TlsSession(ServerConnection);

/// How many encrypted bytes may wait for the socket, besides one record.
const PENDING_BYTES: usize = 16 << 10;
/// How often one call reads from the socket. rustls takes up to 4 KiB each time.
const READS: usize = 16;

impl TlsSession {
    pub(crate) fn new(mut connection: ServerConnection) -> Self {
        connection.set_buffer_limit(Some(PENDING_BYTES));
        Self(connection)
    }

    /// Reads from the socket and appends the decrypted bytes. They may exceed the free capacity of
    /// `input` by a few records. Returns 0 at the end of the stream.
    pub(crate) fn read(&mut self, socket: &Socket, input: &mut BytesMut) -> io::Result<usize> {
        let (before, room) = (input.len(), input.capacity() - input.len());
        for _ in 0..READS {
            let taken = self.take_plaintext(input);
            let bytes = input.len() - before;
            let is_over = match taken {
                // A client that ends without saying so has sent these bytes before. The next call
                // returns the error.
                Err(_) if bytes > 0 => true,
                taken => taken?,
            };
            if is_over || bytes >= room.max(1) {
                return Ok(bytes);
            }
            match self.0.read_tls(&mut &*socket) {
                // At the end of the socket, `take_plaintext` says whether the stream was complete.
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock && bytes > 0 => {
                    return Ok(bytes);
                }
                Err(error) => return Err(error),
            }
            if let Err(error) = self.0.process_new_packets() {
                // Send the TLS alert, if the client still reads.
                let _ = self.0.write_tls(&mut &*socket);
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
        }
        self.take_plaintext(input)?;
        match input.len() - before {
            // Only records without content arrived. Let other connections run before reading more.
            0 => Err(ErrorKind::WouldBlock.into()),
            bytes => Ok(bytes),
        }
    }

    /// Appends all decrypted bytes. Returns whether the client has ended the stream.
    fn take_plaintext(&mut self, input: &mut BytesMut) -> io::Result<bool> {
        let mut reader = self.0.reader();
        loop {
            let bytes = match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(plain) => {
                    input.extend_from_slice(plain);
                    plain.len()
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            };
            reader.consume(bytes);
        }
    }

    /// Encrypts and writes as many bytes as the buffer and the socket take. Encrypts nothing while
    /// older ciphertext waits, so the rest stays with the caller.
    pub(crate) fn write(&mut self, socket: &Socket, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        if parts.iter().all(|part| part.is_empty()) {
            return Ok(0);
        }
        let taken = self.0.writer().write_vectored(parts)?;
        match self.flush(socket) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Tells the client that no more data follows.
    pub(crate) fn end(&mut self) {
        self.0.send_close_notify();
    }

    /// Writes waiting ciphertext to the socket.
    fn flush(&mut self, socket: &Socket) -> io::Result<()> {
        while self.0.wants_write() {
            if self.0.write_tls(&mut &*socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Whether ciphertext waits for the socket.
    pub(crate) fn has_pending_output(&self) -> bool {
        self.0.wants_write()
    }
}
