use std::ops::Bound::{Excluded, Unbounded};
use std::slice;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use itertools::{EitherOrBoth, Itertools};

use crate::MemberId;
use crate::members::entry::MemberEntry;

/// The members of one topic on one node, sorted by id. It is never empty.
///
/// Most topics have one member or a few, for which a tree would take several times the memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MemberList {
    One(MemberEntry),
    Few(Arc<Vec<MemberEntry>>),
    Many(OrdMap<MemberId, MemberEntry>),
}

/// A member with its entries in two versions of a list.
type EntryPair<'a> = (MemberId, Option<&'a MemberEntry>, Option<&'a MemberEntry>);

impl MemberList {
    pub(crate) fn len(&self) -> usize {
        self.tree().map_or(self.slice().len(), OrdMap::len)
    }

    pub(crate) fn get(&self, member: MemberId) -> Option<&MemberEntry> {
        match self.tree() {
            Some(tree) => tree.get(&member),
            None => self.slice().get(position(self.slice(), member).ok()?),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &MemberEntry> {
        self.after(None)
    }

    /// Returns the members with a greater id than this one.
    pub(crate) fn after(&self, member: Option<MemberId>) -> impl Iterator<Item = &MemberEntry> {
        let slice = self.slice();
        let in_slice = &slice[slice.partition_point(|entry| Some(entry.member) <= member)..];
        let range = (member.map_or(Unbounded, Excluded), Unbounded);
        // Boxed, because the iterator of a tree is large and rarely needed.
        let in_tree = self.tree().map(|tree| Box::new(tree.range(range)));
        let in_tree = in_tree.into_iter().flatten().map(|(_, entry)| entry);
        in_slice.iter().chain(in_tree)
    }

    /// Adds a member, or replaces and returns its entry.
    pub(crate) fn insert(&mut self, entry: MemberEntry) -> Option<MemberEntry> {
        match self {
            Self::One(only) if only.member == entry.member => Some(std::mem::replace(only, entry)),
            Self::One(only) => {
                let mut both = vec![only.clone(), entry];
                both.sort_unstable_by_key(|entry| entry.member);
                *self = Self::Few(Arc::new(both));
                None
            }
            Self::Few(few) if few.len() < FEW_MAX => {
                let few = Arc::make_mut(few);
                match position(few, entry.member) {
                    Ok(at) => return Some(std::mem::replace(&mut few[at], entry)),
                    // Doubling would leave a quarter of the memory unused.
                    Err(at) => {
                        few.reserve_exact(usize::from(few.len() == few.capacity()) * GROWTH);
                        few.insert(at, entry);
                    }
                }
                None
            }
            Self::Few(few) => {
                let entries = few.iter().map(|entry| (entry.member, entry.clone()));
                *self = Self::Many(entries.collect());
                self.insert(entry)
            }
            Self::Many(tree) => tree.insert(entry.member, entry),
        }
    }

    /// Removes a member, which must not be the only one.
    pub(crate) fn remove(&mut self, member: MemberId) -> Option<MemberEntry> {
        match self {
            Self::One(_) => None,
            Self::Few(few) => {
                let at = position(few, member).ok()?;
                Some(Arc::make_mut(few).remove(at))
            }
            Self::Many(tree) => tree.remove(&member),
        }
    }

    /// Returns the members that differ between two versions of a list.
    pub(super) fn differences<'a>(
        old: Option<&'a Self>,
        new: Option<&'a Self>,
    ) -> Box<dyn Iterator<Item = EntryPair<'a>> + Send + 'a> {
        if let (Some(Self::Many(old)), Some(Self::Many(new))) = (old, new) {
            let pairs = old.diff(new).map(both_sides);
            return Box::new(pairs.map(|(member, old, new)| (*member, old, new)));
        }
        let [old, new] = [old, new].map(|list| list.into_iter().flat_map(Self::iter));
        let pairs = old.merge_join_by(new, |old, new| old.member.cmp(&new.member));
        let pairs = pairs.map(EitherOrBoth::left_and_right);
        let pairs = pairs.filter_map(|(old, new)| Some((old.or(new)?.member, old, new)));
        Box::new(pairs.filter(|(_, old, new)| old != new))
    }

    fn slice(&self) -> &[MemberEntry] {
        match self {
            Self::One(only) => slice::from_ref(only),
            Self::Few(few) => few,
            Self::Many(_) => &[],
        }
    }

    fn tree(&self) -> Option<&OrdMap<MemberId, MemberEntry>> {
        match self {
            Self::Many(tree) => Some(tree),
            _ => None,
        }
    }
}

fn position(sorted: &[MemberEntry], member: MemberId) -> Result<usize, usize> {
    sorted.binary_search_by_key(&member, |entry| entry.member)
}

/// Returns the key of a difference between two maps, with its old and its new value.
pub(crate) fn both_sides<'a, K, V>(
    item: DiffItem<'a, 'a, K, V>,
) -> (&'a K, Option<&'a V>, Option<&'a V>) {
    match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old, new } => (old.0, Some(old.1), Some(new.1)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    }
}

/// A change may copy this many members, which takes about as long as copying a path of a tree.
const FEW_MAX: usize = 32;
/// The members for which a full list reserves memory.
const GROWTH: usize = 2;
