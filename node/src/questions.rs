//! Questions between nodes, each with one answer over the link.
//!
//! Nodes ask each other whether subscriptions have arrived, what their views show, and what is
//! stored at one of them only. Questions never travel by gossip. Except for offers and those of
//! gateways, they change nothing at the other node.

pub(crate) mod ask_gateway;
pub(crate) mod everywhere;
pub(crate) mod explanation;
pub(crate) mod gateway_questions;
pub(crate) mod long_polls;
pub(crate) mod node_questions;
pub(crate) mod question;
pub(crate) mod question_server;
