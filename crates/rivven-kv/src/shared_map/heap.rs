//! Traversal of heap blocks in steps, which first counts them by region and then moves them out of sparse regions.
//!
//! An allocator returns only whole pages to the system, and cannot be told where to put a block. So the traversal
//! allocates until a block lies outside the sparse regions, and keeps the other blocks until it is dropped.

use std::{any::Any, collections::BTreeMap, mem, ops::Range, sync::Arc};

use bytes::Bytes;

use crate::KvEntry;

/// Size of a region of addresses: several pages, because allocators return those of small blocks in groups.
pub(crate) const REGION_BYTES: usize = 64 << 10;

/// A region whose blocks have fewer bytes is sparse.
const DENSE_BYTES: usize = REGION_BYTES / 4 * 3;

/// Bytes counted per block for its header and rounding.
const BLOCK_OVERHEAD_BYTES: usize = 16;

/// Largest value that is moved. Allocators give larger ones pages of their own.
const MAX_MOVED_BYTES: usize = 128 << 10;

/// Cost of a visit or an allocation, in copied bytes that take as long.
const OPERATION_COST: usize = 512;

/// The step has used its budget.
pub(crate) struct Paused;

/// Owner of heap blocks.
pub(crate) trait Blocks {
    /// Visits all blocks, and may replace them by equal ones.
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused>;
}

/// State of the traversal.
#[derive(Debug, Default)]
pub(crate) struct Heap {
    /// Bytes of blocks by region. Has only the sparse regions once blocks are moved.
    regions: BTreeMap<usize, usize>,
    is_moving: bool,
    /// Cost that is left for this step.
    pub(crate) budget: usize,
    /// Indexes at which the next step continues, the outermost last. A change in between can make it skip or repeat
    /// blocks, which only returns less memory.
    position: Vec<usize>,
    /// Blocks in sparse regions. The allocator would offer them again if they were freed.
    held: Vec<Arc<dyn Any>>,
    keys: Copies<str>,
    entries: Copies<KvEntry>,
}

impl Heap {
    /// Ends the counting. Returns `false` if it has ended before, or no region is sparse.
    pub(crate) fn start_moving(&mut self) -> bool {
        self.regions.retain(|_, bytes| *bytes < DENSE_BYTES);
        !mem::replace(&mut self.is_moving, true) && !self.regions.is_empty()
    }

    /// Visits `items`, from the one at which the last step has paused.
    pub(crate) fn visit_all<'a, T: Blocks + ?Sized + 'a>(
        &mut self,
        items: impl IntoIterator<Item = &'a mut T>,
    ) -> Result<(), Paused> {
        let from = self.position.pop().unwrap_or(0);
        for (at, item) in items.into_iter().enumerate().skip(from) {
            let visited = self.spend(0).and_then(|()| item.visit(self));
            visited.inspect_err(|_| self.position.push(at))?;
            self.position.clear();
        }
        Ok(())
    }

    /// Counts `blocks` for one of their `owners`. After the counting, returns whether one lies in a sparse region.
    pub(crate) fn must_move(&mut self, blocks: &[Range<usize>], owners: usize) -> bool {
        if self.is_moving {
            return blocks.iter().any(|block| self.is_sparse(block));
        }
        for (region, bytes) in blocks.iter().flat_map(regions) {
            let counted = self.regions.entry(region).or_default();
            *counted = counted.saturating_add((bytes + BLOCK_OVERHEAD_BYTES) / owners);
        }
        false
    }

    /// Calls `allocate` until the `block` of its result lies outside the sparse regions.
    pub(crate) fn place<T: 'static>(
        &mut self,
        allocate: impl Fn() -> T,
        block: impl Fn(&T) -> Range<usize>,
    ) -> Result<T, Paused> {
        let mut rejected = Vec::new();
        let placed = loop {
            let new = allocate();
            let block = block(&new);
            let spent = self.spend(block.len());
            if !self.is_sparse(&block) {
                break Ok(new);
            }
            rejected.push(new);
            if let Err(paused) = spent {
                break Err(paused);
            }
        };
        if !rejected.is_empty() {
            self.hold(Arc::new(rejected));
        }
        placed
    }

    /// Keeps a replaced block allocated.
    pub(crate) fn hold(&mut self, replaced: Arc<dyn Any>) {
        self.held.push(replaced);
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Paused> {
        self.budget = self.budget.saturating_sub(OPERATION_COST + bytes);
        if self.budget == 0 { Err(Paused) } else { Ok(()) }
    }

    fn is_sparse(&self, block: &Range<usize>) -> bool {
        regions(block).any(|(region, _)| self.regions.contains_key(&region))
    }
}

/// Addresses of an `Arc`, with its two counts.
pub(crate) fn arc_block<T: ?Sized>(arc: &Arc<T>) -> Range<usize> {
    let start = Arc::as_ptr(arc).addr();
    start - size_of::<[usize; 2]>()..start + size_of_val(&**arc)
}

/// Addresses of a `Vec`, with its spare capacity.
pub(crate) fn vec_block<T>(vec: &Vec<T>) -> Range<usize> {
    let start = vec.as_ptr().addr();
    start..start + vec.capacity() * size_of::<T>()
}

/// Addresses of a value, or none if it is too large to be moved.
fn value_block(value: &Bytes) -> Range<usize> {
    let start = value.as_ptr().addr();
    match value.len() {
        len @ ..=MAX_MOVED_BYTES => start..start + len,
        _ => start..start,
    }
}

/// Regions that `block` lies in, each with the number of its bytes there.
fn regions(block: &Range<usize>) -> impl Iterator<Item = (usize, usize)> {
    let regions = block.start / REGION_BYTES..block.end.div_ceil(REGION_BYTES);
    regions.filter(|_| !block.is_empty()).map(|region| {
        let start = region * REGION_BYTES;
        let end = block.end.min(start.saturating_add(REGION_BYTES));
        (region, end - block.start.max(start))
    })
}

/// Replaced blocks of one type. All owners of a block get the same copy.
#[derive(Debug)]
struct Copies<T: ?Sized> {
    /// Keeps the addresses in `shared` from being used again.
    replaced: Vec<Arc<T>>,
    /// Copies of blocks with several owners, by the address of the replaced block.
    shared: BTreeMap<usize, Arc<T>>,
}

impl<T: ?Sized> Default for Copies<T> {
    fn default() -> Self {
        Self {
            replaced: Vec::new(),
            shared: BTreeMap::new(),
        }
    }
}

impl<T: ?Sized> Copies<T> {
    /// Replaces `arc` by the copy that another owner got. Returns `false` if there is none.
    fn reuse(&self, arc: &mut Arc<T>) -> bool {
        let copy = self.shared.get(&Arc::as_ptr(arc).addr());
        copy.map(|copy| *arc = Arc::clone(copy)).is_some()
    }

    fn replace(&mut self, arc: &mut Arc<T>, copy: Arc<T>) {
        if Arc::strong_count(arc) > 1 {
            self.shared.insert(Arc::as_ptr(arc).addr(), Arc::clone(&copy));
        }
        self.replaced.push(mem::replace(arc, copy));
    }
}

impl Blocks for Arc<str> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        if heap.must_move(&[arc_block(self)], Self::strong_count(self)) && !heap.keys.reuse(self) {
            let copy = heap.place(|| Self::from(&**self), arc_block)?;
            heap.keys.replace(self, copy);
        }
        Ok(())
    }
}

impl Blocks for Arc<KvEntry> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        let blocks = [arc_block(self), value_block(&self.value)];
        if !heap.must_move(&blocks, Self::strong_count(self)) || heap.entries.reuse(self) {
            return Ok(());
        }
        // The value is placed first, because larger blocks fill the gaps with fewer allocations.
        let value = match self.value.len() {
            ..=MAX_MOVED_BYTES => heap.place(|| Bytes::copy_from_slice(&self.value), value_block)?,
            _ => self.value.clone(),
        };
        let without_value = || KvEntry {
            value: Bytes::new(),
            ..**self
        };
        let mut copy = heap.place(|| Self::new(without_value()), arc_block)?;
        Self::make_mut(&mut copy).value = value;
        heap.entries.replace(self, copy);
        Ok(())
    }
}

impl<A: Blocks, B: Blocks> Blocks for (A, B) {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        heap.visit_all::<dyn Blocks>([&mut self.0 as _, &mut self.1 as _])
    }
}

/// Implements [`Blocks`] for a type by visiting the named fields.
macro_rules! blocks {
    ($type:ty $(, $field:ident)*) => {
        impl $crate::shared_map::heap::Blocks for $type {
            fn visit(&mut self, heap: &mut $crate::shared_map::heap::Heap) -> Result<(), $crate::shared_map::heap::Paused> {
                heap.visit_all::<dyn $crate::shared_map::heap::Blocks>([$(&mut self.$field as _),*])
            }
        }
    };
}
pub(crate) use blocks;

blocks!(());
blocks!(u64);

impl<T: Blocks> Blocks for Option<T> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        heap.visit_all(self)
    }
}

impl<T: Blocks + Clone> Blocks for Arc<[T]> {
    fn visit(&mut self, heap: &mut Heap) -> Result<(), Paused> {
        heap.visit_all(Self::make_mut(self))
    }
}
