use std::sync::Arc;

use tidings_bounds::accounts::{Account, Accounts, Capacity, Owner, Resource::WaitingBytes};

/// One account's access to the bytes that may wait on a node, in mailboxes, lanes and client buffers.
///
/// Each queue holds a [`BudgetShare`], and asks before it grows. It may grow only while it holds no more than its
/// account may still take. So a single queue gets at most half of the budget, two get a third each, and n get one
/// part in n + 1, which stops the largest queue first. The last eighth is reserved for accounts that hold little, and
/// for empty queues. All users with signed tokens together may take half.
///
/// Bytes that are taken without asking count as well, so the total can exceed the bound.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    account: Arc<Account>,
}

/// One holder's part of a [`Budget`]. Dropping it gives back all its bytes.
///
/// It takes bytes from the budget in pieces of 4 KiB, so that small changes cost nothing.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<Budget>,
    bytes: usize,
    taken: usize,
}

impl Budget {
    /// Creates a budget of `bytes_max` bytes, with the node's own account among new accounts.
    pub fn new(bytes_max: usize) -> Self {
        let account = Arc::<Accounts>::default().open(Owner::Node);
        Self { bytes_max, account }
    }

    /// Returns the same budget for another of the node's accounts.
    pub fn for_account(&self, account: Arc<Account>) -> Self {
        Self {
            bytes_max: self.bytes_max,
            account,
        }
    }

    /// Returns the account that pays.
    #[inline]
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Returns a new part of the budget, which holds nothing yet.
    pub fn part(self: &Arc<Self>) -> BudgetShare {
        BudgetShare {
            budget: Arc::clone(self),
            bytes: 0,
            taken: 0,
        }
    }

    /// Returns the number of bytes that all accounts hold.
    pub fn held(&self) -> usize {
        self.account.accounts().held(WaitingBytes)
    }

    /// Returns whether a holder of `holding` bytes may take `bytes` more.
    pub fn admits(&self, holding: usize, bytes: usize) -> bool {
        let free = self.free(holding);
        let is_admitted = bytes <= free && holding <= free;
        if !is_admitted {
            self.account
                .accounts()
                .report_shortage(WaitingBytes.explained(
                    "messages that wait for their readers",
                    "raise limits.waiting_bytes_max, or find the clients that do not read",
                ));
        }
        is_admitted
    }

    /// Returns the size up to which a holder of `holding` bytes may grow: the point where it holds
    /// as much as is left free.
    pub fn share(&self, holding: usize) -> usize {
        holding.saturating_add(self.free(holding)) / 2
    }

    /// Takes `bytes` from the budget, whether they are free or not.
    pub fn take(&self, bytes: usize) {
        self.account.add(WaitingBytes, bytes, bytes);
    }

    /// Gives `bytes` back to the budget.
    pub fn give_back(&self, bytes: usize) {
        self.account.subtract(WaitingBytes, bytes, bytes);
    }

    fn free(&self, holding: usize) -> usize {
        let part = self.bytes_max / 32;
        // Of the 32 parts, a greedy account can fill 28, or 29 through holders that are still empty. The last two parts
        // are reserved for the empty holders of other accounts.
        let (shared, reserve) = match holding {
            0 => (self.bytes_max - 3 * part, 3 * part),
            _ => (self.bytes_max - 4 * part, 2 * part),
        };
        let capacity = Capacity::with_reserve(shared, reserve).for_users((shared + reserve) / 2);
        self.account.room(WaitingBytes, capacity)
    }
}

impl BudgetShare {
    /// Returns the number of bytes that this part holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether this part may take `bytes` more.
    pub fn admits(&self, bytes: usize) -> bool {
        self.budget.admits(self.bytes, bytes)
    }

    /// Returns the size up to which this part may grow at the moment.
    pub fn share(&self) -> usize {
        self.budget.share(self.bytes)
    }

    /// Sets the number of bytes that this part holds, whether the budget has room for them or not.
    pub fn set(&mut self, bytes: usize) {
        self.bytes = bytes;
        if bytes > self.taken || bytes + 2 * PIECE_BYTES < self.taken {
            let taken = bytes.next_multiple_of(PIECE_BYTES);
            // Apply only the difference, so that the budget never counts too little in between.
            if taken > self.taken {
                self.budget.take(taken - self.taken);
            } else {
                self.budget.give_back(self.taken - taken);
            }
            self.taken = taken;
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.give_back(self.taken);
    }
}

const PIECE_BYTES: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: usize = 8 << 20;

    fn fill(held: &mut BudgetShare, bytes: usize) {
        while held.admits(bytes) {
            held.set(held.bytes() + bytes);
        }
    }

    #[test]
    fn greedy_holder_leaves_room_for_the_next() {
        let budget = Arc::new(Budget::new(BYTES_MAX));
        let mut parts: Vec<BudgetShare> = (0..3).map(|_| budget.part()).collect();
        let for_all = BYTES_MAX / 8 * 7;
        for (n, count) in [(0, 2), (1, 3), (2, 4)] {
            let before: usize = parts[..n].iter().map(BudgetShare::bytes).sum();
            fill(&mut parts[n], 1_000);
            let share = (for_all - before) / 2;
            let off = parts[n].bytes().abs_diff(share);
            assert!(
                off <= 2 * PIECE_BYTES,
                "{count}: {} of {share}",
                parts[n].bytes()
            );
            assert!(!parts[0].admits(1_000), "the largest has no more");
        }
        // The reserved eighth is enough for a hundred holders that had nothing.
        let mut others: Vec<BudgetShare> = (0..100).map(|_| budget.part()).collect();
        for part in &mut others {
            assert!(part.admits(8_000));
            part.set(8_000);
        }
        drop((parts, others));
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn lone_holder_can_fill_its_share_once_it_holds_as_much_as_the_reserve() {
        let budget = Arc::new(Budget::new(BYTES_MAX));
        let mut part = budget.part();
        part.set(BYTES_MAX / 16);
        let share = part.share();
        fill(&mut part, 1_000);
        assert!(part.share().abs_diff(share) <= PIECE_BYTES);
        assert!(part.bytes().abs_diff(share) <= 2 * PIECE_BYTES);
    }

    proptest! {
        #[test]
        fn budget_in_use_is_the_sum_of_its_parts(sizes in prop::collection::vec((0..3_usize, 0..100_000_usize), 0..60)) {
            let budget = Arc::new(Budget::new(BYTES_MAX));
            let mut parts: Vec<BudgetShare> = (0..3).map(|_| budget.part()).collect();
            for (part, bytes) in sizes {
                parts[part].set(bytes);
                let sum: usize = parts.iter().map(BudgetShare::bytes).sum();
                prop_assert!(budget.held() >= sum);
                prop_assert!(budget.held() <= sum + 3 * 3 * PIECE_BYTES);
            }
        }
    }
}
