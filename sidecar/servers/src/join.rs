//! Lets nodes join with a token, renews their certificates, and replaces their authority.
//!
//! The [`Issuer`] is the node whose TLS directory holds the authority's key and a register of tokens
//! and names. A joining node sends it a [`Token`] and a public key over TCP, directly or through
//! any member, and gets a certificate.
//! Members get later certificates over their links. No private key ever crosses the network, and
//! the links themselves admit nobody without a certificate.

mod client;
mod forwarding;
mod hex;
mod issuer;
mod messages;
mod node_key;
mod register;
mod renewal;
mod revocations;
mod rotation;
mod server;
mod tls;
mod token;

use std::path::Path;

use tidings::Node;
use tidings::gateway::Guest;
use tokio::sync::mpsc;

use crate::tls::status::CertificateStatus;

pub use client::{RequestError, any_answers_over_udp, has_replaced, request};
pub use issuer::{Issuer, IssuerError};
pub use messages::{Refusal, Request, Welcome};
pub use node_key::{NodeKey, NodeKeyError};
pub use register::Offer;
pub use renewal::enable_renewal;
pub use rotation::{Obstacle, Rotation, RotationRequest, Stage, Step};
pub use token::{Token, TokenError};

/// Starts the tasks of a node with this TLS directory. Only an issuer passes its guests.
pub(crate) fn start(
    node: &Node,
    tls_dir: &Path,
    guests: Option<mpsc::Receiver<Guest>>,
    status: &CertificateStatus,
) {
    match guests {
        Some(_) => node.spawn(rotation::drive(node.clone(), tls_dir.into())),
        None => node.spawn(rotation::follow(
            node.clone(),
            tls_dir.into(),
            status.clone(),
        )),
    }
    status.set_joined(guests.is_none() && renewal::is_enabled(tls_dir));
    if let Some(guests) = guests {
        let dir = tls_dir.to_owned();
        let answer = move |node, guest| server::answer(node, dir.clone(), guest);
        node.spawn(server::serve(
            node.clone(),
            guests,
            server::CONNECTIONS_MAX,
            answer,
        ));
        node.spawn(forwarding::answer(node.clone(), tls_dir.into()));
        node.spawn(renewal::answer(node.clone(), tls_dir.into()));
        node.spawn(revocations::keep_whole(node.clone(), tls_dir.into()));
    } else if node.config().links.tcp
        && renewal::is_enabled(tls_dir)
        && let Ok(guests) = node.guests()
    {
        let status = status.clone();
        let forward = move |node, guest| forwarding::forward(node, status.clone(), guest);
        node.spawn(server::serve(
            node.clone(),
            guests,
            forwarding::CONNECTIONS_MAX,
            forward,
        ));
    }
    node.spawn(renewal::keep_renewed(
        node.clone(),
        tls_dir.into(),
        status.renewer(),
    ));
}
