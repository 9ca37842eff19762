//! Access to the position of a queue, so that the model check of the replicas can rebuild an identical queue.

use rivven_transport_rpc::internal::lock;

use super::Queue;

impl Queue {
    /// Number of items that wait.
    pub(crate) fn item_count(&self) -> usize {
        lock(&self.items).items.len()
    }

    /// Removes the first `count` items, as [`Self::next`] removes items that have been applied.
    pub(crate) fn remove_items(&self, count: usize) {
        let mut items = lock(&self.items);
        for _ in 0..count {
            items.pop();
        }
    }
}
