//! Decides who gets a certificate. It has no files, clock or keys of its own. Times are seconds
//! since the Unix epoch.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use tidings::{Identity, NodeId};

use super::hex::{Hex, PublicKey};
use super::messages::{Refusal, Request};
use super::token::{Secret, sha256};

/// The tokens and names that an authority has given out. Only the operator's tokens make it grow,
/// each by at most the number of nodes that it admits, plus the departed nodes that gossip remembers.
#[derive(Serialize, Deserialize)]
pub(super) struct Register {
    /// How long certificates last.
    pub(super) valid_seconds: u64,
    /// By the hash of the secret, so that a reader of the register cannot join.
    tokens: BTreeMap<Hex<32>, Grant>,
    /// The stored file lists them apart from `tokens`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ephemeral_tokens: BTreeMap<Hex<32>, EphemeralGrant>,
    nodes: BTreeMap<NodeId, Holder>,
    /// The holders that are known only by their certificates, which a thief of the authority's key can make too.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) adopted: BTreeSet<NodeId>,
}

/// The nodes that a token admits.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Offer {
    /// The node with this name.
    Node(NodeId),
    /// This many nodes, with names that nobody has had.
    Count(usize),
}

#[derive(Serialize, Deserialize)]
struct Grant {
    offer: Offer,
    created: u64,
    expires: u64,
    /// The revocation of the offered name that preceded the token. The name may return from it.
    after_revocation: Option<u64>,
    used_by: BTreeSet<NodeId>,
}

/// A token that leases names to short-lived machines.
#[derive(Serialize, Deserialize)]
struct EphemeralGrant {
    /// How many of its nodes may hold a name at a time.
    nodes_max: usize,
    lease_seconds: u64,
    expires: u64,
    /// The revocations that preceded the token, and so do not end it.
    revoked_before: BTreeMap<NodeId, u64>,
    is_known_to_revoked: bool,
    /// Its nodes that still hold their names.
    used_by: BTreeSet<NodeId>,
}

/// The newest holder of a name.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Holder {
    /// None for a certificate that was made by hand.
    key: Option<PublicKey>,
    /// The beginning of all its certificates. Renewal keeps it, so every later revocation of the
    /// name covers all of them, even one that the issuer has not heard of.
    not_before: u64,
    /// None if it holds the name permanently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lease: Option<Lease>,
}

/// The time for which an ephemeral node holds its name.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lease {
    /// How long each certificate lasts.
    pub(super) seconds: u64,
    /// No certificate of the holder is valid after this time.
    pub(super) ends: u64,
}

/// The facts outside the register on which a decision depends.
pub(super) struct Facts {
    pub(super) now: u64,
    /// The beginning of a new certificate.
    pub(super) not_before: u64,
    pub(super) revoked: BTreeMap<NodeId, u64>,
    /// The nodes that the cluster knows, whoever has certified them, and whether each is live.
    pub(super) members: BTreeMap<NodeId, bool>,
}

impl Register {
    pub(super) fn new(valid_for: Duration) -> Self {
        Self {
            valid_seconds: valid_for.as_secs(),
            tokens: BTreeMap::new(),
            ephemeral_tokens: BTreeMap::new(),
            nodes: BTreeMap::new(),
            adopted: BTreeSet::new(),
        }
    }

    pub(super) fn add_token(&mut self, secret: Secret, offer: Offer, seconds: u64, facts: &Facts) {
        self.forget_old_tokens(facts.now);
        let grant = Grant {
            after_revocation: match &offer {
                Offer::Node(node) => facts.revoked_at(node),
                Offer::Count(_) => None,
            },
            offer,
            created: facts.now,
            expires: facts.now.saturating_add(seconds),
            used_by: BTreeSet::new(),
        };
        self.tokens.insert(Hex(sha256(&secret.0)), grant);
    }

    pub(super) fn add_ephemeral_token(
        &mut self,
        secret: Secret,
        nodes_max: usize,
        lease_seconds: u64,
        seconds: u64,
        facts: &Facts,
    ) {
        self.forget_old_tokens(facts.now);
        let grant = EphemeralGrant {
            nodes_max,
            lease_seconds: lease_seconds.min(self.valid_seconds),
            expires: facts.now.saturating_add(seconds),
            revoked_before: facts.revoked.clone(),
            is_known_to_revoked: false,
            used_by: BTreeSet::new(),
        };
        self.ephemeral_tokens.insert(Hex(sha256(&secret.0)), grant);
    }

    fn forget_old_tokens(&mut self, now: u64) {
        let is_recent = |expires| now.saturating_sub(expires) < EXPIRED_KEPT;
        self.tokens.retain(|_, grant| is_recent(grant.expires));
        self.ephemeral_tokens
            .retain(|_, grant| is_recent(grant.expires));
    }

    /// Invalidates the ephemeral tokens that a revoked node may know. The register forgets which
    /// ephemeral nodes have used a token, so it can rule out only permanent nodes. Call this before
    /// each change, because the revoked name may get a permanent holder.
    pub(super) fn apply_revocations(&mut self, facts: &Facts) {
        for (node, at) in &facts.revoked {
            let is_permanent = self
                .nodes
                .get(node)
                .is_some_and(|holder| holder.lease.is_none());
            for grant in self.ephemeral_tokens.values_mut() {
                let is_new = grant.revoked_before.get(node) < Some(at);
                grant.is_known_to_revoked |=
                    is_new && (!is_permanent || grant.used_by.contains(node));
            }
        }
    }

    pub(super) fn cancel_tokens(&mut self) {
        self.ephemeral_tokens.clear();
        self.tokens.clear();
    }

    /// Gives a name to a holder that the operator has chosen.
    pub(super) fn assign(&mut self, node: &NodeId, key: Option<PublicKey>, not_before: u64) {
        self.nodes.insert(
            node.clone(),
            Holder {
                key,
                not_before,
                lease: None,
            },
        );
    }

    /// Records a holder that is missing from the register, unless the register has a certificate
    /// for that name that is at least as new. Returns whether the register has changed.
    pub(super) fn adopt(
        &mut self,
        node: &NodeId,
        key: PublicKey,
        not_before: u64,
        lease: Option<Lease>,
    ) -> bool {
        let known = self.nodes.get(node);
        let is_newer = known.is_none_or(|known| known.not_before < not_before);
        if is_newer {
            self.adopted.insert(node.clone());
            self.nodes.insert(
                node.clone(),
                Holder {
                    key: Some(key),
                    not_before,
                    lease,
                },
            );
        }
        is_newer
    }

    /// Spends a use of the token, and returns the name and the beginning of its certificate. A
    /// repeated request gets the same result for free, because its answer may have been lost.
    pub(super) fn admit(
        &mut self,
        request: &Request,
        facts: &Facts,
    ) -> Result<(NodeId, u64), Refusal> {
        self.release_names(facts);
        let hash = Hex(sha256(&request.secret.0));
        if let Some(grant) = self.ephemeral_tokens.get_mut(&hash) {
            return grant.admit(request, &mut self.nodes, facts);
        }
        let grant = self.tokens.get_mut(&hash).ok_or(Refusal::UnknownToken)?;
        if facts.now > grant.expires {
            return Err(Refusal::Expired);
        }
        let is_revoked_since = |node| facts.revoked_at(node) >= Some(grant.created);
        let (node, uses_max) = match &grant.offer {
            Offer::Node(node) if request.is_chosen && request.node != *node => {
                return Err(Refusal::OtherName(node.clone()));
            }
            Offer::Node(node) => (node.clone(), 1),
            Offer::Count(_) if grant.used_by.iter().any(is_revoked_since) => {
                return Err(Refusal::KnownToRevoked);
            }
            Offer::Count(count) => (request.node.clone(), *count),
        };
        let holder = self.nodes.get(&node);
        let is_same_key = holder.is_some_and(|holder| holder.key == Some(request.key));
        let is_repeated = is_same_key && grant.used_by.contains(&node);
        if !is_repeated && grant.used_by.len() >= uses_max {
            return Err(Refusal::UsedUp);
        }
        // A register restored from a backup may lack a member. If that member is stopped, the
        // operator may let it rejoin with a token for its name.
        let is_returning = matches!(grant.offer, Offer::Node(_))
            && holder.is_none()
            && facts.members.get(&node) == Some(&false);
        let not_before = match claim(&node, request.key, holder, grant.after_revocation, facts) {
            Err(Refusal::Taken(_)) if is_returning => facts.beginning(&node),
            claimed => claimed?,
        };
        grant.used_by.insert(node.clone());
        self.assign(&node, Some(request.key), not_before);
        Ok((node, not_before))
    }

    /// Frees the places of lapsed holders in their tokens, and forgets the holders. One that the cluster
    /// still remembers stays, because a member without a record counts as permanent. A revoked one
    /// stays so that its key cannot return.
    fn release_names(&mut self, facts: &Facts) {
        self.nodes.retain(|node, holder| {
            if !holder.has_lapsed(node, facts) {
                return true;
            }
            for grant in self.ephemeral_tokens.values_mut() {
                grant.used_by.remove(node);
            }
            facts.members.contains_key(node) || facts.revoked.contains_key(node)
        });
    }

    /// Returns the key and the beginning of the next certificate of a member, and extends its lease.
    pub(super) fn renew(
        &mut self,
        node: &NodeId,
        facts: &Facts,
    ) -> Result<(PublicKey, u64), Refusal> {
        let holder = self.nodes.get_mut(node).ok_or(Refusal::NotByToken)?;
        if holder.is_revoked(facts.revoked_at(node)) {
            return Err(Refusal::Revoked(node.clone()));
        }
        holder.lease = holder.lease.map(|lease| lease.extended(facts.now));
        Ok((holder.key.ok_or(Refusal::NotByToken)?, holder.not_before))
    }

    pub(super) fn lease(&self, node: &NodeId) -> Option<Lease> {
        self.nodes.get(node)?.lease
    }

    /// Returns whether the node has a key that may be certified again.
    pub(super) fn has_key(&self, node: &NodeId, facts: &Facts) -> bool {
        let holder = self.nodes.get(node);
        holder.is_some_and(|holder| {
            holder.key.is_some() && !holder.is_revoked(facts.revoked_at(node))
        })
    }

    /// Returns whether another node has joined, and is neither ephemeral nor revoked.
    pub(super) fn has_lasting_peer(&self, identity: &Identity) -> bool {
        self.nodes.iter().any(|(node, holder)| {
            let lists = identity.revoked().iter();
            let revoked_at = lists.filter_map(|list| list.revoked_at(node)).max();
            node != identity.name()
                && holder.key.is_some()
                && holder.lease.is_none()
                && !holder.is_revoked(revoked_at.map(|at| at.as_secs()))
        })
    }

    pub(super) fn lasting_nodes(&self) -> impl Iterator<Item = &NodeId> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|(node, holder)| holder.lease.is_none().then_some(node))
    }

    /// Returns the nodes that belong to the cluster, whether or not they run.
    pub(super) fn admitted<'a>(&'a self, facts: &'a Facts) -> BTreeSet<&'a NodeId> {
        let is_admitted = |node: &&NodeId| match self.nodes.get(*node) {
            _ if facts.members.get(*node) == Some(&true) => true,
            Some(holder) => {
                !holder.is_revoked(facts.revoked_at(node)) && !holder.has_lapsed(node, facts)
            }
            None => facts.revoked_at(node).is_none(),
        };
        self.nodes
            .keys()
            .chain(facts.members.keys())
            .filter(is_admitted)
            .collect()
    }

    /// Forgets the holder that a revocation covers, before the revocation itself is forgotten.
    pub(super) fn forget_revoked(&mut self, node: &NodeId, revoked_at: u64) {
        if self
            .nodes
            .get(node)
            .is_some_and(|holder| holder.is_revoked(Some(revoked_at)))
        {
            self.nodes.remove(node);
        }
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("names and numbers always serialise")
    }
}

impl EphemeralGrant {
    fn admit(
        &mut self,
        request: &Request,
        nodes: &mut BTreeMap<NodeId, Holder>,
        facts: &Facts,
    ) -> Result<(NodeId, u64), Refusal> {
        if facts.now > self.expires {
            return Err(Refusal::Expired);
        }
        if self.is_known_to_revoked {
            return Err(Refusal::KnownToRevoked);
        }
        let key = Some(request.key);
        let own_record = |node: &NodeId| nodes.get(node).filter(|holder| holder.key == key);
        let claim = |node: &NodeId| claim(node, request.key, nodes.get(node), None, facts);
        let is_unavailable = own_record(&request.node).is_none() && claim(&request.node).is_err();
        let node = with_suffix(&request.node, request.key)
            .filter(|suffixed| {
                !request.is_chosen && (is_unavailable || own_record(suffixed).is_some())
            })
            .unwrap_or_else(|| request.node.clone());
        let not_before = claim(&node)?;
        if !self.used_by.contains(&node) && self.used_by.len() >= self.nodes_max {
            return Err(Refusal::UsedUp);
        }
        // Keys are public, so a request must never shorten the time for which a key holds its name.
        let first = Lease {
            seconds: self.lease_seconds,
            ends: 0,
        };
        let lease = own_record(&node).map_or(Some(first), |holder| holder.lease);
        let lease = lease.map(|lease| lease.extended(facts.now));
        nodes.insert(
            node.clone(),
            Holder {
                key,
                not_before,
                lease,
            },
        );
        self.used_by.insert(node.clone());
        Ok((node, not_before))
    }
}

/// Returns the beginning of a certificate for this name and key, if the key may have the name.
fn claim(
    node: &NodeId,
    key: PublicKey,
    holder: Option<&Holder>,
    after_revocation: Option<u64>,
    facts: &Facts,
) -> Result<u64, Refusal> {
    let is_same_key = holder.is_some_and(|holder| holder.key == Some(key));
    let revoked_at = facts.revoked_at(node);
    match (
        holder.filter(|holder| !holder.is_revoked(revoked_at)),
        revoked_at,
    ) {
        (Some(holder), _) if is_same_key => Ok(holder.not_before),
        (Some(holder), _) if !holder.has_lapsed(node, facts) => Err(Refusal::Taken(node.clone())),
        (None, None) if facts.members.contains_key(node) => Err(Refusal::Taken(node.clone())),
        (None, Some(_)) if after_revocation != revoked_at => Err(Refusal::Revoked(node.clone())),
        (None, Some(_)) if is_same_key => Err(Refusal::RevokedKey),
        _ => Ok(facts.beginning(node)),
    }
}

impl Holder {
    /// A live node keeps its name, because a restored register may have missed its renewals.
    fn has_lapsed(&self, node: &NodeId, facts: &Facts) -> bool {
        self.lease.is_some_and(|lease| lease.ends < facts.now)
            && facts.members.get(node) != Some(&true)
    }

    fn is_revoked(&self, revoked_at: Option<u64>) -> bool {
        revoked_at.is_some_and(|at| self.not_before <= at)
    }
}

impl Lease {
    fn extended(self, now: u64) -> Self {
        let ends = self.ends.max(now.saturating_add(self.seconds));
        Self { ends, ..self }
    }
}

/// Returns a name with a suffix from the key, so that a repeated request gets the same one.
fn with_suffix(node: &NodeId, key: PublicKey) -> Option<NodeId> {
    let suffix = HEXLOWER.encode(&key.0[..4]);
    // A name has at most 63 characters.
    format!("{:.54}-{suffix}", node.as_str()).parse().ok()
}

impl Facts {
    fn revoked_at(&self, node: &NodeId) -> Option<u64> {
        self.revoked.get(node).copied()
    }

    /// Returns the beginning of a new certificate that no past revocation covers.
    pub(super) fn beginning(&self, node: &NodeId) -> u64 {
        let after = self.revoked_at(node).map_or(0, |at| at.saturating_add(1));
        self.not_before.max(after)
    }
}

/// How long the register remembers an expired token, to name the reason of its refusal.
const EXPIRED_KEPT: u64 = 86_400;
