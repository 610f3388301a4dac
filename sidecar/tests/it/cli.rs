//! The program as a process: its output, its exit codes and its reaction to signals.

mod certificates;
mod clusters;
mod draining;
mod failover;
mod identities;
mod kubernetes;
mod messages;
mod nodes;
mod overload;
mod process;
mod ready;
mod settings;
mod streams;
mod workers;
