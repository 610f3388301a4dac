//! The tasks that write and read the streams of a link that is up.
//!
//! Writers empty the queues of `control` and `lane` into QUIC. Readers pass incoming messages to
//! these queues or to the [`Receive`], and report violations. They never dial or accept a peer.

mod change_streams;
mod control_reader;
mod inquiries;
mod lane_reader;
pub(crate) mod start;
mod writer;

use std::sync::Arc;

use crate::Receive;
use crate::link::Link;
use crate::link::links::Links;

/// The state that the tasks reading one link share.
#[derive(Clone)]
pub(crate) struct LinkReader {
    pub(crate) link: Arc<Link>,
    pub(crate) links: Arc<Links>,
    pub(crate) receiver: Arc<dyn Receive>,
}
