//! Measures contenders that a program embeds. Each run has one or two peer processes, which get a job
//! and print a report. One driver makes the load for all Rust libraries, so an adapter never counts
//! or times a message. `pg_peer.erl` does the same in Erlang.
//!
//! `tests/bench/load/zenoh` includes `driver` and `job`, so these two use nothing else of this crate.

pub(crate) mod bare_quinn;
pub(crate) mod channels;
mod driver;
pub(crate) mod embedded;
pub(crate) mod job;
pub(crate) mod peers;
