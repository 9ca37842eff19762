//! Position of a queue, by which the model of the replicas builds the same queue again.

use rivven_transport_rpc::internal::lock;

use super::Queue;

impl Queue {
    /// Number of items that wait.
    pub(crate) fn item_count(&self) -> usize {
        lock(&self.items).items.len()
    }

    /// Removes the first `count` items, as [`Self::next`] does with those that are applied.
    pub(crate) fn remove_items(&self, count: usize) {
        let mut items = lock(&self.items);
        for _ in 0..count {
            items.pop();
        }
    }
}
