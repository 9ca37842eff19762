//! Heap blocks of a shared map.

use std::{mem, sync::Arc};

use super::{Node, SharedMap};
use crate::shared_map::heap::{Blocks, Heap, Paused, arc_block, vec_block};

impl<K: Blocks + Clone + 'static, V: Blocks + Clone + 'static> Blocks for SharedMap<K, V> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        self.root.visit(heap)
    }
}

impl<K: Blocks + Clone + 'static, V: Blocks + Clone + 'static> Blocks for Arc<Node<K, V>> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        let content = match Self::make_mut(self) {
            Node::Leaf(entries) => vec_block(entries),
            Node::Inner(children) => vec_block(children),
        };
        if heap.must_move(&[arc_block(self), content], 1) {
            let mut copy = heap.place(|| Self::new(Node::Leaf(Vec::new())), arc_block)?;
            *Self::make_mut(&mut copy) = match Self::make_mut(self) {
                Node::Leaf(entries) => Node::Leaf(take(entries, heap)?),
                Node::Inner(children) => Node::Inner(take(children, heap)?),
            };
            let replaced = mem::replace(self, copy);
            heap.hold(replaced);
        }
        match Self::make_mut(self) {
            Node::Leaf(entries) => heap.visit_all(entries),
            Node::Inner(children) => heap.visit_all(children),
        }
    }
}

/// Moves the `items` to a new block. Leaves them in place if the step pauses.
fn take<T: 'static>(items: &mut Vec<T>, heap: &mut Heap) -> Result<Vec<T>, Paused> {
    let mut moved = heap.place(|| Vec::with_capacity(items.len()), vec_block)?;
    moved.append(items);
    Ok(moved)
}
