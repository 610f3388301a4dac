use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::bucket::Bucket;
use crate::bucket::name_table::NameNumbers;
use crate::bucket::packed::pack;
use crate::names::client_listeners::ClientListeners;
use crate::names::topic_info::TopicRecord;
use crate::view::node_view::NodeView;
use crate::wire::keys::{CLIENTS_KEY, bucket_key, names_key, record_key};

/// The state of this node as last written to gossip.
///
/// New metadata may move a member to another bucket. The two buckets are written one
/// after the other, and a peer may receive only the first for a while. If that were the
/// bucket which the member has left, the peer would see a leave and a join. So the new
/// bucket is written before the old one.
#[derive(Debug)]
pub(crate) struct WrittenState {
    buckets: Vec<Arc<Bucket>>,
    records: BTreeMap<usize, Arc<TopicRecord>>,
    door: Arc<ClientListeners>,
    /// The numbers of agent names.
    name_numbers: NameNumbers,
}

impl WrittenState {
    /// Creates the written state of a new node, which is empty.
    pub(crate) fn new(local: &NodeView) -> Self {
        Self {
            buckets: local.buckets().iter().cloned().collect(),
            records: BTreeMap::new(),
            door: Arc::clone(&local.door),
            name_numbers: NameNumbers::default(),
        }
    }

    /// Returns the buckets that differ from their written version.
    pub(crate) fn unwritten<'a>(&'a self, local: &'a NodeView) -> impl Iterator<Item = usize> {
        let both = local.buckets().iter().zip(&self.buckets).enumerate();
        let unwritten = both.filter(|(_, (bucket, written))| !Arc::ptr_eq(bucket, written));
        unwritten.map(|(index, _)| index)
    }

    /// Marks the changed buckets that have their written members again as written, and returns them.
    /// So a membership that comes and goes between two updates costs the peers nothing.
    pub(crate) fn skip_reverted(&mut self, local: &NodeView) -> Vec<usize> {
        let is_reverted = |index: &usize| *local.buckets().get(*index) == self.buckets[*index];
        let reverted: Vec<_> = self.unwritten(local).filter(is_reverted).collect();
        for &index in &reverted {
            self.buckets[index] = Arc::clone(local.buckets().get(index));
        }
        reverted
    }

    /// Returns the records that differ from their written version.
    pub(crate) fn unwritten_records<'a>(
        &'a self,
        local: &'a NodeView,
    ) -> impl Iterator<Item = usize> {
        let unwritten = local.records.numbered().iter().filter(|(number, record)| {
            let written = self.records.get(number);
            !written.is_some_and(|written| Arc::ptr_eq(written, record))
        });
        unwritten.map(|(number, _)| *number)
    }

    /// Whether the client listeners differ from their written version.
    pub(crate) fn is_door_unwritten(&self, local: &NodeView) -> bool {
        !Arc::ptr_eq(&self.door, &local.door)
    }

    /// Returns the buckets to write, in order: those of `due` that have changed, and those that
    /// their members have moved to.
    pub(crate) fn order(&self, local: &NodeView, due: &[usize]) -> Vec<usize> {
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        for &index in due {
            self.add(local, index, &mut seen, &mut found);
        }
        found
    }

    fn add(
        &self,
        local: &NodeView,
        index: usize,
        seen: &mut BTreeSet<usize>,
        found: &mut Vec<usize>,
    ) {
        let written = &self.buckets[index];
        let is_written = Arc::ptr_eq(local.buckets().get(index), written);
        if is_written || !seen.insert(index) {
            return;
        }
        for place in local.moved_from(index, written) {
            self.add(local, place, seen, found);
        }
        found.push(index);
    }

    /// Returns the keys and texts of these buckets and records, and of the client listeners if they
    /// have changed. Marks them as written. Pages of names come before the buckets that use them.
    pub(crate) fn write(
        &mut self,
        local: &NodeView,
        buckets: &[usize],
        records: &[usize],
    ) -> Vec<(String, String)> {
        let (mut texts, mut before) = (Vec::new(), Vec::new());
        for &index in buckets {
            let bucket = local.buckets().get(index);
            let text = pack(bucket, |name| self.name_numbers.take(name));
            texts.push((bucket_key(index), text));
            let written = &mut self.buckets[index];
            before.push(std::mem::replace(written, Arc::clone(bucket)));
        }
        let names = self.name_numbers.take_changed().into_iter();
        texts.splice(..0, names.map(|(page, text)| (names_key(page), text)));
        for bucket in before {
            self.name_numbers.release(&bucket);
        }
        for &number in records {
            if let Some(record) = local.records.numbered().get(&number) {
                self.records.insert(number, Arc::clone(record));
                texts.push((record_key(number), record.to_json()));
            }
        }
        if self.is_door_unwritten(local) {
            self.door = Arc::clone(&local.door);
            texts.push((CLIENTS_KEY.to_owned(), self.door.write()));
        }
        texts
    }
}

#[cfg(test)]
mod tests {
    use tidings_identity::NodeRun;

    use super::*;
    use crate::bucket::MemberEntry;
    use crate::{MemberId, Metadata, Profile, Scope};

    #[test]
    fn moved_member_is_written_to_its_new_bucket_first() {
        let run = NodeRun::new("n0".parse().unwrap(), 1.into(), ([10, 0, 0, 1], 1).into());
        let mut node = NodeView::new(run, 8);
        let (scope, pattern) = (Scope::default(), "a".parse().unwrap());
        let members = [1, 2, 3].map(|n| MemberId::from_bytes([n; 16]));
        for member in members {
            let entry = MemberEntry::new(member, Profile::default());
            node.join(&scope, &pattern, entry, usize::MAX, 0).unwrap();
        }
        let written = WrittenState::new(&node);
        let home = node.place_of(&scope, "a", members[0]).unwrap();
        assert!(written.order(&node, &[home]).is_empty());

        let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(4_000));
        let large = Metadata::parse(&large).unwrap();
        for n in 10..30 {
            let member = MemberId::from_bytes([n; 16]);
            let profile = Profile {
                metadata: large.clone(),
                ..Profile::default()
            };
            let entry = MemberEntry::new(member, profile);
            node.join(&scope, &pattern, entry, usize::MAX, 0).unwrap();
        }
        let updated = node.update(&scope, &pattern, &members, &large, usize::MAX, 0);
        assert!(updated.is_ok());
        let moved: Vec<_> = members
            .map(|m| node.place_of(&scope, "a", m).unwrap())
            .into();
        assert!(moved.iter().any(|&place| place != home));
        for due in [&[home][..], &[home, moved[0], moved[2]]] {
            let order = written.order(&node, due);
            let at = |index| order.iter().position(|&place| place == index);
            assert_eq!(at(home), Some(order.len() - 1), "{order:?}");
            assert!(moved.iter().all(|&place| at(place).is_some()));
        }
    }
}
