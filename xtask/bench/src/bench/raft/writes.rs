//! Keys, values and numbers of the writes that every measured system gets.

/// Size of each value, in bytes.
pub(in crate::bench) const VALUE_BYTES: usize = 256;

/// Number of keys, which are written in turn.
pub(in crate::bench) const KEYS: u64 = 10_000;

/// Key of write number `n`.
pub(in crate::bench) fn key(n: u64) -> String {
    format!("key-{:05}", n % KEYS)
}

/// Shared counter, which numbers the writes of all tasks.
#[derive(Clone, Debug, Default)]
pub(in crate::bench) struct Counter(std::sync::Arc<std::sync::atomic::AtomicU64>);

impl Counter {
    pub(in crate::bench) fn next(&self) -> u64 {
        self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
    }

    pub(in crate::bench) fn get(&self) -> u64 {
        self.0.load(std::sync::atomic::Ordering::Relaxed)
    }
}
