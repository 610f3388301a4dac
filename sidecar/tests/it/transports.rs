//! Other transports of the gateway: TLS, WebSocket and Unix sockets. The tests use raw protocol
//! text, client libraries and malicious clients.

pub(crate) mod authority;
mod tls;
mod unix;
mod web_socket;
