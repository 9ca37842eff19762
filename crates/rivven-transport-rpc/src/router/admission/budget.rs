//! [`Budget`]: memory that many clients share, in such a way that no client can use it all up.
//!
//! Memory is accounted per *holder*. A holder is one combination of a client, a purpose (requests, answers or
//! watches) and a tier. The two tiers are the core (keys, leases, heartbeats, administration) and the services (such as
//! records).
//!
//! These rules decide whether a holder may reserve memory:
//!
//! - A holder that already has memory may reserve more only if its new total is at most the memory that then remains
//!   free. One greedy holder thus gets at most half of the budget, and two settle at a third each. The rest stays free
//!   for new holders. The rule is from Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
//!   switches".
//! - A holder that has no memory yet may reserve any amount, as long as some memory is free. This lets the largest call
//!   run even on the smallest node. The budget is exceeded by at most one such reservation.
//! - Calls to services may fill only three quarters of the budget. The last quarter is left for calls to the core.
//! - The requests about one key may together have a quarter of what remains free, or one request of any size. So a hot key
//!   leaves room in the share of each client that calls it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use rivven_types::internal::lock;
use tokio::sync::oneshot;

use crate::method::declaration::Tier;

/// Purpose for which memory is reserved.
///
/// A client has separate shares for requests and for answers. With a single share, the client's requests could fill the
/// share, and would then wait in vain for the memory for their answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Requests,
    Answers,
    Watches,
}

/// Owner of one share of the budget.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    tier: Tier,
    purpose: Purpose,
    name: Arc<str>,
}

impl Holder {
    pub(super) fn new(name: &str, tier: Tier, purpose: Purpose) -> Self {
        Self {
            tier,
            purpose,
            name: name.into(),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) const fn tier(&self) -> Tier {
        self.tier
    }
}

/// Memory of one node for requests and answers. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Budget(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// Queue of waiting reservations for each holder that has any. Each queue is keyed by a serial number, so it is in
    /// order of arrival.
    queues: BTreeMap<Holder, BTreeMap<u64, Waiter>>,
    last_number: u64,
}

/// Accounts of the reserved memory, in total and for each holder.
struct Ledger {
    limit: usize,
    /// Sum of `held`.
    used: usize,
    /// Reserved bytes of each holder. A holder without reserved bytes has no entry.
    held: BTreeMap<Holder, usize>,
    /// Part of `used` that the requests about each key have. A key without such bytes has no entry.
    of_keys: BTreeMap<u32, usize>,
}

struct Waiter {
    bytes: usize,
    granted: oneshot::Sender<()>,
}

impl Budget {
    pub(super) fn set_limit(&self, bytes: usize) {
        let mut state = lock(&self.0);
        state.ledger.limit = bytes;
        state.grant();
    }

    pub(super) fn limit(&self) -> usize {
        lock(&self.0).ledger.limit
    }

    pub(super) fn used(&self) -> usize {
        lock(&self.0).ledger.used
    }

    pub(super) fn empty_permit(&self, holder: Holder) -> MemoryPermit {
        MemoryPermit {
            budget: self.clone(),
            holder,
            bytes: 0,
            waiter: None,
            key: None,
        }
    }

    /// Waits until `bytes` are reserved for `holder`. Reservations of the same holder are granted in order of arrival.
    /// Cancel safe.
    pub(super) async fn take(&self, holder: Holder, bytes: usize) -> MemoryPermit {
        let mut permit = self.empty_permit(holder);
        if permit.try_grow_to(bytes) {
            return permit;
        }
        let (granted, is_granted) = oneshot::channel();
        {
            let mut state = lock(&self.0);
            state.last_number += 1;
            let number = state.last_number;
            let queue = state.queues.entry(permit.holder.clone()).or_default();
            queue.insert(number, Waiter { bytes, granted });
            permit.bytes = bytes;
            permit.waiter = Some(number);
            // Check the queue now, because memory may have been released since `try_grow_to` failed above.
            state.grant();
        }
        // Waiting cannot fail. The sender is dropped without sending only if `permit` is dropped, and `permit` is still
        // alive here.
        let _ = is_granted.await;
        permit.waiter = None;
        permit
    }
}

impl State {
    /// Grants the waiting reservations of each holder in order of arrival, as far as the free memory allows.
    fn grant(&mut self) {
        let ledger = &mut self.ledger;
        self.queues.retain(|holder, queue| {
            while let Some(first) = queue.first_entry()
                && ledger.try_add(holder, first.get().bytes)
            {
                // Sending fails if the waiting call has just been cancelled. The bytes do not leak, because the call's
                // `MemoryPermit` releases them when it is dropped.
                let _ = first.remove().granted.send(());
            }
            !queue.is_empty()
        });
    }
}

impl Default for Ledger {
    fn default() -> Self {
        Self {
            limit: usize::MAX,
            used: 0,
            held: BTreeMap::new(),
            of_keys: BTreeMap::new(),
        }
    }
}

impl Ledger {
    /// Reserves `bytes` more for `holder`, if the rules of this module allow it. Returns whether the bytes were
    /// reserved.
    fn try_add(&mut self, holder: &Holder, bytes: usize) -> bool {
        let free = self.ceiling(holder).saturating_sub(self.used);
        let is_allowed = match self.held.get(holder) {
            None => free > 0,
            Some(held) => free.checked_sub(bytes).is_some_and(|left| held + bytes <= left),
        };
        if is_allowed {
            self.add(holder, bytes);
        }
        is_allowed
    }

    /// Part of the budget that the tier of `holder` may fill.
    const fn ceiling(&self, holder: &Holder) -> usize {
        match holder.tier {
            Tier::Core => self.limit,
            Tier::Service => self.limit / 4 * 3,
        }
    }

    fn add(&mut self, holder: &Holder, bytes: usize) {
        if bytes > 0 {
            self.used += bytes;
            *self.held.entry(holder.clone()).or_default() += bytes;
        }
    }

    fn release(&mut self, holder: &Holder, bytes: usize) {
        self.used -= bytes;
        if let Some(held) = self.held.get_mut(holder) {
            *held -= bytes;
            if *held == 0 {
                self.held.remove(holder);
            }
        }
    }
}

/// Part of a node's memory budget. Dropping it releases that part.
pub struct MemoryPermit {
    budget: Budget,
    holder: Holder,
    bytes: usize,
    /// Serial number of this permit's entry in the queue of waiting reservations. `None` if the permit did not have to
    /// wait. The entry is removed when the memory is granted, so a missing entry means that `bytes` are reserved.
    waiter: Option<u64>,
    /// Key whose share `bytes` count against too.
    key: Option<u32>,
}

impl MemoryPermit {
    /// Sets the size of the reservation, without checking the budget. A check would be pointless, because the caller
    /// has already allocated the memory.
    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let mut state = lock(&self.budget.0);
        if bytes >= before {
            state.ledger.add(&self.holder, bytes - before);
        } else {
            state.ledger.release(&self.holder, before - bytes);
            state.grant();
        }
    }

    /// Tries to grow the reservation to at least `bytes`, without waiting. Returns `false` if the budget does not allow
    /// that size now, or if other reservations of the same holder are waiting for memory.
    pub(super) fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let mut state = lock(&self.budget.0);
        let has_grown = !state.queues.contains_key(&self.holder)
            && state.ledger.try_add(&self.holder, bytes - self.bytes);
        if has_grown {
            self.bytes = bytes;
        }
        has_grown
    }

    /// Counts this permit against the share of `key`, if that has room. The size must not change afterwards.
    pub(super) fn try_count_for_key(&mut self, key: u32) -> bool {
        let ledger = &mut lock(&self.budget.0).ledger;
        let free = ledger.ceiling(&self.holder).saturating_sub(ledger.used);
        let held = ledger.of_keys.entry(key).or_default();
        let has_room = *held == 0 || *held + self.bytes <= free / 4;
        if has_room {
            *held += self.bytes;
            self.key = Some(key);
        }
        has_room
    }

    /// Waits for another permit of the same holder, as [`Budget::take`] does.
    pub(super) async fn another(&self, bytes: usize) -> Self {
        self.budget.take(self.holder.clone(), bytes).await
    }

    pub(super) fn another_empty(&self) -> Self {
        self.budget.empty_permit(self.holder.clone())
    }

    /// Largest size of this permit at which its holder has at most half of what the other holders leave. `None` if the
    /// budget has no limit.
    pub(super) fn room(&self) -> Option<usize> {
        let ledger = &lock(&self.budget.0).ledger;
        let held = ledger.held.get(&self.holder).copied().unwrap_or(0);
        let share = ledger.ceiling(&self.holder).saturating_sub(ledger.used - held) / 2;
        (ledger.limit != usize::MAX).then(|| share.saturating_sub(held - self.bytes))
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn holder(&self) -> &Holder {
        &self.holder
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        if self.bytes == 0 && self.waiter.is_none() {
            return;
        }
        let mut state = lock(&self.budget.0);
        let queued = self
            .waiter
            .and_then(|number| state.queues.get_mut(&self.holder)?.remove(&number));
        if queued.is_none() {
            state.ledger.release(&self.holder, self.bytes);
        }
        if let Some(key) = self.key
            && let Some(held) = state.ledger.of_keys.remove(&key)
            && held > self.bytes
        {
            state.ledger.of_keys.insert(key, held - self.bytes);
        }
        state.grant();
    }
}

impl fmt::Debug for MemoryPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryPermit")
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, poll};
    use proptest::prelude::*;

    use super::*;

    fn budget(limit: usize) -> Budget {
        let budget = Budget::default();
        budget.set_limit(limit);
        budget
    }

    fn service(name: &str) -> Holder {
        Holder::new(name, Tier::Service, Purpose::Answers)
    }

    /// Takes permits of `bytes` until one would have to wait.
    fn greedy(budget: &Budget, holder: &Holder, bytes: usize) -> Vec<MemoryPermit> {
        std::iter::from_fn(|| budget.take(holder.clone(), bytes).now_or_never()).collect()
    }

    #[test]
    fn greedy_holders_leave_room_for_newcomers_and_services_for_the_core() {
        let budget = budget(400);
        let held = ["a", "b", "c"].map(|name| greedy(&budget, &service(name), 1));
        assert_eq!(held.each_ref().map(Vec::len), [150, 75, 37]);
        let crowd: Vec<_> = (0..500)
            .map(|name| greedy(&budget, &service(&name.to_string()), 1))
            .collect();
        assert_eq!(budget.used(), 300);
        let keys = Holder::new("a", Tier::Core, Purpose::Answers);
        assert_eq!(greedy(&budget, &keys, 1).len(), 50);
        drop((held, crowd));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_key_that_many_clients_call_leaves_room_for_each_of_them() {
        let budget = budget(4_000);
        let take = |client: usize, key| {
            let mut permit = budget.empty_permit(service(&client.to_string()));
            (permit.try_grow_to(1) && permit.try_count_for_key(key)).then_some(permit)
        };
        for clients in [1, 50] {
            let hot: Vec<_> = (0..4_000).filter_map(|call| take(call % clients, 7)).collect();
            assert_eq!(hot.len(), 600);
            assert!(take(0, 8).is_some());
        }
        assert!(lock(&budget.0).ledger.of_keys.is_empty());
    }

    #[test]
    fn an_amount_beyond_the_limit_is_served_alone() {
        let budget = budget(400);
        let large = greedy(&budget, &service("a"), 1_000);
        assert_eq!(large.len(), 1);
        assert!(greedy(&budget, &service("b"), 1).is_empty());
    }

    #[tokio::test]
    async fn waiters_of_a_holder_are_served_in_order_and_a_dropped_one_lets_the_next_pass() {
        let budget = budget(400);
        let _held = budget.take(service("a"), 100).await;
        let mut large = Box::pin(budget.take(service("a"), 100));
        let mut small = Box::pin(budget.take(service("a"), 1));
        assert!(poll!(&mut large).is_pending());
        assert!(poll!(&mut small).is_pending());
        drop(large);
        assert!(poll!(&mut small).is_ready());
    }

    proptest! {
        /// Each step begins to wait for an amount, or drops a waiter or permit, which may have been granted unseen.
        #[test]
        fn nothing_stays_taken_or_queued(steps in prop::collection::vec((0_u8..3, 0_usize..200, any::<bool>()), 0..60)) {
            let budget = budget(400);
            let mut takers = Vec::new();
            for (name, bytes, drops) in steps {
                if drops && !takers.is_empty() {
                    drop(takers.swap_remove(bytes % takers.len()));
                    continue;
                }
                let mut waiter = Box::pin(budget.take(service(&name.to_string()), bytes));
                let permit = (&mut waiter).now_or_never();
                takers.push((waiter, permit));
                prop_assert!(budget.used() < 300 + 200);
            }
            drop(takers);
            let state = lock(&budget.0);
            prop_assert_eq!((state.ledger.used, state.ledger.held.len(), state.queues.len()), (0, 0, 0));
        }
    }
}
