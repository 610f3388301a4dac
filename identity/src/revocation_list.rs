//! The revocation list of an authority, and its format in files and on the wire.
//!
//! A list consists of these fields, with integers in big endian:
//!
//! - the 15 bytes `tidings-revoked` and the format number 1 in one byte
//! - the authority's public key, 32 bytes
//! - the length of the cluster's name in one byte, and the name
//! - the sequence number, 8 bytes
//! - the number of entries, 2 bytes
//! - the entries, sorted by node name without duplicates: the length of the name in one byte, the
//!   name, and the time of the revocation in seconds since the Unix epoch, 8 bytes
//! - the authority's Ed25519 signature of everything before it, 64 bytes

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::authority_key::AuthorityKey;
use crate::{CLUSTER_NAME_BYTES_MAX, ClusterName, LABEL_BYTES_MAX, NameError, NodeId};

/// The nodes of a cluster that an authority has revoked, signed by that authority.
///
/// A certificate of a listed node is void if it begins at the time of the revocation or earlier. A
/// later one is valid. Only the [newest] list of an authority counts. A `RevocationList` is always
/// well-formed and signed by the authority that it names. The caller decides whether to trust that
/// authority. Cheap to clone.
///
/// [newest]: Self::is_newer_than
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
pub struct RevocationList {
    authority: AuthorityKey,
    cluster: ClusterName,
    sequence: u64,
    /// The times of the revocations, in seconds since the Unix epoch.
    revoked: Arc<BTreeMap<NodeId, u64>>,
    #[debug(skip)]
    bytes: Arc<[u8]>,
}

/// Bytes are not a revocation list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RevocationListError {
    /// The bytes are something else, or a list of a later format.
    #[error("not a revocation list of a known format")]
    Format,
    /// The bytes end within the list.
    #[error("the revocation list is cut off")]
    CutOff,
    /// More bytes follow the list.
    #[error("{0} bytes follow the end of the revocation list")]
    Trailing(usize),
    /// There are more lists than a cluster can have authorities.
    #[error("there are more than {max} revocation lists", max = RevocationList::LISTS_MAX)]
    Lists,
    /// The list has too many entries.
    #[error("a revocation list must have at most {max} entries, this one has {0}", max = RevocationList::ENTRIES_MAX)]
    Entries(u16),
    /// The name of the cluster or of a node is invalid.
    #[error("the revocation list contains an invalid name")]
    Name(#[source] NameError),
    /// A name is not UTF-8.
    #[error("the revocation list contains a name that is not UTF-8")]
    Text,
    /// The entries are not sorted, or a name occurs twice.
    #[error("the entries of the revocation list are out of order")]
    Order,
    /// The signature does not match.
    #[error("the signature of the revocation list is invalid")]
    Signature,
}

/// A revocation list or a policy is for another cluster. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it is signed for cluster {listed}, not for {cluster}")]
pub struct ForeignListError {
    /// The cluster in the list or policy.
    pub listed: ClusterName,
    /// The cluster that was expected.
    pub cluster: ClusterName,
}

impl ForeignListError {
    pub(crate) fn check(listed: &ClusterName, cluster: &ClusterName) -> Result<(), Self> {
        if listed == cluster {
            return Ok(());
        }
        Err(Self {
            listed: listed.clone(),
            cluster: cluster.clone(),
        })
    }
}

impl RevocationList {
    /// The name of its file, in the directories of authorities and nodes.
    pub const FILE: &str = "revoked.list";

    /// The largest number of nodes in a list.
    pub const ENTRIES_MAX: usize = 500;

    /// The length of the longest list in bytes, about 36 kB.
    pub const BYTES_MAX: usize = MAGIC.len()
        + AuthorityKey::BYTES
        + (1 + CLUSTER_NAME_BYTES_MAX)
        + 8
        + 2
        + Self::ENTRIES_MAX * (1 + LABEL_BYTES_MAX + 8)
        + SIGNATURE_BYTES;

    /// The largest number of concatenated lists, each of another authority.
    pub const LISTS_MAX: usize = 8;

    /// Parses a list and checks its signature with the key that the list itself names.
    ///
    /// # Errors
    /// When the bytes are not exactly one list.
    pub fn parse(bytes: &[u8]) -> Result<Self, RevocationListError> {
        let mut rest = bytes;
        let list = Self::read(&mut rest)?;
        match rest.len() {
            0 => Ok(list),
            more => Err(RevocationListError::Trailing(more)),
        }
    }

    /// Parses concatenated lists. A file has two while one authority replaces another.
    ///
    /// # Errors
    /// When the bytes are not lists, or more than [`LISTS_MAX`](Self::LISTS_MAX).
    pub fn parse_all(bytes: &[u8]) -> Result<Vec<Self>, RevocationListError> {
        let (mut rest, mut lists) = (bytes, Vec::new());
        while !rest.is_empty() {
            if lists.len() == Self::LISTS_MAX {
                return Err(RevocationListError::Lists);
            }
            lists.push(Self::read(&mut rest)?);
        }
        Ok(lists)
    }

    /// Returns the key of the authority that signed the list.
    pub fn authority(&self) -> &AuthorityKey {
        &self.authority
    }

    /// Returns the cluster whose nodes it lists.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the sequence number, which starts at 1 and grows by 1 with each
    /// list of an authority.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns when `node` was revoked, since the Unix epoch. Certificates that begin at that time
    /// or earlier are void.
    pub fn revoked_at(&self, node: &NodeId) -> Option<Duration> {
        self.revoked.get(node).copied().map(Duration::from_secs)
    }

    /// Returns the revoked nodes by name, each with the time of its revocation
    /// since the Unix epoch.
    pub fn entries(&self) -> impl Iterator<Item = (&NodeId, Duration)> {
        let entries = self.revoked.iter();
        entries.map(|(node, at)| (node, Duration::from_secs(*at)))
    }

    /// Returns the encoded list.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether this list replaces `other`, a list of the same authority.
    ///
    /// The higher sequence number wins. Two copies of an authority can issue the same number. Then
    /// the bytes decide, so that all nodes keep the same list.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.sequence, &self.bytes) > (other.sequence, &other.bytes)
    }

    /// Returns whether this list revokes every certificate that `other` revokes.
    pub fn covers(&self, other: &Self) -> bool {
        let mut entries = other.entries();
        entries.all(|(node, at)| self.revoked_at(node) >= Some(at))
    }

    /// Builds a list with these entries. `sign` returns the signature of the bytes before it.
    pub(crate) fn signed<E>(
        authority: AuthorityKey,
        cluster: &ClusterName,
        sequence: u64,
        revoked: BTreeMap<NodeId, u64>,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(authority.as_bytes());
        put_text(&mut bytes, cluster.as_str());
        bytes.extend_from_slice(&sequence.to_be_bytes());
        let count = u16::try_from(revoked.len()).expect("a list has at most ENTRIES_MAX entries");
        bytes.extend_from_slice(&count.to_be_bytes());
        for (node, at) in &revoked {
            put_text(&mut bytes, node.as_str());
            bytes.extend_from_slice(&at.to_be_bytes());
        }
        let signature = sign(&bytes)?;
        bytes.extend_from_slice(&signature);
        Ok(Self {
            authority,
            cluster: cluster.clone(),
            sequence,
            revoked: Arc::new(revoked),
            bytes: bytes.into(),
        })
    }

    /// Parses the first list and removes it from `rest`.
    fn read(rest: &mut &[u8]) -> Result<Self, RevocationListError> {
        let whole = *rest;
        // Checked first, so that a short text of another kind is an unknown format and not cut off.
        let body = whole.strip_prefix(MAGIC);
        *rest = body.ok_or(RevocationListError::Format)?;
        let authority = AuthorityKey::from_bytes(array(rest)?);
        let cluster = ClusterName::parse(text(rest)?).map_err(RevocationListError::Name)?;
        let sequence = u64::from_be_bytes(array(rest)?);
        let count = u16::from_be_bytes(array(rest)?);
        if usize::from(count) > Self::ENTRIES_MAX {
            return Err(RevocationListError::Entries(count));
        }
        let mut revoked = BTreeMap::new();
        for _ in 0..count {
            let node = NodeId::parse(text(rest)?).map_err(RevocationListError::Name)?;
            let at = u64::from_be_bytes(array(rest)?);
            let last = revoked.last_key_value();
            if last.is_some_and(|(last, _)| *last >= node) {
                return Err(RevocationListError::Order);
            }
            revoked.insert(node, at);
        }
        let signed = &whole[..whole.len() - rest.len()];
        let signature = take(rest, SIGNATURE_BYTES)?;
        if !authority.has_signed(signed, signature) {
            return Err(RevocationListError::Signature);
        }
        Ok(Self {
            authority,
            cluster,
            sequence,
            revoked: Arc::new(revoked),
            bytes: whole[..whole.len() - rest.len()].into(),
        })
    }
}

/// Appends a name after its length. Names are much shorter than 256 bytes.
pub(crate) fn put_text(bytes: &mut Vec<u8>, name: &str) {
    bytes.push(u8::try_from(name.len()).expect("names have at most 100 bytes"));
    bytes.extend_from_slice(name.as_bytes());
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], RevocationListError> {
    rest.split_off(..bytes).ok_or(RevocationListError::CutOff)
}

fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], RevocationListError> {
    let taken = take(rest, N)?;
    taken.try_into().map_err(|_| RevocationListError::CutOff)
}

fn text<'a>(rest: &mut &'a [u8]) -> Result<&'a str, RevocationListError> {
    let [length] = array(rest)?;
    let bytes = take(rest, length.into())?;
    str::from_utf8(bytes).map_err(|_| RevocationListError::Text)
}

/// A prefix that no other text signed by an authority has, and the format number.
const MAGIC: &[u8] = b"tidings-revoked\x01";
pub(crate) const SIGNATURE_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::{Authority, Validity};

    fn authority() -> Authority {
        let day = Duration::from_secs(86_400);
        let validity = Validity::starting(20_000 * day, 365 * day).unwrap();
        Authority::create(&"prod.example".parse().unwrap(), validity).unwrap()
    }

    fn revoked(authority: &Authority, nodes: &[(&str, u64)]) -> RevocationList {
        let none = None;
        let revoke = |before: Option<RevocationList>, (node, at): &(&str, u64)| {
            let (node, at) = (node.parse().unwrap(), Duration::from_secs(*at));
            Some(authority.revoke(before.as_ref(), &node, at).unwrap())
        };
        nodes.iter().fold(none, revoke).unwrap()
    }

    #[test]
    fn revocation_list_survives_encoding() {
        let authority = authority();
        let list = revoked(&authority, &[("n2", 20), ("n1", 10), ("n2", 30)]);
        let again = RevocationList::parse(list.as_bytes()).unwrap();
        assert_eq!(again, list);
        assert_eq!(again.sequence(), 3);
        assert_eq!(again.cluster(), authority.cluster());
        let at = |node: &str| again.revoked_at(&node.parse().unwrap());
        assert_eq!(at("n1"), Some(Duration::from_secs(10)));
        assert_eq!(at("n2"), Some(Duration::from_secs(30)));
        assert_eq!(at("n3"), None);
    }

    #[test]
    fn revocation_list_has_the_documented_bytes() {
        let list = revoked(&authority(), &[("n1", 0x0102)]);
        let bytes = list.as_bytes();
        assert_eq!(&bytes[..16], b"tidings-revoked\x01");
        assert_eq!(&bytes[16..48], list.authority().as_bytes());
        let rest = b"\x0cprod.example\0\0\0\0\0\0\0\x01\0\x01\x02n1\0\0\0\0\0\0\x01\x02";
        assert_eq!(&bytes[48..bytes.len() - 64], rest);
    }

    #[test]
    fn any_changed_byte_invalidates_a_revocation_list() {
        let list = revoked(&authority(), &[("n1", 10), ("n2", 20)]);
        for at in 0..list.as_bytes().len() {
            let mut bytes = list.as_bytes().to_vec();
            bytes[at] ^= 1;
            assert!(RevocationList::parse(&bytes).is_err(), "byte {at}");
        }
        let longer = [list.as_bytes(), b"x"].concat();
        let trailing = Err(RevocationListError::Trailing(1));
        assert_eq!(RevocationList::parse(&longer), trailing);
        for end in MAGIC.len()..list.as_bytes().len() {
            let cut = RevocationList::parse(&list.as_bytes()[..end]);
            assert_eq!(cut, Err(RevocationListError::CutOff), "cut at {end}");
        }
    }

    #[test]
    fn signed_but_malformed_revocation_lists_are_refused() {
        let authority = authority();
        let list = revoked(&authority, &[("n1", 10), ("n2", 20)]);
        let signed = |body: &[u8]| {
            let signature = authority.sign(body).unwrap();
            RevocationList::parse(&[body, &signature].concat()).unwrap_err()
        };
        let body = &list.as_bytes()[..list.as_bytes().len() - SIGNATURE_BYTES];
        let entries = body.len() - 22;
        let swapped = [
            &body[..entries],
            &body[entries + 11..],
            &body[entries..entries + 11],
        ];
        assert_eq!(signed(&swapped.concat()), RevocationListError::Order);
        let twice = [&body[..entries], &body[entries..entries + 11].repeat(2)];
        assert_eq!(signed(&twice.concat()), RevocationListError::Order);
        let mut upper = body.to_vec();
        upper[entries + 1] = b'N';
        assert_matches!(signed(&upper), RevocationListError::Name(_));
        upper[entries + 1] = 0xff;
        assert_eq!(signed(&upper), RevocationListError::Text);
        let many = [
            &body[..entries - 2],
            &501u16.to_be_bytes(),
            &body[entries..],
        ]
        .concat();
        assert_eq!(signed(&many), RevocationListError::Entries(501));
    }

    #[test]
    fn concatenated_revocation_lists_are_all_read() {
        let lists = [authority(), authority()].map(|one| revoked(&one, &[("n1", 10)]));
        let bytes: Vec<u8> = lists
            .iter()
            .flat_map(|list| list.as_bytes().to_vec())
            .collect();
        assert_eq!(RevocationList::parse_all(&bytes).unwrap(), lists);
        assert_eq!(RevocationList::parse_all(b"").unwrap(), []);
        let too_many = lists[0].as_bytes().repeat(RevocationList::LISTS_MAX + 1);
        let refused = RevocationList::parse_all(&too_many);
        assert_eq!(refused, Err(RevocationListError::Lists));
    }

    #[test]
    fn higher_number_wins_and_ties_break_the_same_way_everywhere() {
        let authority = authority();
        let first = revoked(&authority, &[("n1", 10)]);
        let second = revoked(&authority, &[("n1", 10), ("n2", 10)]);
        let other = revoked(&authority, &[("n1", 10), ("n3", 10)]);
        assert!(second.is_newer_than(&first) && !first.is_newer_than(&second));
        assert!(!first.is_newer_than(&first));
        assert_ne!(second.is_newer_than(&other), other.is_newer_than(&second));
    }

    #[test]
    fn longest_revocation_list_fits_its_limit() {
        let cluster: ClusterName = ["x".repeat(50), "y".repeat(49)].join(".").parse().unwrap();
        let name = |n: usize| format!("{n:063}").parse::<NodeId>().unwrap();
        let entries = (0..RevocationList::ENTRIES_MAX).map(|n| (name(n), u64::MAX));
        let key = AuthorityKey::from_bytes([0; 32]);
        let sign = |_: &[u8]| Ok::<_, ()>(vec![0; SIGNATURE_BYTES]);
        let list = RevocationList::signed(key, &cluster, 1, entries.collect(), sign).unwrap();
        assert_eq!(list.as_bytes().len(), RevocationList::BYTES_MAX);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            prop_assert!(RevocationList::parse(&bytes).is_err());
            prop_assert!(RevocationList::parse(&[MAGIC, &bytes].concat()).is_err());
        }

        #[test]
        fn any_entries_survive(
            entries in proptest::collection::btree_map("[a-z0-9]{1,63}", any::<u64>(), 0..20),
            sequence in any::<u64>(),
        ) {
            let authority = authority();
            let entries = entries.iter().map(|(node, at)| (node.parse().unwrap(), *at));
            let list = RevocationList::signed(
                authority.public_key().unwrap(),
                authority.cluster(),
                sequence,
                entries.collect(),
                |body| authority.sign(body),
            ).unwrap();
            prop_assert_eq!(RevocationList::parse(list.as_bytes()), Ok(list));
        }
    }
}
