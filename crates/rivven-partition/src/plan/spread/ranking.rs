//! [`Ranking`]: the nodes that accept replicas, ordered by how far they are above or below their share over many
//! topics.

use crate::{cell::Slot, plan::shares::PerNode};

pub(super) struct Ranking {
    gaps: PerNode,
    /// The nodes, sorted by load minus fair share, so that the most underloaded node comes first. A sorted `Vec` is
    /// fast enough, because there are few nodes, and the order is read far more often than it changes.
    order: Vec<Rank>,
}

struct Rank {
    key: u64,
    slot: Slot,
}

impl Rank {
    fn of(gaps: &PerNode, slot: Slot) -> Self {
        let key = sort_key(gaps.of(slot));
        Self { key, slot }
    }

    /// Packs `key` and `slot` into one number, which sorts by `key` and then by `slot`. A binary search can compare
    /// such numbers without branches.
    fn number(&self) -> u128 {
        u128::from(self.key) << Slot::BITS | u128::from(self.slot)
    }
}

impl Ranking {
    pub(super) fn new(gaps: PerNode, recipients: &[Slot]) -> Self {
        let mut order: Vec<Rank> = recipients.iter().map(|slot| Rank::of(&gaps, *slot)).collect();
        order.sort_unstable_by_key(Rank::number);
        Self { gaps, order }
    }

    pub(super) fn add(&mut self, slot: Slot, amount: f64) {
        if let Some(index) = self.order.iter().position(|rank| rank.slot == slot) {
            self.order.remove(index);
            self.gaps.add(slot, amount);
            let rank = Rank::of(&self.gaps, slot);
            self.order.insert(
                self.order.partition_point(|other| other.number() < rank.number()),
                rank,
            );
        }
    }

    pub(super) fn emptiest_first(&self) -> impl DoubleEndedIterator<Item = Slot> {
        self.order.iter().map(|rank| rank.slot)
    }
}

/// Maps `gap` to an integer, so that the integers sort in the same order as with [`f64::total_cmp`].
const fn sort_key(gap: f64) -> u64 {
    if gap.is_sign_negative() {
        !gap.to_bits()
    } else {
        gap.to_bits() | 1 << 63
    }
}
