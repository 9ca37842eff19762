//! Methods that count and remove the items of a queue. The model check of the replicas uses them to rebuild an
//! identical queue.

use rivven_types::internal::lock;

use super::Queue;

impl Queue {
    /// Number of items that wait.
    pub(crate) fn item_count(&self) -> usize {
        lock(&self.items).items.len()
    }

    /// Removes the first `count` items from the queue. This has the same effect as if the replica had applied them and
    /// [`Self::next`] had then removed them.
    pub(crate) fn remove_items(&self, count: usize) {
        let mut items = lock(&self.items);
        for _ in 0..count {
            items.pop();
        }
    }
}
