use std::time::Duration;

use crate::documents::{Document, DocumentWatch, Documents};
use crate::{AuthorityKey, ClusterName, Identity, NodeId, RevocationList};

/// The revocations that a node knows: the newest list of each authority that it trusts.
pub type Revocations = Documents<RevocationList>;

/// Reports changes of [`Revocations`].
pub type RevocationWatch = DocumentWatch;

impl Revocations {
    /// Returns whether a certificate of `node` that begins at `not_before`, since the
    /// Unix epoch, is void.
    pub fn is_revoked(&self, node: &NodeId, not_before: Duration) -> bool {
        let at = self.revoked_at(node);
        at.is_some_and(|at| not_before <= at)
    }

    /// Returns when `node` was last revoked, since the Unix epoch. Certificates that begin at that
    /// time or earlier are void.
    pub fn revoked_at(&self, node: &NodeId) -> Option<Duration> {
        let lists = self.lists().into_iter();
        lists.filter_map(|list| list.revoked_at(node)).max()
    }
}

impl Document for RevocationList {
    const KIND: &str = "revocation list";
    const FILE: &str = Self::FILE;

    fn authority(&self) -> &AuthorityKey {
        self.authority()
    }

    fn cluster(&self) -> &ClusterName {
        self.cluster()
    }

    fn sequence(&self) -> u64 {
        self.sequence()
    }

    fn as_bytes(&self) -> &[u8] {
        self.as_bytes()
    }

    fn of(identity: &Identity) -> &[Self] {
        identity.revoked()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::test_fixtures::{NOW, authority, identity};
    use crate::{Authority, LearnOutcome};

    fn revoke(
        authority: &Authority,
        before: Option<&RevocationList>,
        node: &str,
    ) -> RevocationList {
        authority
            .revoke(before, &node.parse().unwrap(), NOW)
            .unwrap()
    }

    #[test]
    fn revocation_voids_earlier_certificates_but_not_later_ones() {
        let authority = authority("c");
        let revocations = Revocations::new(&identity(&[&authority]));
        let is_revoked = |node: &str, at| revocations.is_revoked(&node.parse().unwrap(), at);
        assert!(!is_revoked("n2", NOW));
        let list = revoke(&authority, None, "n2");
        assert_eq!(revocations.learn(&list), Ok(LearnOutcome::New));
        assert!(is_revoked("n2", Duration::ZERO) && is_revoked("n2", NOW));
        assert!(!is_revoked("n2", NOW + Duration::from_secs(1)));
        assert!(!is_revoked("n3", NOW));
    }

    #[test]
    fn only_a_newer_list_of_a_trusted_authority_changes_anything() {
        let (ours, theirs) = (authority("c"), authority("c"));
        let revocations = Revocations::new(&identity(&[&ours]));
        let mut watch = revocations.watch();
        let first = revoke(&ours, None, "n2");
        let second = revoke(&ours, Some(&first), "n3");
        let twin = revoke(&ours, Some(&first), "n4");
        let learn = |list: &RevocationList| revocations.learn(list).unwrap();
        assert_eq!(learn(&revoke(&theirs, None, "n5")), LearnOutcome::Stranger);
        assert!(!watch.has_changed());
        assert_eq!(learn(&second), LearnOutcome::New);
        assert!(watch.has_changed() && !watch.has_changed());
        assert_eq!(learn(&first), LearnOutcome::Known);
        assert_eq!(learn(&second), LearnOutcome::Known);
        assert!(revocations.is_known(second.as_bytes()));
        assert!(!watch.has_changed());
        let is_newer = twin.is_newer_than(&second);
        let expected = if is_newer {
            LearnOutcome::Conflict
        } else {
            LearnOutcome::Known
        };
        assert_eq!(learn(&twin), expected);
    }

    #[test]
    fn the_list_of_another_cluster_is_an_error() {
        let ours = authority("c");
        let revocations = Revocations::new(&identity(&[&ours]));
        // One authority key that serves two clusters.
        let key = ours.public_key().unwrap();
        let other = "other".parse().unwrap();
        let list = RevocationList::signed(key, &other, 1, BTreeMap::new(), |m| ours.sign(m));
        let refused = revocations.learn(&list.unwrap()).unwrap_err();
        assert_eq!(refused.listed, other);
    }

    #[test]
    fn revocation_lists_are_dropped_with_their_authority() {
        let (old, new) = (authority("c"), authority("c"));
        let revocations = Revocations::new(&identity(&[&old, &new]));
        let lists = [revoke(&old, None, "n2"), revoke(&new, None, "n3")];
        for list in &lists {
            assert_eq!(revocations.learn(list), Ok(LearnOutcome::New));
        }
        let is_revoked = |node: &str| revocations.is_revoked(&node.parse().unwrap(), NOW);
        assert!(is_revoked("n2") && is_revoked("n3"));
        revocations.trust(&identity(&[&new]));
        assert!(!is_revoked("n2") && is_revoked("n3"));
        assert_eq!(revocations.lists(), [lists[1].clone()]);
        revocations.trust(
            &identity(&[&old])
                .with_revoked(vec![lists[0].clone()])
                .unwrap(),
        );
        assert!(is_revoked("n2") && !is_revoked("n3"));
    }
}
