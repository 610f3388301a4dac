//! Announcements keep a message from overtaking the subscriptions that its sender made before it.
//!
//! Gossip needs a moment to spread a subscription, and a request may be answered sooner. So the
//! [`announcer`] puts the sender's new subscriptions into the lane ahead of the message, and the
//! receiving node turns them into [`early_routes`], which last until gossip has caught up. The link
//! proves whose subscriptions they are, so they need no signature. Announcements never change a view,
//! and a node never forwards them.

pub(crate) mod announcer;
pub(crate) mod early_routes;
mod subscription_log;
pub(crate) mod wire;
