//! Tidings: process groups and pub/sub among agents on many nodes, without a central broker.
//!
//! A [`Node`] stores the topic memberships of the [`Session`]s on it. It gossips them until every
//! node of the cluster has the same view of all members. It delivers broadcasts over one
//! authenticated QUIC link to each peer. During a partition, each side goes on working. When the
//! partition heals, the view and the delivery recover by themselves.
//!
//! The names on this page are enough for a first program, and the [guide] shows them at work. The
//! modules have everything else.
//!
//! Structs of options and settings get further fields in later releases, so end each of their literals
//! with `..Default::default()`.
//!
//! The Cargo features `jobs` and `schemas` are on by default. The guide says
//! [what changes without them](guide#a-smaller-build).

// The core has some parts that only jobs use. The full build finds the code that nothing uses.
#![cfg_attr(not(feature = "jobs"), allow(unused, unreachable_pub))]

mod api;
mod core;
mod features;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod local_cluster;
mod node;
mod session;

pub use tidings_identity::{Identity, NodeId};
pub use tidings_membership::{
    AgentName, Member, MemberId, Metadata, Pattern, QueueGroup, Scope, Topic,
};

#[cfg(feature = "jobs")]
pub use api::jobs;
pub use api::{
    access, agents, assured, backup, changes, claims, config, errors, gateway, history, identity,
    kept, monitoring, policy, requests, streams, topics, view,
};
pub use core::broker::receipt::Receipt;
pub use core::flow::congestion::Congestion;
pub use core::mailbox::delivery::Delivery;
pub use core::message::Message;
pub use core::message::headers::Headers;
pub use core::message::sender::Sender;
pub use features::resume_key::ResumeKey;
pub use local_cluster::LocalCluster;
pub use node::Node;
pub use node::config::Config;
pub use session::audience::{Audience, BroadcastOptions};
pub use session::inbox::Inbox;
pub use session::{Session, SessionOptions, SubscribeOptions};

/// Runs the program in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

#[doc = include_str!("guide.md")]
pub mod guide {}
