use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem;

use crate::certificate_facts::{is_self_signed, unsupported_key};
use crate::pem_file::{self, ReadError, UnusableFile};
use crate::signed_policy::SignedPolicy;
use crate::subject::{Subject, SubjectError};
use crate::{
    Authorities, AuthoritiesError, AuthorityKey, ClusterName, ForeignListError, NodeId,
    RevocationList, RevocationListError, Signer, Trust, Validity,
};

/// A node's certificate and key, and the authorities that it trusts.
///
/// The node's name and cluster come from the certificate, so they cannot disagree with it. Peers
/// check whether the certificate is valid now and signed by the authority. A node with an expired
/// certificate starts, but every peer refuses it.
#[derive(Debug)]
pub struct Identity {
    subject: Subject,
    validity: Validity,
    roots: Arc<RootCertStore>,
    /// The trusted authorities together with the former ones.
    past_roots: Arc<RootCertStore>,
    authorities: Vec<AuthorityKey>,
    revoked: Vec<RevocationList>,
    policies: Vec<SignedPolicy>,
    damaged: Vec<DamagedFile>,
    chain: Vec<CertificateDer<'static>>,
    /// Its debug output is without the key.
    key: PrivateKeyDer<'static>,
    signing: Arc<dyn SigningKey>,
}

/// The name of a policy or revocation file that cannot be used, and the reason.
pub type DamagedFile = (&'static str, IdentityError);

/// An identity could not be read.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file could not be read.
    #[error("cannot read {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A text does not contain PEM of the expected kind.
    #[error("{what} is not valid pem")]
    Pem {
        /// The name of the text or file.
        what: String,
        /// The PEM error.
        source: pem::Error,
    },
    /// A text is PEM but contains no certificate.
    #[error("{what} contains no certificate")]
    Empty {
        /// The name of the text or file.
        what: String,
    },
    /// The authority's certificate cannot serve as one.
    #[error("{what} cannot serve as a certificate authority")]
    Authority {
        /// The name of the text or file.
        what: String,
        /// The TLS error.
        source: rustls::Error,
    },
    /// The node's certificate does not name a node and its cluster.
    #[error("{what} is not a node certificate")]
    Subject {
        /// The name of the text or file.
        what: String,
        /// The missing part.
        source: SubjectError,
    },
    /// The private key does not fit the certificate, or its kind is not supported.
    #[error("{what} does not match the node's certificate")]
    Key {
        /// The name of the text or file.
        what: String,
        /// The TLS error.
        source: rustls::Error,
    },
    /// A file is not a list of revocations.
    #[error("{what} is not a revocation list")]
    Revoked {
        /// The name of the text or file.
        what: String,
        /// The parse error.
        source: RevocationListError,
    },
    /// A revocation list or policy and the certificate name different clusters.
    #[error("{what} is for another cluster")]
    Foreign {
        /// The name of the text or file.
        what: String,
        /// The two clusters.
        source: ForeignListError,
    },
    /// The content of a text or file is readable, but nodes cannot use it.
    #[error("{what} {problem}")]
    Unusable {
        /// The name of the text or file.
        what: String,
        /// The reason.
        problem: UnusableFile,
    },
}

impl Identity {
    /// The most bytes of a node's certificate and its intermediates, with two more for each. Nodes
    /// send them in their gossip.
    pub const CHAIN_BYTES_MAX: usize = 6_144;

    /// Reads an identity from PEM.
    ///
    /// `ca` holds the certificates of the trusted authorities: one, or two while the authority is
    /// being replaced. `certificate` holds the node's certificate and its intermediates, if any, in
    /// any order. `key` holds its private key. Other text around the PEM blocks has no effect.
    ///
    /// # Errors
    /// When a text cannot be read or the three do not belong together.
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Self, IdentityError> {
        Self::read([
            PemFile("the authority's certificate", ca.as_bytes()),
            PemFile("the node's certificate", certificate.as_bytes()),
            PemFile("the node's private key", key.as_bytes()),
        ])
    }

    /// Reads an identity from `ca.pem`, `node.pem` and `node-key.pem` in `directory`.
    ///
    /// `revoked.list` and `policy.signed`, if they exist, hold revocation lists and a policy to
    /// start with.
    ///
    /// # Errors
    /// As [`Identity::from_pem`], and when one of these two files has other content, or is for
    /// another cluster. Every error names its file.
    pub fn load(directory: &Path) -> Result<Self, IdentityError> {
        let mut identity = Self::load_despite_damage(directory)?;
        match identity.take_damaged().into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(identity),
        }
    }

    /// Like [`load`](Self::load), but leaves out a policy or revocation file that cannot be used.
    /// A node that starts with the identity makes up for such a file, or refuses to start.
    ///
    /// # Errors
    /// As [`Identity::from_pem`].
    pub fn load_despite_damage(directory: &Path) -> Result<Self, IdentityError> {
        let read = |file: &str| {
            let path = directory.join(file);
            let name = path.display().to_string();
            match std::fs::read(&path) {
                Ok(bytes) => Ok((name, bytes)),
                Err(source) => Err(IdentityError::File { path, source }),
            }
        };
        let files = [read("ca.pem")?, read("node.pem")?, read("node-key.pem")?];
        let files = files.each_ref();
        let mut identity = Self::read(files.map(|(name, bytes)| PemFile(name, bytes)))?;
        if let Err(error) = identity.add_policy_in(directory) {
            identity.damaged.push((SignedPolicy::FILE, error));
        }
        if let Err(error) = identity.add_revoked_in(directory) {
            identity.damaged.push((RevocationList::FILE, error));
        }
        Ok(identity)
    }

    /// Returns the files that [`load_despite_damage`](Self::load_despite_damage) has left out, once.
    pub fn take_damaged(&mut self) -> Vec<DamagedFile> {
        std::mem::take(&mut self.damaged)
    }

    fn add_revoked_in(&mut self, directory: &Path) -> Result<(), IdentityError> {
        let path = directory.join(RevocationList::FILE);
        let lists = match std::fs::read(&path) {
            Ok(bytes) => RevocationList::parse_all(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(IdentityError::File { path, source }),
        };
        let what = path.display().to_string();
        match lists {
            Ok(lists) => self
                .add_revoked(lists)
                .map_err(|source| IdentityError::Foreign { what, source }),
            Err(source) => Err(IdentityError::Revoked { what, source }),
        }
    }

    /// Adds revocation lists. Lists of authorities that this identity does not
    /// trust have no effect.
    ///
    /// # Errors
    /// When a list is for another cluster.
    pub fn with_revoked(mut self, lists: Vec<RevocationList>) -> Result<Self, ForeignListError> {
        self.add_revoked(lists).map(|()| self)
    }

    fn add_revoked(&mut self, lists: Vec<RevocationList>) -> Result<(), ForeignListError> {
        for list in &lists {
            ForeignListError::check(list.cluster(), self.cluster())?;
        }
        self.revoked.extend(lists);
        Ok(())
    }

    /// Adds the policy in the file `policy.signed` of a directory, if there is one. A policy of an
    /// authority that this identity does not trust has no effect.
    ///
    /// # Errors
    /// When the file is unreadable, has other content, or is for another cluster.
    pub fn with_policy_in(mut self, directory: &Path) -> Result<Self, IdentityError> {
        self.add_policy_in(directory).map(|()| self)
    }

    /// Like [`with_policy_in`](Self::with_policy_in), but the identity outlives an error.
    ///
    /// # Errors
    /// As [`with_policy_in`](Self::with_policy_in).
    pub fn add_policy_in(&mut self, directory: &Path) -> Result<(), IdentityError> {
        let path = directory.join(SignedPolicy::FILE);
        let what = path.display().to_string();
        let policy = match std::fs::read(&path) {
            Ok(bytes) => SignedPolicy::parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(IdentityError::File { path, source }),
        };
        let policy = policy.map_err(|source| IdentityError::Unusable {
            what: what.clone(),
            problem: UnusableFile::Policy(source),
        })?;
        ForeignListError::check(&policy.cluster, self.cluster())
            .map_err(|source| IdentityError::Foreign { what, source })?;
        self.policies.push(policy);
        Ok(())
    }

    /// Returns the policies to start with.
    pub fn policies(&self) -> &[SignedPolicy] {
        &self.policies
    }

    /// Returns the node's name.
    pub fn name(&self) -> &NodeId {
        &self.subject.node
    }

    /// Returns the node's cluster.
    pub fn cluster(&self) -> &ClusterName {
        &self.subject.cluster
    }

    /// Returns the period in which the certificate is valid.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns the Ed25519 keys of the trusted authorities. Only these authorities can revoke.
    pub fn authorities(&self) -> &[AuthorityKey] {
        &self.authorities
    }

    /// Returns the revocation lists to start with.
    pub fn revoked(&self) -> &[RevocationList] {
        &self.revoked
    }

    /// Returns the certificates of the trusted authorities.
    pub fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }

    /// Returns the certificates of the trusted authorities, and of those that they have replaced.
    pub fn past_roots(&self) -> Arc<RootCertStore> {
        self.past_roots.clone()
    }

    /// Returns whether the only policies to start with are from authorities that have been replaced.
    pub fn has_only_former_policies(&self) -> bool {
        let is_signed_by = |roots: &RootCertStore| {
            let mut keys = self
                .policies
                .iter()
                .map(|policy| policy.authority.as_bytes());
            keys.any(|key| {
                roots
                    .roots
                    .iter()
                    .any(|root| root.subject_public_key_info.ends_with(key))
            })
        };
        is_signed_by(&self.past_roots) && !is_signed_by(&self.roots)
    }

    /// Returns the node's certificate, then the intermediates up to the authority, if any.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain.clone()
    }

    /// Returns the private key of the node's certificate.
    pub fn key(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }

    /// Returns a signer that uses the node's key.
    pub fn signer(&self) -> Signer {
        Signer::new(self.signing.clone(), &self.chain)
    }

    /// Returns the check that this node applies to certificates of its cluster.
    ///
    /// # Errors
    /// When the authorities' certificates cannot be used.
    pub fn trust(&self) -> Result<Trust, AuthoritiesError> {
        Trust::new(self.cluster().clone(), self.roots(), self.past_roots())
    }

    fn read([ca, certificate, key]: [PemFile<'_>; 3]) -> Result<Self, IdentityError> {
        let trusted = ca.certificates()?;
        // Others in the file may be those that count, as while an authority is being replaced.
        let unsupported: Option<Vec<_>> = trusted.iter().map(|der| unsupported_key(der)).collect();
        if let Some(kind) = unsupported.and_then(|mut kinds| kinds.pop()) {
            return Err(ca.unusable(UnusableFile::Key(kind)));
        }
        let (mut roots, mut authorities) = (RootCertStore::empty(), Vec::new());
        for root in trusted {
            authorities.extend(AuthorityKey::of_certificate(&root));
            let (what, added) = (ca.0.to_owned(), roots.add(root));
            added.map_err(|source| IdentityError::Authority { what, source })?;
        }
        let mut past_roots = roots.clone();
        past_roots
            .add_parsable_certificates(Authorities::parse(ca.1).former.into_iter().map(Into::into));
        let chain = chain(certificate)?;
        let what = certificate.0.to_owned();
        let (subject, validity) = Subject::with_validity(&chain[0])
            .map_err(|source| IdentityError::Subject { what, source })?;
        let first = key.private_key()?;
        let (what, provider) = (key.0.to_owned(), default_provider());
        let certify = |der: &PrivateKeyDer<'_>| {
            CertifiedKey::from_der(chain.clone(), der.clone_key(), &provider)
        };
        // Two files cannot be replaced at once, so the old and the new key share one for a moment.
        let mut further = pem_file::further_keys(key.1).into_iter();
        let der = further.find(|der| certify(der).is_ok()).unwrap_or(first);
        let certified = certify(&der).map_err(|source| IdentityError::Key { what, source })?;
        Ok(Self {
            subject,
            validity,
            roots: Arc::new(roots),
            past_roots: Arc::new(past_roots),
            authorities,
            revoked: Vec::new(),
            policies: Vec::new(),
            damaged: Vec::new(),
            chain,
            key: der,
            signing: certified.key,
        })
    }
}

/// The content of a text or file, behind its name for error messages.
#[derive(Clone, Copy)]
struct PemFile<'a>(&'a str, &'a [u8]);

impl PemFile<'_> {
    fn certificates(self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        pem_file::certificates(self.1).map_err(|error| self.error(error))
    }

    fn private_key(self) -> Result<PrivateKeyDer<'static>, IdentityError> {
        pem_file::private_key(self.1).map_err(|error| self.error(error))
    }

    fn unusable(self, problem: UnusableFile) -> IdentityError {
        self.error(ReadError::Unusable(problem))
    }

    fn error(self, error: ReadError) -> IdentityError {
        let what = self.0.to_owned();
        match error {
            ReadError::Empty => IdentityError::Empty { what },
            ReadError::Malformed(source) => IdentityError::Pem { what, source },
            ReadError::Unusable(problem) => IdentityError::Unusable { what, problem },
        }
    }
}

/// Returns the node's certificate, and then those that its peers need to check it.
fn chain(file: PemFile<'_>) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let mut chain = file.certificates()?;
    let names_node = |der: &CertificateDer<'_>| Subject::from_der(der).is_ok();
    let position = chain.iter().position(names_node).unwrap_or(0);
    let leaf = chain.remove(position);
    if let Some(kind) = unsupported_key(&leaf) {
        return Err(file.unusable(UnusableFile::Key(kind)));
    }
    chain.retain(|der| *der != leaf && !is_self_signed(der));
    chain.insert(0, leaf);
    let bytes = chain.iter().map(|der| der.len() + 2).sum();
    let bytes_max = Identity::CHAIN_BYTES_MAX;
    match bytes > bytes_max {
        true => Err(file.unusable(UnusableFile::TooLong { bytes, bytes_max })),
        false => Ok(chain),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;
    use crate::test_fixtures::{authority, validity};
    use crate::{Authority, NodeCertificate};

    fn issued(node: &str) -> (Authority, NodeCertificate) {
        let authority = authority("c");
        let certificate = authority.issue(&node.parse().unwrap(), validity()).unwrap();
        (authority, certificate)
    }

    #[test]
    fn a_missing_or_broken_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let message = || Identity::load(directory.path()).unwrap_err().to_string();
        let write = |file, text: &str| std::fs::write(directory.path().join(file), text).unwrap();
        let (authority, node) = issued("n1");

        assert!(message().contains("ca.pem"));
        write("ca.pem", authority.certificate_pem());
        assert!(message().contains("node.pem"));
        write("node.pem", "not a certificate");
        write("node-key.pem", "not a key");
        assert!(message().contains("node.pem"));
        write("node.pem", &node.certificate_pem);
        assert!(message().contains("node-key.pem"));
        write("node-key.pem", &node.key_pem);
        let identity = Identity::load(directory.path()).unwrap();
        assert_eq!(identity.name().as_str(), "n1");
        assert_eq!(identity.revoked(), []);

        let path = directory.path().join("revoked.list");
        std::fs::write(&path, "not a list").unwrap();
        assert!(message().contains("revoked.list is not a revocation list"));
        let at = Duration::from_secs(1_800_000_000);
        let list = authority.revoke(None, &"n2".parse().unwrap(), at).unwrap();
        std::fs::write(&path, list.as_bytes()).unwrap();
        let identity = Identity::load(directory.path()).unwrap();
        assert_eq!(identity.revoked(), [list]);
    }

    /// Two authorities, a node's certificate and its key, as PEM.
    fn files() -> [String; 3] {
        let (authority, node) = issued("n1");
        let (other, _) = issued("n2");
        let ca = [&authority, &other].map(|authority| authority.certificate_pem());
        [ca.concat(), node.certificate_pem, node.key_pem]
    }

    fn load(files: &[Vec<u8>; 3]) -> Result<Identity, IdentityError> {
        let directory = tempfile::tempdir().unwrap();
        for (name, bytes) in ["ca.pem", "node.pem", "node-key.pem"].iter().zip(files) {
            std::fs::write(directory.path().join(name), bytes).unwrap();
        }
        Identity::load(directory.path())
    }

    #[test]
    fn files_as_people_save_them_give_the_same_identity() {
        type Saved = fn(&str) -> Vec<u8>;
        let saved: [(&str, Saved); 8] = [
            ("with a byte-order mark", |text| {
                format!("\u{feff}{text}").into()
            }),
            ("with CRLF", |text| text.replace('\n', "\r\n").into()),
            ("as UTF-16", |text| {
                let text = format!("\u{feff}{text}");
                text.encode_utf16().flat_map(u16::to_le_bytes).collect()
            }),
            ("as UTF-16, high byte first", |text| {
                let text = format!("\u{feff}{text}");
                text.encode_utf16().flat_map(u16::to_be_bytes).collect()
            }),
            ("with text around", |text| {
                format!("Größe: 1\n{text}\n# end").into()
            }),
            ("indented", |text| text.replace('\n', "\n    ").into()),
            ("joined without line breaks", |text| {
                text.replace("-----\n-----", "----------").trim_end().into()
            }),
            ("each with a byte-order mark", |text| {
                text.replace("-----BEGIN", "\u{feff}-----BEGIN").into()
            }),
        ];
        let files = files();
        for (how, save) in saved {
            let identity = load(&files.each_ref().map(|text| save(text)))
                .unwrap_or_else(|error| panic!("{how}: {error}"));
            assert_eq!(identity.name().as_str(), "n1", "{how}");
            assert_eq!(identity.authorities().len(), 2, "{how}");
        }
    }

    #[test]
    fn certificates_and_key_may_share_a_file_in_any_order() {
        let [ca, node, key] = files();
        let all = [&*key, &ca, &node].concat();
        let identity = Identity::from_pem(&ca, &all, &all).unwrap();
        assert_eq!(identity.name().as_str(), "n1");
        // Peers know the authorities, so these are not sent.
        assert_eq!(identity.chain().len(), 1);
    }

    #[test]
    fn error_names_what_is_wrong_with_a_file() {
        let [ca, node, key] = files();
        let der = |pem: &str| pem_file::certificates(pem.as_bytes()).ok().unwrap()[0].to_vec();
        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        let legacy = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\
                      DEK-Info: AES-256-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
        let p521 = include_str!("../tests/files/p521-ca.pem");
        let rsa1024 = include_str!("../tests/files/rsa1024-ca.pem");
        let [ca, node, key] = [ca, node, key].map(String::into_bytes);
        let cases = [
            ([der(p521), node.clone(), key.clone()], "ca.pem is binary"),
            ([ca.clone(), der(p521), key.clone()], "node.pem is binary"),
            (
                [ca.clone(), node.clone(), encrypted.into()],
                "node-key.pem is encrypted",
            ),
            (
                [ca.clone(), node.clone(), legacy.into()],
                "node-key.pem is encrypted",
            ),
            (
                [ca.clone(), node.clone(), ca.clone()],
                "node-key.pem contains no private key",
            ),
            (
                [p521.into(), node.clone(), key.clone()],
                "ca.pem has a key that nodes do not support (ECDSA with P-521)",
            ),
            (
                [rsa1024.into(), node.clone(), key.clone()],
                "ca.pem has a key that nodes do not support (RSA with 1024 bits)",
            ),
            (
                [ca.clone(), p521.into(), key.clone()],
                "node.pem has a key that nodes do not support (ECDSA with P-521)",
            ),
        ];
        for (files, expected) in cases {
            let message = load(&files).unwrap_err().to_string();
            assert!(message.contains(expected), "{expected}: {message}");
        }
        // A supported authority beside it may be the one that counts.
        assert!(load(&[[p521.as_bytes(), &ca].concat(), node, key]).is_ok());
    }

    /// A root authority and `tiers` more, each issued by the one before, with RSA keys of 4,096 bits.
    /// Returns a node's certificate from the last one, then all others up to the root, which is also
    /// the first returned text.
    fn company_chain(tiers: usize) -> [String; 2] {
        use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

        let key = || KeyPair::from_pem(RSA_KEY).unwrap();
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let root = params("root");
        let root_pem = root.self_signed(&key()).unwrap().pem();
        let (mut issuer, mut chain) = (Issuer::new(root, key()), root_pem.clone());
        for tier in 0..tiers {
            let next = params(&format!("tier {tier}"));
            chain.insert_str(0, &next.signed_by(&key(), &issuer).unwrap().pem());
            issuer = Issuer::new(next, key());
        }
        let mut node = CertificateParams::new(["node.c".into(), "n1.node.c".into()]).unwrap();
        let uri = SanType::URI("spiffe://c/node/n1".try_into().unwrap());
        node.subject_alt_names.push(uri);
        chain.insert_str(0, &node.signed_by(&key(), &issuer).unwrap().pem());
        [root_pem, chain]
    }

    #[test]
    fn chain_is_sent_without_its_root_and_refused_if_too_long() {
        let [ca, chain] = company_chain(2);
        let identity = Identity::from_pem(&ca, &chain, RSA_KEY).unwrap();
        assert_eq!(identity.chain().len(), 3);
        let [ca, chain] = company_chain(5);
        let message = Identity::from_pem(&ca, &chain, RSA_KEY)
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("other nodes accept 6144: leave out"),
            "{message}"
        );
    }

    const RSA_KEY: &str = include_str!("../tests/files/rsa4096-key.pem");

    #[test]
    fn the_key_of_another_node_is_refused() {
        let (authority, node) = issued("n1");
        let (_, other) = issued("n1");
        let refused = Identity::from_pem(
            authority.certificate_pem(),
            &node.certificate_pem,
            &other.key_pem,
        );
        assert_matches!(refused, Err(IdentityError::Key { .. }));
    }

    #[test]
    fn a_certificate_without_a_node_name_is_refused() {
        let (authority, node) = issued("n1");
        let ca = authority.certificate_pem();
        let refused = Identity::from_pem(ca, ca, &node.key_pem);
        assert_matches!(refused, Err(IdentityError::Subject { .. }));
    }
}
