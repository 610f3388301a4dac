//! Everything that the node does only for peers of release 0.4. The next release deletes this folder.
//!
//! Such a peer does not follow a stream of changes, and learns subscriptions from checkpoints in gossip.
//! A request may be answered sooner than that. So the [`announcer`] puts the sender's new subscriptions
//! into the lane ahead of the message, and the receiving node turns them into [`early_routes`], which
//! last until gossip [takes over](takeover). None of this costs anything while no such peer is known.

pub(crate) mod announcer;
pub(crate) mod early_routes;
mod subscription_log;
pub(crate) mod takeover;
pub(crate) mod wire;
