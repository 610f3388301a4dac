//! The JSON that models send and receive: the arguments of tools, their results and errors, and
//! the bounds on the size of each.
//!
//! These files translate between JSON and the types of the library. They keep no state.

pub(crate) mod agents;
pub(crate) mod arguments;
pub(crate) mod claims;
pub(crate) mod conversion;
pub(crate) mod history;
pub(crate) mod job_arguments;
pub(crate) mod job_results;
pub(crate) mod json_size;
pub(crate) mod message_result;
pub(crate) mod parsing;
pub(crate) mod result_size;
pub(crate) mod results;
pub(crate) mod tool_error;
