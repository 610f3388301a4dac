//! The servers around a Tidings node: the [gateway] for NATS clients, [HTTP](http) with its MCP
//! server, and the issuer that lets nodes [join]. A [`Sidecar`] starts a node with all of them, as
//! the `tidings` program does.
//!
//! This crate authenticates clients, translates their requests and maps errors. It never
//! decides what a client may do, or where a message goes: the library [`tidings`] does. This
//! crate uses only the library's public API, so you can build another gateway in the same way.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

pub use tidings_bounds::address;
pub mod api;
pub mod auth;
mod callers;
mod characters;
mod client_certificate;
mod config;
mod departure;
mod drains;
pub mod due_time;
pub mod gateway;
pub mod http;
mod interface;
pub mod join;
pub mod listeners;
pub mod log;
mod mcp;
#[doc(hidden)]
pub mod mcp_json;
mod message_options;
pub mod operations;
mod otlp;
pub mod policy;
mod release_0_6;
mod reloads;
mod schedule_guard;
#[doc(hidden)]
pub mod sharing;
mod sidecar;
mod submission;
pub mod tls;
mod token_revocations;
pub mod unix_user;

pub use config::Config;
pub use gateway::{FileMode, GatewayConfig, TlsConfig};
pub use http::{HttpConfig, MetricsConfig};
pub use mcp::McpConfig;
#[doc(hidden)]
pub use mcp::convert_arguments;
pub use otlp::{Attribute, Endpoint, ExportHeader, TracingConfig};
pub use policy::PolicyNeed;
pub use sidecar::{Sidecar, SidecarError};
pub use submission::job_options::{JOB_OPTIONS, JobOption};
pub use tls::reload::ReloadError;
pub use token_revocations::StoredRevocationsError;
