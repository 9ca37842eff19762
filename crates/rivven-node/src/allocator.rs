//! Allocator of a statically linked program: a per-thread cache of freed blocks in front of musl's `malloc`.
//!
//! The cache exists because musl has one lock for all threads, and unmaps pages as soon as they are free. Every block
//! still comes from musl. Freed memory therefore returns to the system as it would without the cache, except for up to
//! [`MAX_BYTES`] per thread.
#![expect(unsafe_code, reason = "an allocator hands out raw memory")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ffi::{c_int, c_uint, c_void},
    ptr,
    sync::OnceLock,
};

/// Alignment that `malloc` guarantees. The small size classes are also this many bytes apart.
const UNIT: usize = 16;

/// Bookkeeping overhead that musl adds to each allocation, in bytes. Each small size class is this much smaller than a
/// multiple of `UNIT`, so that a block plus the overhead fills one of musl's allocation slots exactly.
const HEADER: usize = 4;

/// Number of small size classes. They cover blocks of up to 16 KiB.
const SMALL: usize = 1_024;

/// Step between two large size classes, in bytes. There are `LARGE` such classes, which cover blocks of up to 256 KiB.
/// Larger blocks are not cached.
const PAGE: usize = 4_096;
const LARGE: usize = 64;

/// Maximum number of free blocks of one size class that a thread caches.
const MAX_BLOCKS: u32 = 512;

/// Maximum number of bytes that a thread caches. When the cache would exceed this limit, the thread frees all cached
/// blocks. That also releases the blocks of sizes that the thread no longer uses.
const MAX_BYTES: usize = 2 << 20;

// SAFETY: These are the signatures in `stdlib.h` and `pthread.h` on Linux.
unsafe extern "C" {
    fn malloc(size: usize) -> *mut c_void;
    fn free(block: *mut c_void);
    fn pthread_key_create(key: *mut c_uint, at_exit: extern "C" fn(*mut c_void)) -> c_int;
    fn pthread_setspecific(key: c_uint, value: *const c_void) -> c_int;
}

thread_local! {
    // The cache has no destructor, because registering a thread-local destructor may allocate.
    static CACHE: Cache = const {
        Cache {
            lists: [const { Cell::new((ptr::null_mut(), 0)) }; SMALL + LARGE + 1],
            bytes: Cell::new(0),
            is_open: Cell::new(None),
        }
    };
}

/// Size class: one of the block sizes to which allocation requests are rounded up.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Class(usize);

impl Class {
    /// Size class for an allocation. `None` if the block is too large or too strictly aligned to be cached.
    const fn of(size: usize, align: usize) -> Option<Self> {
        if align > UNIT || size > LARGE * PAGE {
            None
        } else if size + HEADER <= SMALL * UNIT {
            Some(Self((size + HEADER).div_ceil(UNIT)))
        } else {
            Some(Self(SMALL + size.div_ceil(PAGE)))
        }
    }

    const fn bytes(self) -> usize {
        if self.0 <= SMALL {
            self.0 * UNIT - HEADER
        } else {
            (self.0 - SMALL) * PAGE
        }
    }
}

/// Free blocks of one thread.
struct Cache {
    /// Linked list of free blocks for each size class, as its first block and its length. Each block begins with the
    /// address of the next block.
    lists: [Cell<(*mut u8, u32)>; SMALL + LARGE + 1],
    bytes: Cell<usize>,
    /// Whether the cache may keep blocks, which requires a handler that frees them when the thread exits. `None` until
    /// the thread first tries to cache a block.
    is_open: Cell<Option<bool>>,
}

impl Cache {
    fn take(&self, class: Class) -> Option<*mut u8> {
        let list = self.lists.get(class.0)?;
        let (block, count) = list.get();
        let count = count.checked_sub(1)?;
        // SAFETY: `keep` has written the address of the next free block into this block, and nobody has used this block
        // since.
        list.set((unsafe { block.cast::<*mut u8>().read() }, count));
        self.bytes.set(self.bytes.get() - class.bytes());
        Some(block)
    }

    /// Puts `block` into the cache, or frees it if the cache cannot take it.
    ///
    /// # Safety
    /// `block` must come from `malloc`, have the size of `class`, and no longer be in use.
    unsafe fn keep(&self, class: Class, block: *mut u8) {
        let list = self.lists.get(class.0).filter(|list| list.get().1 < MAX_BLOCKS);
        let Some(list) = list.filter(|_| self.is_open.get().unwrap_or_else(|| self.open())) else {
            // SAFETY: The caller guarantees that the block is from `malloc`, and no longer in use.
            return unsafe { free(block.cast()) };
        };
        if self.bytes.get() + class.bytes() > MAX_BYTES {
            self.clear();
        }
        let (next, count) = list.get();
        // SAFETY: Even a block of the smallest size class has room for a pointer, and `malloc` has aligned the block.
        unsafe { block.cast::<*mut u8>().write(next) };
        list.set((block, count + 1));
        self.bytes.set(self.bytes.get() + class.bytes());
    }

    #[cold]
    fn clear(&self) {
        for class in (0..self.lists.len()).map(Class) {
            while let Some(block) = self.take(class) {
                // SAFETY: The block comes from `malloc`, and `take` has removed it from its free list.
                unsafe { free(block.cast()) };
            }
        }
    }

    /// Registers a handler that clears the cache when this thread exits. Returns whether the registration succeeded.
    #[cold]
    fn open(&self) -> bool {
        extern "C" fn close(_: *mut c_void) {
            CACHE.with(|cache| {
                // Disable the cache. Destructors that run later in this thread may still free blocks, and those blocks
                // would leak if they were cached.
                cache.is_open.set(Some(false));
                cache.clear();
            });
        }
        static KEY: OnceLock<Option<c_uint>> = OnceLock::new();
        let key = KEY.get_or_init(|| {
            let mut key = 0;
            // SAFETY: The pointer is valid for the call.
            (unsafe { pthread_key_create(&raw mut key, close) } == 0).then_some(key)
        });
        // SAFETY: The key was created above. Its value is never read, so any pointer other than null will do.
        let is_open = key.is_some_and(|key| unsafe { pthread_setspecific(key, ptr::dangling()) } == 0);
        self.is_open.set(Some(is_open));
        is_open
    }
}

/// The system's allocator with a cache in each thread, for programs that are linked with musl.
///
/// musl has one lock for all threads, which slows a busy node. Declare this as the `#[global_allocator]` of such a
/// program, unless it has another one. Each thread keeps at most 2 MiB of freed memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct MuslAllocator;

// SAFETY: A given layout always maps to the same size class, or always to none. A block with a size class comes from
// `malloc`, and has the size of that class. All other blocks come from `System`. A block is in at most one free list,
// and each list is used by only one thread.
unsafe impl GlobalAlloc for MuslAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout.size(), layout.align()) {
            Some(class) => CACHE
                .with(|cache| cache.take(class))
                // SAFETY: `malloc` accepts any size.
                .unwrap_or_else(|| unsafe { malloc(class.bytes()) }.cast()),
            // SAFETY: `System.alloc` has the same contract as this method, and the caller upholds it.
            None => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: The caller passes the layout with which the block was allocated.
        unsafe {
            match Class::of(layout.size(), layout.align()) {
                Some(class) => CACHE.with(|cache| cache.keep(class, block)),
                None => System.dealloc(block, layout),
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the contract of `GlobalAlloc`. `write_bytes` runs only on a block that is not
        // null, and such a block has at least `layout.size()` bytes.
        unsafe {
            // If the block has no size class, let the system allocator zero it. Fresh pages are already zero, so the
            // system does not have to touch them. They then take no memory until they are used.
            if Class::of(layout.size(), layout.align()).is_none() {
                return System.alloc_zeroed(layout);
            }
            let block = self.alloc(layout);
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: The caller guarantees that the block and the new size are valid. The copy has the smaller of the two
        // sizes, so it fits both blocks.
        unsafe {
            match (
                Class::of(layout.size(), layout.align()),
                Class::of(size, layout.align()),
            ) {
                (None, None) => System.realloc(block, layout, size),
                (old, new) if old == new => block,
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// The tests run on this allocator, also with glibc.
#[cfg(test)]
mod tests {
    use std::thread;

    use rivven_types::internal::SplitMix64;

    use super::*;

    #[global_allocator]
    static ALLOCATOR: MuslAllocator = MuslAllocator;

    #[test]
    fn every_class_holds_its_sizes_and_an_address() {
        for size in 1..=LARGE * PAGE {
            let class = Class::of(size, UNIT).unwrap();
            assert!(
                class.0 <= SMALL + LARGE && class.bytes() >= size.max(size_of::<usize>()),
                "{size}"
            );
        }
        assert!(Class::of(LARGE * PAGE + 1, 1).is_none() && Class::of(64, 2 * UNIT).is_none());
    }

    #[test]
    fn blocks_keep_their_content_across_sizes_and_threads_and_the_cache_is_bounded() {
        let churn = |seed: u64, mut blocks: Vec<Vec<u8>>| {
            let mut random = SplitMix64::new(seed, 0);
            let mut below = |limit: usize| usize::try_from(random.below(limit as u64)).unwrap();
            for _ in 0..3_000 {
                let at = below(blocks.len());
                let bits = below(20);
                let size = below(1 << bits);
                let mark = u8::try_from(at).unwrap();
                let block = &mut blocks[at];
                assert_eq!(*block, vec![mark; block.len()]);
                block.truncate(size);
                block.shrink_to_fit();
                block.extend_from_slice(&vec![mark; size - block.len()]);
                assert!(CACHE.with(|cache| cache.bytes.get()) <= MAX_BYTES);
            }
            blocks
        };
        let mut blocks = vec![Vec::new(); 64];
        for seed in 0..4 {
            blocks = thread::scope(|scope| scope.spawn(|| churn(seed, blocks)).join().unwrap());
        }
    }

    #[test]
    fn the_end_of_a_thread_frees_its_blocks() {
        static KEY: OnceLock<c_uint> = OnceLock::new();
        static BYTES_AT_END: OnceLock<usize> = OnceLock::new();
        // Destructors run in any order. This one registers itself again, so that its second call follows all others.
        extern "C" fn observe(value: *mut c_void) {
            if value.addr() == 1 {
                // SAFETY: The key exists, and its value is never read through.
                unsafe { pthread_setspecific(*KEY.get().unwrap(), ptr::without_provenance(2)) };
            } else {
                BYTES_AT_END.get_or_init(|| CACHE.with(|cache| cache.bytes.get()));
            }
        }
        let mut key = 0;
        // SAFETY: The pointer is valid for the call.
        assert_eq!(unsafe { pthread_key_create(&raw mut key, observe) }, 0);
        KEY.set(key).unwrap();

        let keep_a_block = move || {
            // SAFETY: As in `observe`.
            unsafe { pthread_setspecific(key, ptr::without_provenance(1)) };
            drop(std::hint::black_box(vec![1_u8; 1_000]));
            CACHE.with(|cache| cache.bytes.get())
        };
        let kept = thread::scope(|scope| scope.spawn(keep_a_block).join().unwrap());
        assert!(kept >= 1_000);
        assert_eq!(BYTES_AT_END.get(), Some(&0));
    }
}
