//! Seeded generator in place of the operating system's randomness.

use std::{
    fs::File,
    hash::BuildHasher,
    io::Read,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use rivven_types::internal::SplitMix64;

static TAKEN: AtomicBool = AtomicBool::new(false);
static STATE: AtomicU64 = AtomicU64::new(0);

/// Defines the C function `getrandom`, from which the standard library and the cryptography of a node take their
/// randomness, so that a simulation can seed it.
///
/// Write it once, at the top level of a test binary. Outside of [`run`](crate::run) the function returns the operating
/// system's randomness. Not for a program that runs real nodes. On other systems than Linux it defines nothing.
#[macro_export]
macro_rules! seeded_entropy {
    () => {
        /// Replacement for the C function `getrandom`.
        ///
        /// # Safety
        /// `out` must be valid for writes of `len` bytes.
        #[allow(
            unsafe_code,
            reason = "the one hook that a reproducible simulation needs"
        )]
        #[cfg(target_os = "linux")]
        #[unsafe(no_mangle)]
        unsafe extern "C" fn getrandom(out: *mut u8, len: usize, _flags: u32) -> isize {
            // SAFETY: the caller's promise is that of the C function; bytes may hold any value.
            let out = unsafe { ::std::slice::from_raw_parts_mut(out, len) };
            if $crate::internal::fill(out) {
                len.cast_signed()
            } else {
                -1
            }
        }
    };
}

/// Seeds the generator. From this call on, `getrandom` returns its numbers.
pub fn take_over(seed: u64) {
    STATE.store(seed, Ordering::SeqCst);
    TAKEN.store(true, Ordering::SeqCst);
}

/// Whether the program has [`seeded_entropy!`].
pub(crate) fn is_hooked() -> bool {
    let before = STATE.load(Ordering::SeqCst);
    let draw = || std::collections::hash_map::RandomState::new().hash_one(0);
    // A new thread, because each draws its seeds once.
    let drawn = std::thread::Builder::new()
        .spawn(draw)
        .map(|thread| thread.join().is_ok());
    drawn.unwrap_or(false) && STATE.load(Ordering::SeqCst) != before
}

/// Fills `out` for `getrandom`.
pub fn fill(out: &mut [u8]) -> bool {
    if !TAKEN.load(Ordering::SeqCst) {
        return File::open("/dev/urandom")
            .and_then(|mut file| file.read_exact(out))
            .is_ok();
    }
    for chunk in out.chunks_mut(8) {
        let state = STATE.fetch_add(SplitMix64::STEP, Ordering::SeqCst);
        let bytes = SplitMix64::mix(state).to_le_bytes();
        chunk
            .iter_mut()
            .zip(bytes)
            .for_each(|(place, byte)| *place = byte);
    }
    true
}
