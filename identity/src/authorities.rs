//! The content of `ca.pem`, and the rules by which one authority replaces another.
//!
//! Besides the trusted certificates, the file may have two kinds of PEM blocks, which other programs skip:
//!
//! - An `ENDORSEMENT` is a certificate for the key of the new authority, signed by the old one. Nodes present it
//!   as an intermediate, so that a peer which knows only the old authority accepts them.
//! - A `FORMER AUTHORITY` admits no node. It only verifies the senders of jobs that have outlived it.

use pem::{EncodeConfig, LineEnding, Pem};

use crate::AuthorityKey;
use crate::pem_file::normalized;

/// The authorities of a cluster, as `ca.pem` lists them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authorities {
    /// The current authority comes first.
    pub(crate) trusted: Vec<Der>,
    /// Exists until the current authority is the only trusted one.
    pub(crate) endorsement: Option<Der>,
    /// The newest comes first.
    pub(crate) former: Vec<Der>,
}

type Der = Vec<u8>;

impl Authorities {
    /// Reads the content of a `ca.pem`. Text that is not PEM has no authorities.
    pub fn parse(file: impl AsRef<[u8]>) -> Self {
        let text = normalized(&String::from_utf8_lossy(file.as_ref()));
        let blocks = pem::parse_many(text).unwrap_or_default();
        let labelled = |label| {
            let blocks = blocks.iter().filter(move |block| block.tag() == label);
            blocks.map(|block| block.contents().to_vec())
        };
        Self {
            trusted: labelled(CERTIFICATE).collect(),
            endorsement: labelled(ENDORSEMENT).next(),
            former: labelled(FORMER).take(FORMER_MAX).collect(),
        }
    }

    /// Returns the content for a `ca.pem`.
    pub fn to_pem(&self) -> String {
        encode(CERTIFICATE, &self.trusted)
            + &encode(ENDORSEMENT, self.endorsement.as_slice())
            + &encode(FORMER, &self.former)
    }

    /// Returns the certificates of the current authority and of all earlier ones, as DER.
    pub fn certificates(&self) -> impl Iterator<Item = &[u8]> {
        self.trusted.iter().chain(&self.former).map(Vec::as_slice)
    }

    /// Returns whether the current authority is replacing another one, which is still trusted.
    pub fn is_rotating(&self) -> bool {
        self.endorsement.is_some()
    }

    /// Stops trusting all authorities but the current one.
    pub fn retire_predecessors(&mut self) {
        self.endorsement = None;
        let retired = self.trusted.split_off(self.trusted.len().min(1));
        self.former.splice(..0, retired);
        self.former.truncate(FORMER_MAX);
    }

    /// Returns whether the current authority has [signed](crate::Authority::sign_notice) this notice.
    pub fn has_signed_notice(&self, notice: &[u8], signature: &[u8]) -> bool {
        let current = self.current();
        current.is_some_and(|key| key.has_signed(&[NOTICE, notice].concat(), signature))
    }

    /// Returns whether a node may replace these authorities with `next`. The current authority of `next`
    /// must have signed the notice that has brought them.
    ///
    /// Once a node knows of a successor, the old key decides nothing here, because it may be stolen.
    pub fn may_become(&self, next: &Self) -> bool {
        let Some(successor) = next.current() else {
            return false;
        };
        let endorsement = (next.endorsement.as_ref())
            .filter(|der| AuthorityKey::of_certificate(der) == Some(successor));
        let agrees = |key: AuthorityKey| {
            key == successor || endorsement.is_some_and(|der| key.has_issued(der))
        };
        let is_agreed = match self.is_rotating() {
            true => self.current().is_some_and(agrees),
            false => keys(&self.trusted).any(agrees),
        };
        is_agreed && !next.trusted.iter().any(|der| self.former.contains(der))
    }

    /// Returns the certificates that a node of the current authority presents after its own, as PEM.
    pub(crate) fn intermediates(&self) -> String {
        encode(CERTIFICATE, self.endorsement.as_slice())
    }

    fn current(&self) -> Option<AuthorityKey> {
        AuthorityKey::of_certificate(self.trusted.first()?)
    }
}

fn keys(certificates: &[Der]) -> impl Iterator<Item = AuthorityKey> {
    (certificates.iter()).filter_map(|der| AuthorityKey::of_certificate(der))
}

fn encode(label: &str, certificates: &[Der]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let encode = |der: &Der| pem::encode_config(&Pem::new(label, der.clone()), config);
    certificates.iter().map(encode).collect()
}

const CERTIFICATE: &str = "CERTIFICATE";
const ENDORSEMENT: &str = "ENDORSEMENT";
const FORMER: &str = "FORMER AUTHORITY";
/// All authorities of a cluster have the same name, and rustls tries at most 100 signatures for a chain.
const FORMER_MAX: usize = 32;
/// A prefix that no other text signed by an authority has.
pub(crate) const NOTICE: &[u8] = b"tidings-notice\x01";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_fixtures::{NOW, authority, identity, validity};
    use crate::{Authority, Identity};

    fn listed(authority: &Authority) -> Authorities {
        Authorities::parse(authority.certificate_pem())
    }

    fn alone(authority: &Authority) -> Authority {
        let mut authorities = listed(authority);
        authorities.retire_predecessors();
        Authority::from_pem(&authorities.to_pem(), &authority.key_pem()).unwrap()
    }

    fn admits(trusting: &Authority, issuer: &Authority) -> bool {
        let trust = identity(&[trusting]).trust().unwrap();
        trust.check(&identity(&[issuer]).chain(), NOW).is_ok()
    }

    #[test]
    fn nodes_that_are_one_step_apart_admit_each_other() {
        let old = authority("c");
        let new = old.successor().unwrap();
        let finished = alone(&new);
        assert!(admits(&old, &new) && admits(&new, &old));
        assert!(admits(&new, &finished) && admits(&finished, &new));
        assert!(!admits(&finished, &old));
    }

    #[test]
    fn former_authorities_verify_past_signatures_up_to_their_limit() {
        let mut current = authority("c").successor().unwrap();
        let chain = identity(&[&current]).chain();
        for rotations in 0..=FORMER_MAX + 1 {
            current = alone(&current);
            let trust = identity(&[&current]).trust().unwrap();
            assert_eq!(trust.check(&chain, NOW).is_ok(), rotations == 0);
            assert_eq!(
                trust.check_past(&chain, NOW).is_ok(),
                rotations <= FORMER_MAX
            );
            current = current.successor().unwrap();
        }
    }

    #[test]
    fn neither_a_replay_nor_the_old_key_turns_a_rotation_back() {
        let old = authority("c");
        let [new, rival] = [(); 2].map(|()| old.successor().unwrap());
        let finished = alone(&new);
        let next = finished.successor().unwrap();
        let may = |from, to| listed(from).may_become(&listed(to));
        assert!(may(&old, &new) && may(&new, &finished) && may(&new, &next));
        assert!(!may(&new, &old) && !may(&new, &rival) && !may(&finished, &new));

        let mut stranger = listed(&authority("c").successor().unwrap());
        assert!(!listed(&old).may_become(&stranger));
        stranger.endorsement = listed(&new).endorsement;
        assert!(!listed(&old).may_become(&stranger));
        let is_signed =
            |by: &Authority| listed(&new).has_signed_notice(b"n", &by.sign_notice(b"n").unwrap());
        assert!(is_signed(&new) && !is_signed(&old));
    }

    #[test]
    fn a_key_and_its_certificate_are_found_among_others() {
        let [one, other] = [authority("c"), authority("c")];
        let both = [one.certificate_pem(), other.certificate_pem()].concat();
        let loaded = Authority::from_pem(&both, &other.key_pem()).unwrap();
        assert_eq!(listed(&loaded).current(), other.public_key());

        let nodes = [(); 2].map(|()| one.issue(&"n1".parse().unwrap(), validity()).unwrap());
        let keys = [&*nodes[0].key_pem, &nodes[1].key_pem].concat();
        for node in nodes {
            assert!(Identity::from_pem(&both, &node.certificate_pem, &keys).is_ok());
        }
    }
}
