//! Simulates clusters of real tidings nodes on a simulated clock and network, with
//! faults. Broker, membership, transport, gossip and QUIC are the shipped code, and
//! oracles check their invariants. Everything follows from a seed and a plan, so
//! any failure can be repeated. A simulated node never uses a real socket or clock.
//!
//! `sim/README.md` says what is real, and what the simulator does not test.

pub mod batch;
pub mod byzantine;
pub mod clients;
pub mod host;
pub mod journal;
pub mod log;
pub mod name;
pub mod network;
pub mod oracle;
pub mod plan;
pub mod seed;
pub mod simulation;
pub mod task_group;
