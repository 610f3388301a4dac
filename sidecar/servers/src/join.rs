//! Lets nodes join with a token, and renews their certificates.
//!
//! The [`Issuer`] is the node whose TLS directory holds the authority's key and a ledger of tokens
//! and names. A joining node sends it a [`Token`] and a public key over TCP, and gets a certificate.
//! Members get later certificates over their links. No private key ever crosses the network, and
//! the links themselves admit nobody without a certificate.

mod client;
mod hex;
mod issuer;
mod ledger;
mod messages;
mod node_key;
mod renewal;
mod revocations;
mod server;
mod tls;
mod token;

use std::path::Path;

use tidings::Node;
use tidings::gateway::Guest;
use tokio::sync::mpsc;

pub use client::{RequestError, answers_over_udp, request, request_through};
pub use issuer::{Issuer, IssuerError};
pub use ledger::Offer;
pub use messages::{Refusal, Request, Welcome};
pub use node_key::{NodeKey, NodeKeyError};
pub use renewal::enable_renewal;
pub use token::{Token, TokenError};

/// Starts the tasks of a node with this TLS directory. Only an issuer has guests.
pub(crate) fn start(node: &Node, tls_dir: &Path, guests: Option<mpsc::Receiver<Guest>>) {
    if let Some(guests) = guests {
        node.spawn(server::serve(node.clone(), tls_dir.into(), guests));
        node.spawn(renewal::answer(node.clone(), tls_dir.into()));
        node.spawn(revocations::keep_whole(node.clone(), tls_dir.into()));
    }
    node.spawn(renewal::keep_renewed(node.clone(), tls_dir.into()));
}
