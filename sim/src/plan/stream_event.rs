//! The fields of the events that write streams and find their names.

use serde::{Deserialize, Serialize};

/// A client that writes one stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WriterPlan {
    /// The host.
    pub host: usize,
    /// The number that the plan gives the stream.
    pub stream: usize,
    /// The number of chunks.
    pub chunks: u64,
    /// The pause after each chunk, in milliseconds.
    pub pause_ms: u64,
    /// The way the stream ends.
    pub finish: Finish,
    /// Whether all chunks are long, and the writer waits for its reader.
    pub file: bool,
    /// The stream's name, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The longest wait for a name that is taken, in milliseconds.
    pub wait_ms: u64,
}

/// A client that looks for the stream with a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FinderPlan {
    /// The host.
    pub host: usize,
    /// The name.
    pub name: String,
    /// The longest wait for a stream, in milliseconds.
    pub wait_ms: u64,
    /// Whether it stops the stream that it finds.
    pub stops: bool,
}

/// The way a stream ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Finish {
    /// The writer finishes the stream.
    #[default]
    Finish,
    /// Its writer reports a failure.
    Fail,
    /// Its writer is dropped.
    Drop,
}
