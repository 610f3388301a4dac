use std::sync::Arc;

use crate::bucket::Bucket;

/// The buckets of a node, by index.
///
/// Buckets are in groups. A clone shares all groups with the original, and a change copies one
/// group. So a new version costs little, however many buckets there are.
#[derive(Debug, Clone)]
pub(crate) struct Buckets {
    groups: Box<[Arc<[Arc<Bucket>]>]>,
    count: usize,
}

impl Buckets {
    pub(crate) fn new(count: usize) -> Self {
        let empty = Arc::<Bucket>::default();
        let group = |count| -> Arc<[Arc<Bucket>]> { vec![Arc::clone(&empty); count].into() };
        let mut groups = vec![group(GROUP); count / GROUP];
        if !count.is_multiple_of(GROUP) {
            groups.push(group(count % GROUP));
        }
        Self {
            groups: groups.into(),
            count,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Bucket>> {
        self.groups.iter().flat_map(|group| &**group)
    }

    /// Returns the buckets that differ from another version: this version's and the other's.
    pub(crate) fn changed_from<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a Arc<Bucket>, &'a Arc<Bucket>)> {
        let groups = self.groups.iter().zip(&other.groups);
        let groups = groups.filter(|(one, other)| !Arc::ptr_eq(one, other));
        let buckets = groups.flat_map(|(one, other)| one.iter().zip(&**other));
        buckets.filter(|(one, other)| !Arc::ptr_eq(one, other))
    }

    /// Returns the bucket at this index, which must be below [`len`](Self::len).
    pub(crate) fn get(&self, index: usize) -> &Arc<Bucket> {
        &self.groups[index / GROUP][index % GROUP]
    }

    /// Returns the bucket at this index to change it. Copies its group
    /// if another version shares it.
    pub(crate) fn get_mut(&mut self, index: usize) -> &mut Arc<Bucket> {
        &mut Arc::make_mut(&mut self.groups[index / GROUP])[index % GROUP]
    }
}

/// Buckets per group: about the square root of the largest number of buckets.
const GROUP: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_a_copy_leaves_the_original_and_the_difference_is_found() {
        for count in [1, 31, 32, 33, 1_024] {
            let old = Buckets::new(count);
            let mut new = old.clone();
            assert_eq!((old.len(), old.iter().count()), (count, count));
            for index in [0, count / 2, count - 1] {
                *new.get_mut(index) = Arc::default();
            }
            let mut expected = vec![0, count / 2, count - 1];
            expected.dedup();
            let found: Vec<_> = new.changed_from(&old).collect();
            assert_eq!(found.len(), expected.len());
            for ((one, other), index) in found.into_iter().zip(expected) {
                assert!(Arc::ptr_eq(one, new.get(index)));
                assert!(Arc::ptr_eq(other, old.get(index)));
            }
            assert_eq!(old.changed_from(&old.clone()).count(), 0);
        }
    }
}
