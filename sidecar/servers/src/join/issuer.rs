use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::pki_types::pem;
use tidings::config::{Net, SystemNet};
use tidings::identity::{
    Authority, AuthorityError, Document, RevocationList, Revocations, Validity, ValidityError,
};
use tidings::policy::SignedPolicy;
use tidings::{Identity, Node, NodeId};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::hex::{Hex, PublicKey};
use super::messages::{Refusal, Request, Welcome};
use super::node_key::NodeKey;
use super::register::{Facts, Lease, Offer, Register};
use super::token::Token;
use crate::tls::files::{self, CA_KEY, FileError, PUBLIC};

/// An authority with its register, read from a directory for one decision.
///
/// It locks the directory until it is dropped, because commands and the running node change the same
/// register. A change is on disk before its result is returned. All methods block, and fail when a file
/// cannot be read or written.
pub struct Issuer {
    dir: PathBuf,
    pub(super) authority: Authority,
    pub(super) revoked: Option<RevocationList>,
    pub(super) register: Register,
    /// The running node, which may know further members and revocations.
    node: Option<Node>,
    _lock: File,
}

/// Why an [`Issuer`] cannot do its work.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IssuerError {
    /// The authority's key is not at this path.
    #[error(
        "tokens and renewal need the authority's key, but {0} is missing; put it back, or make \
         certificates with `tidings tls cert create` where the key is"
    )]
    KeyMissing(PathBuf),
    /// The register or a file of the authority cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The authority's certificate is not valid PEM.
    #[error(transparent)]
    Pem(#[from] pem::Error),
    /// A certificate cannot last for the register's period.
    #[error(transparent)]
    Validity(#[from] ValidityError),
    /// The authority cannot sign the certificate.
    #[error(transparent)]
    Sign(#[from] AuthorityError),
}

impl Issuer {
    /// The file name of the register.
    pub const FILE: &str = "issued.json";

    /// Returns whether the directory has a register.
    pub fn is_in(dir: &Path) -> bool {
        dir.join(Self::FILE).exists()
    }

    /// Adds an empty register to an authority's directory. Its certificates last this long.
    pub fn create(dir: &Path, valid_for: Duration) -> Result<(), IssuerError> {
        store(dir, &Register::new(valid_for), false)
    }

    /// Returns whether the directory has a readable register which shows that this node has lasting peers.
    pub(crate) fn records_peers(dir: &Path, identity: &Identity) -> bool {
        read_register(dir).is_ok_and(|register| register.has_lasting_peer(identity))
    }

    /// Returns the nodes that have got a name and are not ephemeral, if the directory has a readable register.
    pub fn lasting_nodes(dir: &Path) -> Option<Vec<NodeId>> {
        let register = read_register(dir).ok()?;
        Some(register.lasting_nodes().cloned().collect())
    }

    /// Reads the authority and its register.
    pub fn open(dir: &Path) -> Result<Self, IssuerError> {
        let lock = files::lock(dir)?;
        let (authority, revoked) = read_authority(dir)?;
        Ok(Self {
            dir: dir.to_owned(),
            authority,
            revoked,
            register: read_register(dir)?,
            node: None,
            _lock: lock,
        })
    }

    pub(super) fn of_node(node: &Node, dir: &Path) -> Result<Self, IssuerError> {
        Ok(Self {
            node: Some(node.clone()),
            ..Self::open(dir)?
        })
    }

    /// Makes a token that lasts this long.
    pub fn token(&mut self, offer: Offer, valid_for: Duration) -> Result<Token, IssuerError> {
        let token = Token::create(self.authority.certificate_pem())?;
        let seconds = valid_for.as_secs();
        self.decide(|register, facts| register.add_token(token.secret, offer, seconds, facts))?;
        self.store()?;
        Ok(token)
    }

    /// Makes a token for up to `nodes_max` short-lived machines at a time. Their certificates last for
    /// `lease`, and a name is free again when its last certificate has expired.
    pub fn ephemeral_token(
        &mut self,
        nodes_max: usize,
        lease: Duration,
        valid_for: Duration,
    ) -> Result<Token, IssuerError> {
        let token = Token::create(self.authority.certificate_pem())?;
        let seconds = valid_for.as_secs();
        self.decide(|register, facts| {
            register.add_ephemeral_token(token.secret, nodes_max, lease.as_secs(), seconds, facts);
        })?;
        self.store()?;
        Ok(token)
    }

    /// Ends all tokens.
    pub fn cancel_tokens(&mut self) -> Result<(), IssuerError> {
        self.register.cancel_tokens();
        self.store()
    }

    /// Returns a certificate for the node that runs from this directory, as PEM.
    pub fn certify_own(
        &mut self,
        node: &NodeId,
        NodeKey(key): NodeKey,
    ) -> Result<String, IssuerError> {
        let certificate = self.assign(node, key)?;
        self.store()?;
        Ok(certificate)
    }

    /// Gives a name to a key, and returns its certificate. The caller stores the register.
    pub(super) fn assign(&mut self, node: &NodeId, key: PublicKey) -> Result<String, IssuerError> {
        let not_before = self.decide(|_, facts| facts.beginning(node))?;
        self.register.assign(node, Some(key), not_before);
        self.sign(node, key, not_before)
    }

    /// Records a certificate that was made by hand, so that no token takes its name.
    pub fn reserve(&mut self, node: &NodeId, validity: Validity) -> Result<(), IssuerError> {
        let not_before = validity.not_before().as_secs();
        self.decide(|register, _| register.assign(node, None, not_before))?;
        self.store()
    }

    /// Answers a joining node, and returns its name. Fails with a [`Refusal`] if it may not join.
    pub(super) fn admit(&mut self, request: &Request) -> anyhow::Result<(NodeId, Welcome)> {
        let (node, not_before) =
            self.decide(|register, facts| register.admit(request, facts))??;
        let mut live: Vec<_> = self.node.iter().flat_map(Node::nodes).collect();
        live.retain(|summary| summary.live);
        live.sort_by_key(|summary| {
            (
                !summary.is_self,
                self.register.lease(&summary.run.node).is_some(),
            )
        });
        let revoked = self.revoked.as_ref().map(RevocationList::as_bytes);
        let welcome = Welcome {
            ca: self.authority.certificate_pem().to_owned(),
            certificate: self.sign(&node, request.key, not_before)?,
            revoked: revoked.unwrap_or_default().to_vec(),
            seeds: live.iter().take(SEEDS).map(|live| live.run.addr).collect(),
        };
        self.store()?;
        Ok((node, welcome))
    }

    /// Returns the next certificate of a member. Fails with a [`Refusal`] if it gets none.
    ///
    /// The member's `present` certificate stands in for a register that is older than its join.
    pub(super) fn renew(&mut self, node: &NodeId, present: &[u8]) -> anyhow::Result<String> {
        if let Some(shown) = self.authority.read_renewable(present)
            && shown.node == *node
            && !shown.validity.is_over(SystemNet.unix_time())
        {
            let not_before = shown.validity.not_before().as_secs();
            let lease = shown.lease.map(|lease| Lease {
                seconds: lease.as_secs(),
                ends: shown.validity.not_after().as_secs(),
            });
            let key = Hex(shown.public_key);
            if self.decide(|register, _| register.adopt(node, key, not_before, lease))? {
                self.store()?;
            }
        }
        let lease = self.register.lease(node);
        let (key, not_before) = self.decide(|register, facts| register.renew(node, facts))??;
        if self.register.lease(node) != lease {
            self.store()?;
        }
        Ok(self.sign(node, key, not_before)?)
    }

    /// Runs one step for a running node, on a thread that may block. Logs failures other than refusals.
    pub(super) async fn run<T: Send + 'static>(
        node: &Node,
        dir: &Path,
        step: impl FnOnce(&mut Self) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, Refusal> {
        let node = node.clone();
        let dir = dir.to_owned();
        let done = spawn_blocking(move || step(&mut Self::of_node(&node, &dir)?));
        let done = done.await.map_err(|_| Refusal::Unavailable)?;
        done.map_err(|error| {
            error.downcast().unwrap_or_else(|error| {
                warn!("cannot issue a certificate: {error:#}");
                Refusal::Unavailable
            })
        })
    }

    fn decide<T>(
        &mut self,
        decide: impl FnOnce(&mut Register, &Facts) -> T,
    ) -> Result<T, IssuerError> {
        let facts = self.facts()?;
        self.register.apply_revocations(&facts);
        Ok(decide(&mut self.register, &facts))
    }

    pub(super) fn facts(&self) -> Result<Facts, IssuerError> {
        let now = SystemNet.unix_time();
        let heard = self.node.as_ref().and_then(Node::revocations);
        let heard = heard.map(Revocations::lists).unwrap_or_default();
        let lists = self.revoked.iter().chain(&heard);
        let mut revoked = BTreeMap::new();
        for (node, at) in lists.flat_map(RevocationList::entries) {
            let latest = revoked.entry(node.clone()).or_default();
            *latest = at.as_secs().max(*latest);
        }
        let members = self.node.iter().flat_map(Node::nodes);
        let not_before = Validity::starting(now, Duration::ZERO)?.not_before();
        Ok(Facts {
            now: now.as_secs(),
            not_before: not_before.as_secs(),
            revoked,
            members: members
                .map(|member| (member.run.node, member.live))
                .collect(),
        })
    }

    /// Returns the newest policy of this authority that the running node knows.
    pub(super) fn own_policy(&self) -> Option<SignedPolicy> {
        let mut known = self.node.as_ref()?.policies()?.lists().into_iter();
        known.find(|policy| Some(*policy.authority()) == self.authority.public_key())
    }

    fn sign(&self, node: &NodeId, key: PublicKey, not_before: u64) -> Result<String, IssuerError> {
        let not_before = Duration::from_secs(not_before);
        if let Some(Lease { seconds, ends }) = self.register.lease(node) {
            let validity = Validity::between(not_before, Duration::from_secs(ends))?;
            let lease = Duration::from_secs(seconds);
            return Ok(self.authority.issue_leased(node, key.0, validity, lease)?);
        }
        let valid_for = Duration::from_secs(self.register.valid_seconds);
        let not_after = SystemNet.unix_time().saturating_add(valid_for);
        let validity = Validity::between(not_before, not_after)?;
        Ok(self.authority.issue_renewable(node, key.0, validity)?)
    }

    fn store(&self) -> Result<(), IssuerError> {
        store(&self.dir, &self.register, true)
    }
}

/// Reads the authority anew for each use, so that the operator can take its key away and bring it
/// back while the node runs.
pub(super) fn read_authority(
    dir: &Path,
) -> Result<(Authority, Option<RevocationList>), IssuerError> {
    let key = dir.join(CA_KEY);
    if !key.exists() {
        return Err(IssuerError::KeyMissing(key));
    }
    Ok(files::read_authority(dir)?)
}

fn read_register(dir: &Path) -> Result<Register, FileError> {
    let path = dir.join(Issuer::FILE);
    let register = fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
    register.map_err(|error| FileError::Read(path, error))
}

fn store(dir: &Path, register: &Register, force: bool) -> Result<(), IssuerError> {
    let json = register.to_json();
    Ok(files::write(dir, &[(Issuer::FILE, &json, PUBLIC)], force)?)
}

/// How many seeds a joining node gets. With several it can restart while the issuer is down.
const SEEDS: usize = 3;
