//! The NATS client protocol as text: the operations of clients, and the replies to them.
//!
//! Everything here is pure. It reads and writes buffers, does no I/O, and never looks at a session
//! to decide whether an operation is allowed.

pub(crate) mod client_error;
pub(crate) mod connect_options;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub(crate) mod info;
pub(crate) mod op;
pub(crate) mod output;
pub(crate) mod parser;
pub(crate) mod refusal;
pub(crate) mod repeats;
pub(crate) mod reply;
