//! Reads the options of a job and answers its submission, in the same way for each server.

pub(crate) mod job_options;
pub(crate) mod job_receipt;
pub(crate) mod job_times;
