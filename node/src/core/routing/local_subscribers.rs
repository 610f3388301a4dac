use std::sync::Arc;

use tidings_membership::MemberId;

use crate::core::mailbox::Subscriber;

/// The subscribers of a route on this node, sorted by id, which is the order in which they subscribed.
///
/// They are in pieces, and the pieces on shelves. A change copies one piece, one shelf and the list of
/// shelves, and the next version of the route shares the rest. Publishers still read plain slices.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalSubscribers {
    /// The only piece, which most routes have. It saves them two indirections.
    only: Option<Piece>,
    shelves: Option<Arc<Shelves>>,
}

#[derive(Debug)]
struct Shelves {
    list: Vec<Shelf>,
    subscribers: usize,
}

/// Never empty. The ids are stored beside the subscribers, so that a search need not look at each subscriber.
type Piece = Arc<[Entry]>;
/// Never empty.
type Shelf = Arc<[Piece]>;
type Entry = (MemberId, Arc<Subscriber>);

impl LocalSubscribers {
    pub(crate) fn is_empty(&self) -> bool {
        self.only.is_none() && self.shelves.is_none()
    }

    pub(crate) fn len(&self) -> usize {
        match &self.shelves {
            Some(shelves) => shelves.subscribers,
            None => self.only.as_ref().map_or(0, |piece| piece.len()),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Subscriber>> + Clone {
        self.entries().map(|(_, subscriber)| subscriber)
    }

    /// Returns the subscribers from this place on. Pieces before it are skipped as a whole.
    pub(crate) fn iter_from(&self, place: usize) -> impl Iterator<Item = &Arc<Subscriber>> + Clone {
        self.entries().skip(place).map(|(_, subscriber)| subscriber)
    }

    pub(crate) fn push(&mut self, subscriber: Arc<Subscriber>) {
        let member = subscriber.member;
        self.change(member, |entries| {
            let at = entries.partition_point(|(id, _)| *id <= member);
            entries.insert(at, (member, subscriber));
        });
    }

    /// Removes the subscription with this id, if it is there.
    pub(crate) fn remove(&mut self, member: MemberId) {
        self.change(member, |entries| entries.retain(|(id, _)| *id != member));
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> + Clone {
        let shelves = self
            .shelves
            .as_ref()
            .map_or(&[][..], |shelves| &shelves.list);
        let pieces = self
            .only
            .iter()
            .chain(shelves.iter().flat_map(|shelf| &**shelf));
        pieces.flat_map(|piece| &**piece)
    }

    /// Changes the piece to which a member belongs.
    fn change(&mut self, member: MemberId, change: impl FnOnce(&mut Vec<Entry>)) {
        let mut subscribers = self.len();
        let mut list = match (self.only.take(), self.shelves.take()) {
            (_, Some(shelves)) => shelves.list.clone(),
            (only, None) => Vec::from_iter(only.map(|piece| Shelf::from([piece]))),
        };
        let begins_before = |piece: &Piece| piece[0].0 <= member;
        let shelves_before = list.partition_point(|shelf| begins_before(&shelf[0]));
        change_part(&mut list, shelves_before, |pieces| {
            change_part(pieces, pieces.partition_point(begins_before), |entries| {
                subscribers -= entries.len();
                change(entries);
                subscribers += entries.len();
            });
        });
        match &list[..] {
            [] => {}
            [shelf] if shelf.len() == 1 => self.only = Some(Arc::clone(&shelf[0])),
            _ => self.shelves = Some(Arc::new(Shelves { list, subscribers })),
        }
    }
}

/// Changes the last of the first `count` parts, or the first part. Splits it if it gets too long, and
/// removes it if it gets empty.
fn change_part<T: Clone>(
    parts: &mut Vec<Arc<[T]>>,
    count: usize,
    change: impl FnOnce(&mut Vec<T>),
) {
    let at = count.saturating_sub(1);
    let mut items = parts.get(at).map_or_else(Vec::new, |part| part.to_vec());
    change(&mut items);
    let overflow = items.split_off(PART_MAX.min(items.len()));
    let changed = [items, overflow]
        .into_iter()
        .filter(|part| !part.is_empty());
    parts.splice(at..parts.len().min(at + 1), changed.map(Arc::from));
}

/// The subscribers in a piece, and the pieces on a shelf.
const PART_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::mailbox::{Mailbox, MailboxConfig};
    use crate::core::registry::SessionId;
    use proptest::prelude::*;
    use tidings_transport::Budget;

    fn subscriber(number: u16) -> Arc<Subscriber> {
        let mut bytes = [0; 16];
        bytes[14..].copy_from_slice(&number.to_be_bytes());
        let budget = Arc::new(Budget::new(usize::MAX));
        Arc::new(Subscriber {
            member: MemberId::from_bytes(bytes),
            tag: 0,
            session: SessionId::new(1),
            is_private: false,
            queue: None,
            mailbox: Arc::new(Mailbox::new(MailboxConfig::default(), &budget)),
            grant: None,
        })
    }

    fn of(locals: &LocalSubscribers) -> Vec<MemberId> {
        locals.iter().map(|subscriber| subscriber.member).collect()
    }

    proptest! {
        #[test]
        fn subscribers_behave_like_a_sorted_list_with_immutable_versions(
            changes in proptest::collection::vec((0_u16..300, 0..10), 0..600),
        ) {
            let (mut locals, mut list) = (LocalSubscribers::default(), Vec::<Arc<Subscriber>>::new());
            let mut middle = None;
            for (at, (number, what)) in changes.iter().enumerate() {
                let one = subscriber(*number);
                match what {
                    0..3 => {
                        locals.remove(one.member);
                        list.retain(|subscriber| subscriber.member != one.member);
                    }
                    _ if list.iter().all(|subscriber| subscriber.member != one.member) => {
                        locals.push(Arc::clone(&one));
                        list.push(one);
                    }
                    _ => {}
                }
                if at == 300 {
                    middle = Some((locals.clone(), of(&locals)));
                }
            }
            let mut expected: Vec<_> = list.iter().map(|subscriber| subscriber.member).collect();
            expected.sort_unstable();
            prop_assert_eq!(of(&locals), expected);
            prop_assert_eq!((locals.is_empty(), locals.len()), (list.is_empty(), list.len()));
            if let Some((version, then)) = middle {
                prop_assert_eq!(of(&version), then);
            }
        }
    }

    #[test]
    fn a_change_copies_one_piece_and_shares_the_others() {
        let mut before = LocalSubscribers::default();
        for number in 0..10_000 {
            before.push(subscriber(number));
        }
        let mut after = before.clone();
        after.remove(MemberId::from_bytes([0; 16]));
        after.push(subscriber(10_000));
        let pieces = |locals: &LocalSubscribers| -> Vec<Piece> {
            let shelves = locals.shelves.as_ref().unwrap();
            shelves
                .list
                .iter()
                .flat_map(|shelf| shelf.to_vec())
                .collect()
        };
        let pairs = pieces(&before).into_iter().zip(pieces(&after));
        let copied = pairs
            .filter(|(one, other)| !Arc::ptr_eq(one, other))
            .count();
        assert_eq!((pieces(&before).len(), copied), (157, 2));
        assert_eq!(after.iter_from(9_999).count(), 1);
    }
}
