//! Authenticated QUIC links between the nodes of a cluster.
//!
//! A [`Transport`] owns one UDP port. Over it runs one *link* to each peer: a QUIC connection on
//! which both sides have proven with certificates that they are nodes of the same cluster. A link
//! carries gossip messages on its control stream, and [`Frame`]s on several *lanes*. Each lane is a
//! stream that keeps its own order.
//!
//! The crate knows peers as names, addresses and bytes. It never interprets the bytes, and never
//! decides which peers exist or are alive. Its user reports that with [`Transport::keep`],
//! [`Transport::hold`] and [`Transport::forget`].
//!
//! `docs/reference/protocol.md` describes the wire format.

mod auth;
mod budget;
mod config;
mod congestion;
mod control;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gap;
mod handshake;
mod lane;
mod link;
mod mesh;
mod net;
mod path;
mod peer;
mod quic;
mod receive;
mod stats;
mod tasks;
mod transport;
mod window;

pub use auth::credentials::RenewError;
pub use auth::tls::TlsError;
pub use budget::{Budget, BudgetShare};
pub use config::{Config, ConfigError, Local};
pub use congestion::CongestionControl;
pub use control::Credit;
pub use control::gossip_inbox::GossipReceiver;
pub use control::gossip_queue::Gossiped;
pub use control::questions::{Answering, AskError};
pub use gap::{Direction, Gap};
pub use lane::frame::{Frame, Frames};
pub use lane::queue::{Headroom, LaneProgress, SendError};
pub use link::close::CloseCode;
pub use link::link_info::{Carried, LinkInfo, LinkNumber, LinkUp, MissingLink};
pub use net::{Net, SystemNet, Task};
pub use path::{Path, PathState};
pub use peer::Peer;
pub use receive::{Receive, Violation};
pub use stats::Stats;
pub use transport::{StartError, Transport};
pub use window::PathWindow;

// Former names, which keep working.
#[doc(hidden)]
pub use crate::{BudgetShare as Held, Headroom as Room};
