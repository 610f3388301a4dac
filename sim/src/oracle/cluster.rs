//! Invariants about the cluster itself: views, watches, failure detection, gossip and links.
//! They never look at a message.

/// Dead nodes are noticed in time, and live ones are not declared dead.
pub mod detection;
/// Honest nodes accept each other's gossip.
pub mod gossip;
/// Links between nodes hold.
pub mod links;
/// Watches report everything exactly once.
pub mod monitor;
/// Nodes with a working path find it, and stay in each other's views.
pub mod reach;
/// Views match the ground truth.
pub mod views;
