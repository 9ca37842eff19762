//! Mutexes that stay usable after a panic.

extern crate std;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex whose content is consistent even after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
