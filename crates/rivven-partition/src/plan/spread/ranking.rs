//! [`Ranking`]: the recipients in the order of their gaps over many topics.

use std::collections::BTreeSet;

use crate::{cell::Slot, plan::shares::PerNode};

pub(super) struct Ranking {
    gaps: PerNode,
    order: BTreeSet<(u64, Slot)>,
}

impl Ranking {
    pub(super) fn new(gaps: PerNode, recipients: &[Slot]) -> Self {
        let order = recipients
            .iter()
            .map(|slot| (sort_key(gaps.of(*slot)), *slot))
            .collect();
        Self { gaps, order }
    }

    pub(super) fn add(&mut self, slot: Slot, amount: f64) {
        if self.order.remove(&(sort_key(self.gaps.of(slot)), slot)) {
            self.gaps.add(slot, amount);
            self.order.insert((sort_key(self.gaps.of(slot)), slot));
        }
    }

    pub(super) fn emptiest_first(&self) -> impl DoubleEndedIterator<Item = Slot> {
        self.order.iter().map(|(_, slot)| *slot)
    }
}

/// Integer with the order of [`f64::total_cmp`].
const fn sort_key(gap: f64) -> u64 {
    if gap.is_sign_negative() {
        !gap.to_bits()
    } else {
        gap.to_bits() | 1 << 63
    }
}
