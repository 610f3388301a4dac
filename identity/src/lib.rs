//! The identity of a node: its [name](NodeId), its [incarnation](NodeRun), and the
//! [certificate](Identity) that proves it to other nodes.
//!
//! Membership and transport do not depend on each other. The types that both of them use are here.
//!
//! A running node needs an [`Identity`]. Only the machine that makes certificates needs an
//! [`Authority`]. A node signs its records with a [`Signer`], and other nodes check the signature
//! through their [`Trust`]. An authority revokes nodes with a [`RevocationList`], and sets rules
//! with a [`SignedPolicy`]. [`Documents`] holds the newest of either kind that a node has received.

mod authorities;
mod authority;
mod authority_key;
mod certificate_facts;
mod documents;
mod identity;
mod issuer_signatures;
mod names;
mod pem_file;
mod policies;
mod renewable;
mod revocation_list;
mod revocations;
mod signed_policy;
mod signer;
mod subject;
#[cfg(test)]
mod test_fixtures;
mod trust;
mod validity;

pub use authorities::Authorities;
pub use authority::{Authority, AuthorityError, NodeCertificate, RevokeError, SignPolicyError};
pub use authority_key::AuthorityKey;
pub use documents::{Document, DocumentWatch, Documents, LearnOutcome};
pub use identity::{DamagedFile, Identity, IdentityError};
pub use issuer_signatures::crypto_provider;
pub use names::{
    CLUSTER_NAME_BYTES_MAX, ClusterName, Incarnation, LABEL_BYTES_MAX, NameError, NodeId, NodeRun,
};
pub use pem_file::{UnusableFile, read_pem};
pub use policies::Policies;
pub use renewable::Renewable;
pub use revocation_list::{ForeignListError, RevocationList, RevocationListError};
pub use revocations::{RevocationWatch, Revocations};
pub use signed_policy::{SignedPolicy, SignedPolicyError};
pub use signer::{SignError, Signature, Signer};
pub use subject::{Subject, SubjectError};
pub use trust::{AuthoritiesError, Trust, TrustError, VerifiedCertificate};
pub use validity::{Validity, ValidityError};

/// Runs the program in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
