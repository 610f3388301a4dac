//! Connections of clients as streams of bytes: over TCP or a Unix socket, with TLS, WebSocket or
//! both around the protocol.
//!
//! This folder does the handshakes, learns who the other end is, and closes connections. It never
//! reads an operation.

pub(crate) mod close_reason;
pub(super) mod keep_alive;
pub(crate) mod peer;
pub(crate) mod socket;
pub(crate) mod stream;
pub(crate) mod tls;
pub(crate) mod tls_session;
pub(crate) mod unix_socket;
pub(crate) mod web_socket;
pub(crate) mod web_socket_codec;
