//! The events that concern the names of streams.

use serde::{Deserialize, Serialize};

use crate::plan::stream_event::FinderPlan;

/// An event in the life of a client that writes or finds a named stream.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NameEvent {
    /// A writer has asked for a name.
    Opening {
        /// The writer's host.
        host: usize,
        /// The name.
        name: String,
    },
    /// The writer has got the name, for the stream with this id.
    Opened(String),
    /// The writer does not get the name, or has lost it, with this error code.
    Lost(String),
    /// The writer has ended its stream.
    Released,
    /// A finder has begun to look for a name.
    Finding(FinderPlan),
    /// The finder has got the id of a stream, or none.
    Found(Option<String>),
    /// The finder's request to stop that stream has ended.
    Stopped {
        /// Whether the stream's node has confirmed that it has ended the stream.
        is_confirmed: bool,
    },
}
