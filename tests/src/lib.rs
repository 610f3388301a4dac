//! End-to-end tests of Tidings: real processes, real sockets, real third-party clients.
//!
//! This library starts and partitions clusters with the scripts in `scripts/`. It queries nodes
//! over HTTP and waits for outcomes with a deadline. The tests are in `tests/e2e`, one module
//! for each subject. Tests that take long or overload the machine are in `tests/long`.

mod balancer;
mod bystanders;
pub mod byzantine;
mod cluster;
mod conformance;
pub mod differential;
mod extra_node;
mod first_packets;
mod http;
mod inbox;
mod metrics;
mod program;
mod raw_mcp;
mod traffic;
mod usage;
mod wait;

pub use balancer::Balancer;
pub use bystanders::{attack_time, bystanders_are_served};
pub use cluster::{Cluster, Node};
pub use conformance::{Check, conformance};
pub use extra_node::{ExtraNode, create_authority, create_certificate, revoke};
pub use first_packets::{FirstPackets, Flood};
pub use http::{Http, Member, NodeInfo, TopicInfo};
pub use inbox::{Agent, Inbox};
pub use metrics::Metrics;
pub use program::{
    Language, Program, binary, example, installed, isolated, parameter, previous_binary,
    repository, tidings,
};
pub use raw_mcp::RawMcp;
pub use traffic::{Outcome, Traffic, pairs};
pub use usage::ProcessUsage;
pub use wait::{DEADLINE, holds_for, in_time, wait_until};
