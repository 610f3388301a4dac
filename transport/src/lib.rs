//! Authenticated QUIC links between the nodes of a cluster.
//!
//! A [`Transport`] owns one UDP port. Over it runs one *link* to each peer: a QUIC connection on
//! which both sides have proven with certificates that they are nodes of the same cluster. A link
//! carries gossip messages on its control stream, and [frames](Frames) on several *lanes*. Each lane is a
//! stream that keeps its own order. Further streams carry the [changes](ChangeSource) of each node. Where two nodes cannot exchange UDP packets, their link runs
//! through a third node or over TCP.
//!
//! The crate knows peers as names, addresses and bytes. It never interprets the bytes, and never
//! decides which peers exist or are alive. Its user reports that with [`Transport::keep`],
//! [`Transport::hold`] and [`Transport::forget`].
//!
//! `docs/reference/protocol.md` describes the wire format.

mod auth;
mod budget;
mod changes;
mod checkup;
mod config;
mod congestion;
mod control;
mod dialler;
mod dialling;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handshake;
mod lane;
mod link;
mod link_io;
mod mesh;
mod net;
mod peer;
mod proxy;
mod quic;
mod receive;
mod release_0_6;
mod seed_names;
mod socket;
mod stats;
mod tcp_path;
mod transport;
mod tunnel;
mod violation;
mod wire;

pub use auth::credentials::RenewError;
pub use auth::tls::TlsError;
pub use budget::{Budget, BudgetShare};
pub use changes::{ChangeSink, ChangeSource, Pending};
pub use checkup::diagnosis::{Diagnosis, Verdict};
pub use checkup::{Checkup, PeerCheckup};
pub use config::{Config, ConfigError, Local};
pub use congestion::CongestionControl;
pub use control::gossip_inbox::GossipReceiver;
pub use control::questions::{Answering, AskError};
pub use handshake::tcp_port::Guest;
pub use lane::queue::{Headroom, LaneProgress, SendError};
pub use lane::window::PathWindow;
pub use mesh::effect::Gossiped;
pub use net::{
    ByteStream, Connecting, Net, SOCKET_BUFFER_BYTES, StreamListener, SystemNet, Task, TcpOrigin,
};
pub use peer::Peer;
pub use peer::gap::{Direction, Gap};
pub use peer::link_info::{Carried, LinkInfo, LinkPath, LinkUp, MissingLink};
pub use peer::path::{Path, PathState};
pub use proxy::Proxy;
pub use receive::Receive;
pub use stats::Stats;
pub use tcp_path::TcpPath;
pub use transport::{StartError, Transport};
pub use violation::Violation;
pub use wire::LinkNumber;
pub use wire::close_code::CloseCode;
pub use wire::control::Credit;
pub use wire::frame::Frames;
pub use wire::inquiry::OpenPorts;
