//! Reads the options of messages, mailboxes and streams, so that they mean the same in each server.

pub(crate) mod assured_options;
pub(crate) mod audience;
pub(crate) mod mailbox_bounds;
pub(crate) mod stream_options;
pub(crate) mod stream_uri;
