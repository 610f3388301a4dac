use std::collections::BTreeMap;
use std::time::Duration;

use crate::authorities::{Authorities, NOTICE};
use crate::pem_file::normalized;
use crate::signed_policy::SignedPolicy;
use crate::subject::{self, SubjectError};
use crate::{AuthorityKey, ClusterName, NodeId, RevocationList, Validity};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SigningKey,
};
use rustls::pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// The organizational unit in the subject of a certificate that its authority may renew.
pub(crate) const RENEWABLE_UNIT: &str = "renewable";
/// The start of the organizational unit of a leased name. The seconds of the lease follow.
pub(crate) const LEASE_UNIT: &str = "lease ";

/// The certificate authority of one cluster. The holder of its key decides which nodes may join.
///
/// Keys are Ed25519. An authority does not record the certificates that it issues or revokes. Store
/// the newest [`RevocationList`] next to the key.
#[derive(Debug)]
pub struct Authority {
    cluster: ClusterName,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A node's certificate and private key, as PEM.
#[derive(derive_more::Debug, Clone)]
pub struct NodeCertificate {
    /// The certificate, issued by the cluster's authority.
    pub certificate_pem: String,
    /// The certificate's private key (PKCS #8). It never leaves the node.
    #[debug(skip)]
    pub key_pem: String,
}

/// A certificate could not be made, or an authority could not be read. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// Creating or signing failed.
    #[error("cannot create the certificate")]
    Create(#[from] rcgen::Error),
    /// The private key of the authority cannot be read.
    #[error("cannot read the authority's private key")]
    Key(#[source] rcgen::Error),
    /// The authority's certificate is not PEM.
    #[error("cannot read the authority's certificate")]
    Pem(#[source] rustls_pki_types::pem::Error),
    /// The certificate does not belong to a cluster's authority.
    #[error("the certificate does not belong to the authority of a cluster")]
    Subject(#[source] SubjectError),
    /// Key and certificate belong to different authorities.
    #[error("the private key does not belong to the authority's certificate")]
    KeyMismatch,
}

/// A node could not be revoked. The list is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The list to extend belongs to another authority or another cluster.
    #[error("the revocation list belongs to another authority")]
    Foreign,
    /// The list is full.
    #[error(
        "{max} nodes are revoked, the most that a list can hold: make a new authority and move the \
         cluster to it",
        max = RevocationList::ENTRIES_MAX
    )]
    Full,
    /// The authority's key is not Ed25519, which revocation lists require.
    #[error("the authority's key is not Ed25519, so it cannot revoke")]
    Key,
    /// Signing failed.
    #[error("cannot sign the revocation list")]
    Sign(#[source] rcgen::Error),
}

/// Why a policy was not signed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SignPolicyError {
    /// The authority's key is of another kind.
    #[error("only an authority with an Ed25519 key can sign a policy")]
    Key,
    /// The text has this many bytes, which are too many.
    #[error("the policy has {0} bytes, the limit is {max}", max = SignedPolicy::TEXT_BYTES_MAX)]
    TooLong(usize),
    /// The signature could not be made.
    #[error("cannot sign the policy")]
    Sign(#[from] rcgen::Error),
}

impl Authority {
    /// Creates the authority of `cluster` with a new key.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn create(cluster: &ClusterName, validity: Validity) -> Result<Self, AuthorityError> {
        Self::of_key(cluster, KeyPair::generate_for(&PKCS_ED25519)?, validity)
    }

    /// Creates the authority of `cluster` with a key that exists already, as PEM.
    ///
    /// # Errors
    /// [`AuthorityError::Key`] when the key cannot be read.
    pub fn create_with_key(
        cluster: &ClusterName,
        key_pem: &str,
        validity: Validity,
    ) -> Result<Self, AuthorityError> {
        let key = KeyPair::from_pem(&normalized(key_pem)).map_err(AuthorityError::Key)?;
        Self::of_key(cluster, key, validity)
    }

    fn of_key(
        cluster: &ClusterName,
        key: KeyPair,
        validity: Validity,
    ) -> Result<Self, AuthorityError> {
        let params = authority_params(cluster, validity)?;
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            cluster: cluster.clone(),
            certificate_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Creates an authority with a new key to replace this one. Its nodes trust both authorities, and
    /// nodes that know only this one accept its certificates. See [`Authorities`].
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn successor(&self) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        // Peers check the dates of the endorsement, and no wrong clock should make them refuse it.
        let mut params = authority_params(&self.cluster, Validity::always())?;
        let mut authorities = Authorities::parse(&self.certificate_pem);
        authorities
            .trusted
            .insert(0, params.self_signed(&key)?.der().to_vec());
        // Both authorities have the same name, so only this shows that the endorsement is not self-signed.
        params.use_authority_key_identifier_extension = true;
        authorities.endorsement = Some(params.signed_by(&key, &self.issuer)?.der().to_vec());
        Ok(Self {
            cluster: self.cluster.clone(),
            certificate_pem: authorities.to_pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads an authority that [`Authority::create`] made earlier. The text may also have the certificates
    /// of other authorities.
    ///
    /// # Errors
    /// When a text cannot be read, does not belong to a cluster's authority, or the key does not
    /// fit the certificate.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        let mut certificate_pem = normalized(certificate_pem);
        let mut certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(AuthorityError::Pem)?;
        let key = KeyPair::from_pem(&normalized(key_pem)).map_err(AuthorityError::Key)?;
        let mut authorities = Authorities::parse(&certificate_pem);
        let fits = |der: &Vec<u8>| {
            AuthorityKey::of_certificate(der)
                .is_some_and(|listed| listed.as_bytes() == key.public_key_raw())
        };
        if let Some(position @ 1..) = authorities.trusted.iter().position(fits) {
            authorities.trusted.swap(0, position);
            certificate_pem = authorities.to_pem();
            certificate = authorities.trusted.swap_remove(0).into();
        }
        let cluster = subject::authority_cluster(&certificate, key.public_key_raw())
            .map_err(AuthorityError::Subject)?
            .ok_or(AuthorityError::KeyMismatch)?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key)?;
        Ok(Self {
            cluster,
            certificate_pem,
            issuer,
        })
    }

    /// Returns the cluster whose nodes it certifies.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the authority's certificate, which every node of the cluster needs.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the authority's private key. Keep it away from the nodes.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Certifies `node` with a new Ed25519 key.
    ///
    /// Earlier certificates of the same name stay valid.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn issue(
        &self,
        node: &NodeId,
        validity: Validity,
    ) -> Result<NodeCertificate, AuthorityError> {
        self.certify(node, &KeyPair::generate_for(&PKCS_ED25519)?, validity)
    }

    /// Certifies `node` with a key that exists already, as PEM.
    ///
    /// It may also be an ECDSA key with P-256 or P-384, or an RSA key from 2,048 bits on.
    ///
    /// # Errors
    /// [`AuthorityError::Create`] when the key cannot be read.
    pub fn issue_for_key(
        &self,
        node: &NodeId,
        key_pem: &str,
        validity: Validity,
    ) -> Result<NodeCertificate, AuthorityError> {
        self.certify(node, &KeyPair::from_pem(&normalized(key_pem))?, validity)
    }

    /// Certifies `node` with the public half of an Ed25519 key, and returns the certificate as PEM.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn issue_for_public_key(
        &self,
        node: &NodeId,
        public_key: [u8; 32],
        validity: Validity,
    ) -> Result<String, AuthorityError> {
        self.sign_certificate(node, &Ed25519PublicKey(public_key), validity, None)
    }

    /// Like [`issue_for_public_key`](Self::issue_for_public_key), for a certificate that says that
    /// the authority may [renew](Self::read_renewable) it.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn issue_renewable(
        &self,
        node: &NodeId,
        public_key: [u8; 32],
        validity: Validity,
    ) -> Result<String, AuthorityError> {
        let key = Ed25519PublicKey(public_key);
        self.sign_certificate(node, &key, validity, Some(RENEWABLE_UNIT))
    }

    /// Like [`issue_renewable`](Self::issue_renewable), for a node whose name is free again once its
    /// last certificate has expired. Each of its certificates lasts for `lease`.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn issue_leased(
        &self,
        node: &NodeId,
        public_key: [u8; 32],
        validity: Validity,
        lease: Duration,
    ) -> Result<String, AuthorityError> {
        let unit = format!("{LEASE_UNIT}{}", lease.as_secs());
        self.sign_certificate(node, &Ed25519PublicKey(public_key), validity, Some(&unit))
    }

    fn certify(
        &self,
        node: &NodeId,
        key: &KeyPair,
        validity: Validity,
    ) -> Result<NodeCertificate, AuthorityError> {
        Ok(NodeCertificate {
            certificate_pem: self.sign_certificate(node, key, validity, None)?,
            key_pem: key.serialize_pem(),
        })
    }

    fn sign_certificate(
        &self,
        node: &NodeId,
        key: &impl PublicKeyData,
        validity: Validity,
        unit: Option<&str>,
    ) -> Result<String, AuthorityError> {
        let mut params = params(&self.cluster.node(node), validity);
        if let Some(unit) = unit {
            let name = &mut params.distinguished_name;
            name.push(DnType::OrganizationalUnitName, unit);
        }
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Every node both dials and accepts.
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.subject_alt_names = vec![
            SanType::DnsName(self.cluster.any_node().try_into()?),
            SanType::DnsName(self.cluster.node(node).try_into()?),
            SanType::URI(subject::node_uri(&self.cluster, node).try_into()?),
        ];
        let intermediates = Authorities::parse(&self.certificate_pem).intermediates();
        Ok(params.signed_by(key, &self.issuer)?.pem() + &intermediates)
    }

    /// Revokes `node` as of `unix_time`, a time since the Unix epoch.
    ///
    /// The returned list extends `before`. Nodes that have the list reject certificates of `node`
    /// that begin at `unix_time` or earlier.
    ///
    /// `before` must be the newest list of this authority. Otherwise new nodes accept
    /// the certificates that the missing list revoked, and nodes that know the missing
    /// list refuse the new one.
    ///
    /// # Errors
    /// See [`RevokeError`].
    pub fn revoke(
        &self,
        before: Option<&RevocationList>,
        node: &NodeId,
        unix_time: Duration,
    ) -> Result<RevocationList, RevokeError> {
        self.sign_union(before.as_slice(), [(node, unix_time)])
    }

    /// Returns a list that replaces all these lists, and has all their revocations. Lists diverge
    /// when two copies of an authority revoke, for example after a restore from a backup.
    ///
    /// # Errors
    /// See [`RevokeError`].
    pub fn merge_revocations(
        &self,
        lists: &[&RevocationList],
    ) -> Result<RevocationList, RevokeError> {
        self.sign_union(lists, [])
    }

    /// Returns the first list of this authority, which revokes each of these nodes as of its time.
    ///
    /// # Errors
    /// See [`RevokeError`].
    pub fn revoke_all<'a>(
        &self,
        nodes: impl IntoIterator<Item = (&'a NodeId, Duration)>,
    ) -> Result<RevocationList, RevokeError> {
        self.sign_union(&[], nodes)
    }

    fn sign_union<'a>(
        &self,
        lists: &[&'a RevocationList],
        added: impl IntoIterator<Item = (&'a NodeId, Duration)>,
    ) -> Result<RevocationList, RevokeError> {
        let key = self.public_key().ok_or(RevokeError::Key)?;
        let is_ours =
            |list: &&RevocationList| *list.authority() == key && *list.cluster() == self.cluster;
        if !lists.iter().all(is_ours) {
            return Err(RevokeError::Foreign);
        }
        let mut revoked = BTreeMap::new();
        for (node, at) in lists.iter().flat_map(|list| list.entries()).chain(added) {
            let latest = revoked.entry(node.clone()).or_default();
            // If the clock has stepped back, the earlier revocation still holds.
            *latest = at.as_secs().max(*latest);
        }
        if revoked.len() > RevocationList::ENTRIES_MAX {
            return Err(RevokeError::Full);
        }
        let last = lists.iter().map(|list| list.sequence()).max();
        let sequence = last.unwrap_or(0).saturating_add(1);
        let sign = |list: &[u8]| self.sign(list);
        let list = RevocationList::signed(key, &self.cluster, sequence, revoked, sign);
        list.map_err(RevokeError::Sign)
    }

    /// Signs a policy that replaces `before`, also if the clock has stepped back since.
    ///
    /// # Errors
    /// See [`SignPolicyError`].
    pub fn sign_policy(
        &self,
        before: Option<&SignedPolicy>,
        text: &str,
        unix_time: Duration,
    ) -> Result<SignedPolicy, SignPolicyError> {
        let key = self.public_key().ok_or(SignPolicyError::Key)?;
        if text.len() > SignedPolicy::TEXT_BYTES_MAX {
            return Err(SignPolicyError::TooLong(text.len()));
        }
        let next = before.map_or(0, SignedPolicy::version).saturating_add(1);
        let version = next.max(unix_time.as_secs());
        let sign = |policy: &[u8]| self.sign(policy);
        Ok(SignedPolicy::signed(
            key,
            &self.cluster,
            version,
            text,
            sign,
        )?)
    }

    /// Signs a notice to the nodes, which [`Authorities::has_signed_notice`] verifies.
    ///
    /// # Errors
    /// [`AuthorityError::Create`], which no input is known to cause.
    pub fn sign_notice(&self, notice: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        Ok(self.sign(&[NOTICE, notice].concat())?)
    }

    /// Returns the public key if it is Ed25519, as in every authority made here.
    pub fn public_key(&self) -> Option<AuthorityKey> {
        let key = self.issuer.key();
        let bytes = (key.algorithm() == &PKCS_ED25519).then(|| key.der_bytes().try_into().ok());
        bytes.flatten().map(AuthorityKey::from_bytes)
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.issuer.key().sign(message)
    }
}

struct Ed25519PublicKey([u8; 32]);

impl PublicKeyData for Ed25519PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &PKCS_ED25519
    }
}

fn authority_params(
    cluster: &ClusterName,
    validity: Validity,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(&format!("{cluster} tidings authority"), validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.subject_alt_names = vec![SanType::URI(subject::cluster_uri(cluster).try_into()?)];
    Ok(params)
}

fn params(common_name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut name = DistinguishedName::new();
    // A common name has at most 64 characters. It is for people only: no code here reads it.
    let common_name = &common_name[..common_name.len().min(64)];
    name.push(DnType::CommonName, common_name);
    params.distinguished_name = name;
    params.not_before = validity.not_before.to_datetime();
    params.not_after = validity.not_after.to_datetime();
    params
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;
    use crate::Identity;

    fn year() -> Validity {
        let year = Duration::from_secs(365 * 86_400);
        Validity::starting(Duration::from_secs(1_800_000_000), year).unwrap()
    }

    #[test]
    fn an_issued_certificate_names_its_node_and_cluster() {
        let cluster: ClusterName = "prod.example".parse().unwrap();
        let authority = Authority::create(&cluster, year()).unwrap();
        let node = authority.issue(&"n1".parse().unwrap(), year()).unwrap();
        let identity = Identity::from_pem(
            authority.certificate_pem(),
            &node.certificate_pem,
            &node.key_pem,
        )
        .unwrap();
        assert_eq!(identity.name().as_str(), "n1");
        assert_eq!(identity.cluster(), &cluster);
    }

    #[test]
    fn an_authority_read_back_issues_as_before() {
        let authority = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let saved = |pem: &str| format!("\u{feff}{pem}").replace('\n', "\r\n");
        let [ca, key] = [authority.certificate_pem(), &authority.key_pem()].map(saved);
        let again = Authority::from_pem(&ca, &key).unwrap();
        assert_eq!(again.cluster(), authority.cluster());
        let node = again.issue(&"n2".parse().unwrap(), year()).unwrap();
        let identity = Identity::from_pem(
            authority.certificate_pem(),
            &node.certificate_pem,
            &node.key_pem,
        );
        assert_eq!(identity.unwrap().name().as_str(), "n2");
    }

    #[test]
    fn nodes_may_have_keys_of_other_kinds() {
        let authority = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        for (key, is_slow) in [
            (include_str!("../tests/files/rsa2048-key.pem"), true),
            (include_str!("../tests/files/p384-key.pem"), true),
            (
                &authority
                    .issue(&"n1".parse().unwrap(), year())
                    .unwrap()
                    .key_pem,
                false,
            ),
        ] {
            let node = authority.issue_for_key(&"n1".parse().unwrap(), key, year());
            let node = node.unwrap();
            let ca = authority.certificate_pem();
            let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
            let signer = identity.signer();
            assert_eq!(signer.is_slow(), is_slow);
            let trust = identity.trust().unwrap();
            let certified = trust.check(signer.chain(), Duration::from_secs(1_800_000_000));
            let signature = signer.sign(b"text").unwrap();
            assert!(certified.unwrap().has_signed(b"text", &signature));
        }
    }

    #[test]
    fn the_key_of_another_authority_is_refused() {
        let one = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let other = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let refused = Authority::from_pem(one.certificate_pem(), &other.key_pem());
        assert_matches!(refused, Err(AuthorityError::KeyMismatch));
    }

    #[test]
    fn revocations_add_up_and_never_go_back() {
        let authority = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let (n1, n2): (NodeId, NodeId) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        let at = Duration::from_secs;
        let first = authority.revoke(None, &n1, at(10)).unwrap();
        let second = authority.revoke(Some(&first), &n2, at(20)).unwrap();
        let third = authority.revoke(Some(&second), &n1, at(5)).unwrap();
        assert_eq!(third.revoked_at(&n1), Some(at(10)));
        assert_eq!(third.revoked_at(&n2), Some(at(20)));
        assert_eq!([&first, &second, &third].map(|l| l.sequence()), [1, 2, 3]);
        let other = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let foreign = other.revoke(Some(&third), &n1, at(30));
        assert_matches!(foreign, Err(RevokeError::Foreign));
    }

    #[test]
    fn error_of_a_full_revocation_list_says_what_to_do() {
        let authority = Authority::create(&"c".parse().unwrap(), year()).unwrap();
        let name = |n: usize| format!("n{n}").parse::<NodeId>().unwrap();
        let entries = (0..RevocationList::ENTRIES_MAX).map(|n| (name(n), 1));
        let key = authority.public_key().unwrap();
        let full = RevocationList::signed(key, authority.cluster(), 1, entries.collect(), |list| {
            authority.sign(list)
        });
        let full = full.unwrap();
        let again = authority.revoke(Some(&full), &name(7), Duration::from_secs(9));
        assert_eq!(again.unwrap().sequence(), 2);
        let refused = authority.revoke(Some(&full), &name(500), Duration::from_secs(9));
        let told = refused.unwrap_err().to_string();
        assert!(told.contains("make a new authority"), "{told}");
    }

    #[test]
    fn the_longest_names_fit_a_certificate() {
        let cluster: ClusterName = format!("{}.{}", "x".repeat(50), "y".repeat(49))
            .parse()
            .unwrap();
        let name: NodeId = "z".repeat(63).parse().unwrap();
        let authority = Authority::create(&cluster, year()).unwrap();
        let node = authority.issue(&name, year()).unwrap();
        let identity = Identity::from_pem(
            authority.certificate_pem(),
            &node.certificate_pem,
            &node.key_pem,
        );
        assert_eq!(identity.unwrap().name(), &name);
    }
}
