//! [`WatchMemory`]: memory that watches keep between calls, as a part of the memory budget.

use super::{
    Admission, MemoryPermit, SMALL_BYTES,
    budget::{Holder, Purpose},
};
use crate::{identity::Rights, method::declaration::Tier};

/// Reservation whose size follows what a watch keeps alive. Dropping it releases the memory.
///
/// The router counts an answer only until it is sent. Use this type for memory that a slow reader keeps beyond that.
#[derive(Debug)]
pub struct WatchMemory(MemoryPermit);

/// Reservation in a budget without a limit.
impl Default for WatchMemory {
    fn default() -> Self {
        Self::of_node(&Admission::default(), "")
    }
}

impl WatchMemory {
    /// Empty reservation in the share that all watches of the sender with `rights` have.
    ///
    /// A slow reader keeps its memory for long. So the watches of callers fill only the part of the budget that
    /// services may use, and leave the rest to the calls for keys.
    #[must_use]
    pub fn of_caller(admission: &Admission, rights: &Rights) -> Self {
        let holder = Holder::new(rights.name(), Tier::Service, Purpose::Watches);
        Self(admission.0.budget.empty_permit(holder))
    }

    /// Empty reservation in the share `name`, for memory that the watches of all callers have in common.
    #[must_use]
    pub fn of_node(admission: &Admission, name: &str) -> Self {
        let holder = Holder::new(name, Tier::Core, Purpose::Watches);
        Self(admission.0.budget.empty_permit(holder))
    }

    /// Changes the size without asking the budget, for memory that is within [`Self::room`] or was reserved before.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.0.bytes() {
            self.0.set(bytes);
        }
    }

    /// Changes the size if the budget allows that now. Up to 4 KiB are always allowed, and are not counted.
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let counted = if bytes <= SMALL_BYTES { 0 } else { bytes };
        let is_allowed = self.0.try_grow_to(counted);
        if is_allowed {
            self.set(counted);
        }
        is_allowed
    }

    /// Releases the memory, and waits until `bytes` are reserved. If the future is dropped, nothing is reserved.
    pub async fn wait_for(&mut self, bytes: usize) {
        self.set(0);
        self.0 = self.0.another(bytes).await;
    }

    /// Moves the memory to a new reservation, and leaves this one empty.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let empty = self.0.another_empty();
        Self(std::mem::replace(&mut self.0, empty))
    }

    /// Largest size that the reservation may have now. `None` if the budget has no limit.
    #[must_use]
    pub fn room(&self) -> Option<usize> {
        self.0.room()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    fn admission() -> Admission {
        let admission = Admission::default();
        admission.set_memory_limit(16 * MIB);
        admission
    }

    #[test]
    fn the_room_is_half_of_what_other_shares_leave() {
        let admission = admission();
        let mut stores = WatchMemory::of_node(&admission, "stores");
        let mut queues = WatchMemory::of_node(&admission, "queues");
        stores.set(6 * MIB);
        assert_eq!([stores.room(), queues.room()], [Some(8 * MIB), Some(5 * MIB)]);
        queues.set(4 * MIB);
        assert_eq!(stores.room(), Some(6 * MIB));
        assert_eq!(WatchMemory::default().room(), None);
    }

    #[test]
    fn a_watch_beyond_the_share_of_its_caller_waits_unless_it_is_small() {
        let admission = admission();
        let mut slow = WatchMemory::of_caller(&admission, &Rights::MEMBER);
        let mut next = WatchMemory::of_caller(&admission, &Rights::MEMBER);
        assert!(slow.try_set(6 * MIB));
        assert!(!next.try_set(MIB));
        assert!(next.try_set(SMALL_BYTES));
        assert!(next.wait_for(MIB).now_or_never().is_none());
        assert_eq!(admission.memory_used(), 6 * MIB);
        drop(slow.take());
        assert!(next.wait_for(MIB).now_or_never().is_some());
        assert_eq!(admission.memory_used(), MIB);
    }
}
