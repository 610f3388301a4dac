//! Decides who may form a link: certificates, their verification, renewal and revocation.
//!
//! Both ends of a link authenticate each other with TLS. This module decides whether a certificate
//! is good, in the handshake and for as long as the link is up. It never decides whether the node
//! wants a link to an authenticated peer, and never closes a link or issues a certificate.

pub(crate) mod credentials;
pub(crate) mod tls;
