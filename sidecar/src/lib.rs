//! A Tidings node with listeners for clients: the [client gateway](gateway)
//! and [HTTP](http). The `tidings` program runs it next to agents.
//!
//! This crate authenticates clients, translates their requests and maps errors. It never
//! decides what a client may do, or where a message goes: the library [`tidings`] does. This
//! crate uses only the library's public API, so you can build another gateway in the same way.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

pub mod address;
pub mod api;
mod assured_options;
mod audience;
pub mod auth;
mod caller;
mod config;
pub mod gateway;
pub mod http;
pub mod join;
pub mod listeners;
pub mod log;
mod long_answers;
mod long_requests;
mod mcp;
mod otlp;
pub mod policy;
mod publishers;
mod sidecar;
pub mod tls_client;
mod tls_dir;
pub mod tls_files;
mod watch_feed;
mod web_origin;

pub use config::{
    Config, FileMode, GatewayConfig, HttpConfig, MetricsConfig, PolicyNeed, TlsConfig,
};
pub use mcp::McpConfig;
pub use otlp::{Attribute, Endpoint, ExportHeader, TracingConfig};
pub use sidecar::{Sidecar, SidecarError};
pub use tls_dir::ReloadError;
