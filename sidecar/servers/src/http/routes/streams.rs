//! The routes that write, read and stop streams, and the one that reads the output of a job.
//!
//! Each reading route yields chunks. [`pieces`] cuts them so that events can carry their text, and
//! [`response`] sends the events. The node remembers nothing about a reader that has gone: the ID of an
//! event says where to continue, on any node.

mod event_id;
mod job_output;
mod pieces;
mod read;
mod response;
mod stop;
mod write;

use crate::http::route_table::RouteTable;

pub(super) fn add_routes(table: &mut RouteTable) {
    job_output::add_routes(table);
    read::add_routes(table);
    stop::add_routes(table);
    write::add_routes(table);
}
