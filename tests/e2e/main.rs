//! End-to-end tests with real processes, sockets, network namespaces and third-party clients.
//! Everything else is tested in the crates, and faults of several nodes in the simulator.
//!
//! No test limits how long something may take. Each waits for an outcome, up to
//! [`tidings_tests::DEADLINE`].

mod addresses;
mod agents;
mod claims;
mod cluster;
mod differential;
mod first_packets;
mod gaps;
mod hostile;
mod job_times;
mod jobs;
mod joining;
mod last_values;
mod libraries;
mod limits;
mod mcp;
mod metrics;
mod mixed_limits;
mod outages;
mod page;
mod resuming;
mod rogue;
mod rolling_upgrade;
mod senders;
mod slow_link;
mod streams;
mod tokens;
mod untrusted_nodes;
mod watching;
