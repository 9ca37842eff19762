//! Feeds the inputs of libFuzzer to one target of `cargo xtask fuzz`.
//!
//! The variable `FUZZ_TARGET` names the target. If `FUZZ_VALID_INPUT` names a directory, the target's valid input is
//! written to it before libFuzzer reads its corpus. Only this process can make that input, because it may contain keys.
#![no_main]

#[path = "../../fuzz/src/fuzz/targets/mod.rs"]
mod targets;

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::RefCell,
    env, fs, panic,
    path::Path,
    process,
};

use clap::ValueEnum as _;

use self::targets::{TargetName, interface::Target};

/// Largest single allocation, for inputs of a few kilobytes.
///
/// The largest frame has 8 MiB. Trusting a length field would allocate up to 4 GiB.
const MAX_ALLOCATION_BYTES: usize = 64 << 20;

thread_local! {
    static TARGET: RefCell<Option<Box<dyn Target>>> = const { RefCell::new(None) };
}

libfuzzer_sys::fuzz_target!(init: start(), |input: &[u8]| {
    let holds = TARGET.with_borrow_mut(|target| target.as_mut().expect("the target has started").feed(input));
    assert!(holds, "the input violates a property of the target");
});

fn start() {
    // A panic in any task ends the run. The exception is redb, which panics on damaged pages: the store catches that.
    let abort = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !panic
            .location()
            .is_some_and(|place| place.file().contains("/redb-"))
        {
            abort(panic);
        }
    }));
    let name = env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target");
    let name = TargetName::from_str(&name, false).expect("FUZZ_TARGET names a target");
    let target = name.start().expect("the target starts");
    if let Some(dir) = env::var_os("FUZZ_VALID_INPUT") {
        for (number, input) in target.corpus().iter().enumerate() {
            fs::write(Path::new(&dir).join(number.to_string()), input).expect("the directory is writable");
        }
    }
    TARGET.set(Some(target));
}

/// Allocator that ends the process at an allocation above [`MAX_ALLOCATION_BYTES`]. libFuzzer's own limit needs a
/// sanitizer, which the stable compiler lacks.
struct Limited;

#[global_allocator]
static ALLOCATOR: Limited = Limited;

// SAFETY: Each call is passed unchanged to the system's allocator.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > MAX_ALLOCATION_BYTES {
            eprintln!("an allocation has {} bytes", layout.size());
            process::abort();
        }
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
