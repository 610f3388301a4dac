//! Decides who gets a certificate. It has no files, clock or keys of its own. Times are seconds
//! since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::NodeId;

use super::hex::{Hex, PublicKey};
use super::messages::{Refusal, Request};
use super::token::{Secret, sha256};

/// The tokens and names that an authority has given out. Only the operator's tokens make it grow.
#[derive(Serialize, Deserialize)]
pub(super) struct Ledger {
    /// How long certificates last.
    pub(super) valid_seconds: u64,
    /// By the hash of the secret, so that a reader of the ledger cannot join.
    tokens: BTreeMap<Hex<32>, Grant>,
    nodes: BTreeMap<NodeId, Holder>,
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

/// The newest holder of a name.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Holder {
    /// None for a certificate that was made by hand.
    key: Option<PublicKey>,
    /// The beginning of all its certificates. Renewal keeps it, so every later revocation of the
    /// name covers all of them, even one that the issuer has not heard of.
    not_before: u64,
}

/// The facts outside the ledger on which a decision depends.
pub(super) struct Facts<'a> {
    pub(super) now: u64,
    /// The beginning of a new certificate.
    pub(super) not_before: u64,
    pub(super) revoked_at: &'a dyn Fn(&NodeId) -> Option<u64>,
    /// Whether the cluster has a node of this name, whoever has certified it.
    pub(super) is_member: &'a dyn Fn(&NodeId) -> bool,
}

impl Ledger {
    pub(super) fn new(valid_for: Duration) -> Self {
        Self {
            valid_seconds: valid_for.as_secs(),
            tokens: BTreeMap::new(),
            nodes: BTreeMap::new(),
        }
    }

    pub(super) fn add_token(&mut self, secret: Secret, offer: Offer, seconds: u64, facts: &Facts) {
        let is_recent = |grant: &Grant| facts.now.saturating_sub(grant.expires) < EXPIRED_KEPT;
        self.tokens.retain(|_, grant| is_recent(grant));
        let grant = Grant {
            after_revocation: match &offer {
                Offer::Node(node) => (facts.revoked_at)(node),
                Offer::Count(_) => None,
            },
            offer,
            created: facts.now,
            expires: facts.now.saturating_add(seconds),
            used_by: BTreeSet::new(),
        };
        self.tokens.insert(Hex(sha256(&secret.0)), grant);
    }

    pub(super) fn cancel_tokens(&mut self) {
        self.tokens.clear();
    }

    /// Gives a name to a holder that the operator has chosen.
    pub(super) fn assign(&mut self, node: &NodeId, key: Option<PublicKey>, not_before: u64) {
        self.nodes.insert(node.clone(), Holder { key, not_before });
    }

    /// Records a holder that the ledger has missed, unless it knows one that is as new. Returns
    /// whether the ledger has changed.
    pub(super) fn adopt(&mut self, node: &NodeId, key: PublicKey, not_before: u64) -> bool {
        let known = self.nodes.get(node);
        let is_newer = known.is_none_or(|known| known.not_before < not_before);
        if is_newer {
            self.assign(node, Some(key), not_before);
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
        let grant = self.tokens.get_mut(&Hex(sha256(&request.secret.0)));
        let grant = grant.ok_or(Refusal::UnknownToken)?;
        if facts.now > grant.expires {
            return Err(Refusal::Expired);
        }
        let is_revoked_since = |node| (facts.revoked_at)(node) >= Some(grant.created);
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
        let revoked_at = (facts.revoked_at)(&node);
        let holder = holder.filter(|holder| !holder.is_revoked(revoked_at));
        let not_before = match (holder, revoked_at) {
            (Some(holder), _) if is_same_key => holder.not_before,
            (Some(_), _) => return Err(Refusal::Taken(node)),
            (None, None) if (facts.is_member)(&node) => return Err(Refusal::Taken(node)),
            (None, Some(_)) if grant.after_revocation != revoked_at => {
                return Err(Refusal::Revoked(node));
            }
            (None, Some(_)) if is_same_key => return Err(Refusal::RevokedKey),
            (None, _) => facts.beginning(&node),
        };
        grant.used_by.insert(node.clone());
        self.assign(&node, Some(request.key), not_before);
        Ok((node, not_before))
    }

    /// Returns the key and the beginning of the next certificate of a member.
    pub(super) fn renew(&self, node: &NodeId, facts: &Facts) -> Result<(PublicKey, u64), Refusal> {
        let holder = self.nodes.get(node).ok_or(Refusal::NotByToken)?;
        if holder.is_revoked((facts.revoked_at)(node)) {
            return Err(Refusal::Revoked(node.clone()));
        }
        Ok((holder.key.ok_or(Refusal::NotByToken)?, holder.not_before))
    }
}

impl Holder {
    fn is_revoked(&self, revoked_at: Option<u64>) -> bool {
        revoked_at.is_some_and(|at| self.not_before <= at)
    }
}

impl Facts<'_> {
    /// Returns the beginning of a new certificate that no past revocation covers.
    pub(super) fn beginning(&self, node: &NodeId) -> u64 {
        let after = (self.revoked_at)(node).map_or(0, |at| at.saturating_add(1));
        self.not_before.max(after)
    }
}

/// How long the ledger remembers an expired token, to name the reason of its refusal.
const EXPIRED_KEPT: u64 = 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    /// A ledger in a cluster whose only other member is `old`. Bytes stand for secrets and keys.
    struct World {
        ledger: Ledger,
        now: u64,
        revoked: BTreeMap<NodeId, u64>,
    }

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    impl World {
        fn new() -> Self {
            Self {
                ledger: Ledger::new(Duration::ZERO),
                now: 1_000,
                revoked: BTreeMap::new(),
            }
        }

        fn with<T>(&mut self, step: impl FnOnce(&mut Ledger, &Facts) -> T) -> T {
            let facts = Facts {
                now: self.now,
                not_before: self.now - 100,
                revoked_at: &|node| self.revoked.get(node).copied(),
                is_member: &|node| node.as_str() == "old",
            };
            step(&mut self.ledger, &facts)
        }

        fn token(&mut self, secret: u8, offer: Offer) {
            self.with(|ledger, facts| ledger.add_token(Hex([secret; 16]), offer, 60, facts));
        }

        fn join(&mut self, secret: u8, node: &str, key: u8) -> Result<u64, Refusal> {
            let request = Request {
                secret: Hex([secret; 16]),
                key: Hex([key; 32]),
                node: id(node),
                is_chosen: true,
            };
            self.with(|ledger, facts| Ok(ledger.admit(&request, facts)?.1))
        }

        fn renew(&mut self, node: &str) -> Result<u64, Refusal> {
            self.with(|ledger, facts| Ok(ledger.renew(&id(node), facts)?.1))
        }
    }

    #[test]
    fn refusals_and_repeated_requests_spend_no_use() {
        let mut world = World::new();
        world.token(1, Offer::Count(2));
        assert_eq!(world.join(9, "a", 1), Err(Refusal::UnknownToken));
        assert_eq!(world.join(1, "a", 1), Ok(900));
        world.now += 5;
        assert_eq!(world.join(1, "a", 2), Err(Refusal::Taken(id("a"))));
        assert_eq!(world.join(1, "old", 2), Err(Refusal::Taken(id("old"))));
        assert_eq!(world.join(1, "b", 2), Ok(905));
        assert_eq!(world.join(1, "c", 3), Err(Refusal::UsedUp));
        assert_eq!(world.join(1, "a", 1), Ok(900));
        world.now += 56;
        assert_eq!(world.join(1, "a", 1), Err(Refusal::Expired));
    }

    #[test]
    fn only_a_later_token_for_its_name_lets_a_revoked_node_return() {
        let mut world = World::new();
        world.token(1, Offer::Count(9));
        world.token(2, Offer::Node(id("a")));
        world.join(1, "a", 1).unwrap();
        world.revoked.insert(id("a"), world.now);
        world.token(3, Offer::Count(9));
        world.token(4, Offer::Node(id("a")));
        assert_eq!(world.join(1, "b", 2), Err(Refusal::KnownToRevoked));
        assert_eq!(world.join(2, "a", 2), Err(Refusal::Revoked(id("a"))));
        assert_eq!(world.join(3, "a", 2), Err(Refusal::Revoked(id("a"))));
        assert_eq!(world.join(4, "a", 1), Err(Refusal::RevokedKey));
        assert_eq!(world.join(4, "a", 2), Ok(1_001));
        assert_eq!(world.renew("a"), Ok(1_001));
    }

    #[test]
    fn renewal_never_escapes_a_revocation() {
        let mut world = World::new();
        world.token(1, Offer::Count(1));
        world.join(1, "a", 1).unwrap();
        world.now = 9_000;
        assert_eq!(world.renew("a"), Ok(900), "the beginning stays");
        world.revoked.insert(id("a"), 2_000);
        assert_eq!(world.renew("a"), Err(Refusal::Revoked(id("a"))));
        assert_eq!(world.renew("old"), Err(Refusal::NotByToken));
    }

    #[test]
    fn the_ledger_holds_no_secret_and_forgets_old_tokens() {
        let mut world = World::new();
        world.token(0xab, Offer::Count(1));
        let stored = serde_json::to_string(&world.ledger).unwrap();
        assert!(!stored.contains("abababab"), "{stored}");
        world.now += 60 + EXPIRED_KEPT;
        world.token(2, Offer::Count(1));
        assert_eq!(world.ledger.tokens.len(), 1);
    }
}
