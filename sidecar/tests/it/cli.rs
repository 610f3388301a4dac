//! The program as a process: its output, its exit codes and its reaction to signals.

mod certificates;
mod clusters;
mod collector;
mod draining;
mod failover;
mod first_hour;
mod identities;
mod joining;
mod kept;
mod kubernetes;
mod messages;
mod nodes;
mod overload;
mod policy;
mod process;
mod rates;
mod ready;
mod reference;
mod settings;
mod stopping_workers;
mod streams;
mod telemetry;
mod terminal;
mod top;
mod workers;
