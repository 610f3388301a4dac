//! Runs the same scripts against the NATS server and against nodes of Tidings, and compares
//! what clients receive.
//!
//! A [`Script`] lists the input of some raw clients, step by step. It runs against the NATS server
//! first. A node must then send each client the same bytes in each step, except for details that
//! the protocol leaves open ([`ServerOutput`]). These are additional fields of INFO, the times of
//! PING, and the order of messages of different subscriptions within a step.

mod recorder;
mod run;
mod script;
mod server_output;
mod server_under_test;

pub use run::{InputSplit, Transcript, run};
pub use script::{Action, Deviation, Script, Setting, Step, deviations, scripts};
pub use server_output::ServerOutput;
pub use server_under_test::ServerUnderTest;
