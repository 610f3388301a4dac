use std::io::{self, ErrorKind, IoSlice, Read, Write};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{Interest, Ready};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tungstenite::protocol::frame::coding::CloseCode;

use super::socket::Socket;
use super::tls_session::TlsSession;
use super::web_socket_codec::WebSocketCodec;

/// A TCP connection, after its TLS handshake if it has one.
pub(crate) type TcpConnection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The stream of bytes between the gateway and a client: a
/// socket, and TLS, WebSocket frames or both around the protocol.
///
/// It works like a socket of tokio: callers wait until it is [ready](Self::ready) and then try. The
/// layers hold back no received bytes.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: Socket,
    /// `None` for a plain connection, as most clients have.
    layers: Option<Box<Layers>>,
}

#[derive(Debug, Default)]
struct Layers {
    tls: Option<TlsSession>,
    codec: Option<WebSocketCodec>,
    /// Frames that arrived together with the request to switch to WebSocket.
    early: Bytes,
}

impl Stream {
    pub(crate) fn unix(stream: UnixStream) -> Self {
        Self {
            socket: Socket::Unix(stream),
            layers: None,
        }
    }

    pub(crate) fn tcp(connection: TcpConnection) -> Self {
        let (stream, layers) = match connection {
            Either::Left(stream) => (stream, None),
            Either::Right(stream) => {
                let (stream, tls) = stream.into_inner();
                let mut layers = Box::<Layers>::default();
                layers.tls = Some(TlsSession::new(tls));
                (stream, Some(layers))
            }
        };
        Self {
            socket: Socket::Tcp(stream),
            layers,
        }
    }

    /// Creates the stream of a connection that has switched to
    /// WebSocket. `early` holds the bytes that were read ahead.
    pub(crate) fn web_socket(connection: TcpConnection, early: Bytes) -> Self {
        let mut stream = Self::tcp(connection);
        let layers = stream.layers.get_or_insert_default();
        layers.codec = Some(WebSocketCodec::default());
        layers.early = early;
        stream
    }

    /// Whether one system call writes many pieces of a buffer. TLS and WebSocket frame each piece.
    pub(crate) fn gathers_writes(&self) -> bool {
        self.layers.is_none()
    }

    pub(crate) fn is_web_socket(&self) -> bool {
        let layers = self.layers.as_ref();
        layers.is_some_and(|layers| layers.codec.is_some())
    }

    pub(crate) fn tcp_socket(&self) -> Option<&TcpStream> {
        match &self.socket {
            Socket::Tcp(stream) => Some(stream),
            Socket::Unix(_) => None,
        }
    }

    /// Waits until the socket is ready, or the end of the input can be read.
    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        let codec = self
            .layers
            .as_ref()
            .and_then(|layers| layers.codec.as_ref());
        if interest.is_readable() && codec.is_some_and(|codec| codec.is_closed) {
            return Ok(Ready::READABLE);
        }
        self.socket.ready(interest).await
    }

    /// Appends the received payload. Returns 0 at the end. The error `WouldBlock` means that there
    /// is no payload yet, even if something else arrived.
    pub(crate) fn try_read_buf(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        let Some(layers) = &mut self.layers else {
            return self.socket.try_read_buf(input);
        };
        let Layers { tls, codec, early } = &mut **layers;
        if codec.as_ref().is_some_and(|codec| codec.is_closed) {
            // The close frame arrived together with the last payload.
            return Ok(0);
        }
        let before = input.len();
        let mut bytes = early.len();
        if bytes > 0 {
            input.extend_from_slice(&std::mem::take(early));
        } else if let Some(tls) = tls {
            bytes = tls.read(&self.socket, input)?;
        } else {
            bytes = self.socket.try_read_buf(input)?;
        }
        let Some(codec) = codec.as_mut().filter(|_| bytes > 0) else {
            return Ok(bytes);
        };
        let payload_bytes = codec.unframe(&mut input[before..])?;
        input.truncate(before + payload_bytes);
        if payload_bytes == 0 && !codec.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(payload_bytes)
    }

    /// Writes as many bytes as possible now. The caller has to offer
    /// the remaining bytes again, with or without more after them,
    /// because a frame header with their length may already be sent.
    fn try_write(&mut self, out: &impl Buf) -> io::Result<usize> {
        let Some(layers) = &mut self.layers else {
            return self.socket.try_write_buf(out);
        };
        let out = out.chunk();
        let Layers { tls, codec, .. } = &mut **layers;
        let whole = [IoSlice::new(out)];
        let framed = codec.as_mut().map(|codec| codec.next(out));
        let parts = framed.as_ref().map_or(&whole[..], |framed| &framed[..]);
        let written = match tls {
            Some(tls) => tls.write(&self.socket, parts)?,
            None => (&self.socket).write_vectored(parts)?,
        };
        Ok(codec.as_mut().map_or(written, |codec| codec.sent(written)))
    }

    /// Whether bytes of TLS or WebSocket wait to be written, besides the caller's.
    pub(crate) fn has_pending_output(&self) -> bool {
        self.layers.as_ref().is_some_and(|layers| {
            let (tls, codec) = (layers.tls.as_ref(), layers.codec.as_ref());
            tls.is_some_and(TlsSession::has_pending_output)
                || codec.is_some_and(WebSocketCodec::has_pending_output)
        })
    }

    /// Waits for payload and appends it. Returns 0 at the end.
    pub(crate) async fn read_buf(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        loop {
            match self.try_read_buf(input) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
            // A pong may wait to be sent.
            if self.write_some(&mut BytesMut::new())? {
                self.ready(Interest::READABLE).await?;
            } else {
                self.ready(Interest::READABLE | Interest::WRITABLE).await?;
            }
        }
    }

    /// Writes and removes as many bytes as the socket takes now. Returns whether that was all.
    pub(crate) fn write_some(&mut self, out: &mut impl Buf) -> io::Result<bool> {
        while out.has_remaining() || self.has_pending_output() {
            match self.try_write(out) {
                Ok(written) => out.advance(written),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Writes all bytes.
    pub(crate) async fn write_all(&mut self, out: &mut impl Buf) -> io::Result<()> {
        while !self.write_some(out)? {
            self.ready(Interest::WRITABLE).await?;
        }
        Ok(())
    }

    /// Closes the sending side with a reason, then waits until
    /// the other side closes, too. Ignores the input until then.
    pub(crate) async fn close(&mut self, code: CloseCode) -> io::Result<()> {
        if let Some(layers) = &mut self.layers {
            if let Some(codec) = &mut layers.codec {
                codec.close(code);
            }
            self.write_all(&mut BytesMut::new()).await?;
        }
        if let Some(Layers { tls: Some(tls), .. }) = self.layers.as_deref_mut() {
            tls.end();
            self.write_all(&mut BytesMut::new()).await?;
        }
        self.socket.shutdown().await?;
        // Closing a socket with unread input resets the
        // connection, and the last output would be lost.
        let mut unread = vec![0; 4096];
        loop {
            match (&self.socket).read(&mut unread) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.socket.ready(Interest::READABLE).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
