//! Decides who may form a link: certificates, their verification, renewal and revocation.
//!
//! Both ends of a link authenticate each other with TLS. This module decides whether a certificate
//! is good, in the handshake and for as long as the link is up. It never decides whether the node
//! wants a link to an authenticated peer, and never issues certificates.

pub(crate) mod certificate_monitor;
pub(crate) mod credentials;
pub(crate) mod document_outbox;
mod own_certificate;
pub(crate) mod tls;
