//! The program as a process: its output, its exit codes and its reaction to signals.

mod certificates;
mod clients;
mod data_dir;
mod first_hour;
mod joining;
mod kubernetes;
mod mcp_serve;
mod mcp_share;
mod other_users;
mod process;
mod reference;
mod running;
mod saved_files;
mod settings;
mod start;
mod terminal;
