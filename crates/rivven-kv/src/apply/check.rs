//! Static limits of commands, checked without the store's state.

use bytes::Bytes;
use rivven_types::codes;

use crate::{
    KeyRange, KvCommand, KvCompare, KvOp, KvTxn, Lifetime, Refusal,
    lease::{MAX_LEASE_TTL_MS, MIN_LEASE_TTL_MS},
};

/// Size limit in bytes of a key.
pub const MAX_KEY_BYTES: usize = 4 << 10;

/// Size limit in bytes of a value.
pub const MAX_VALUE_BYTES: usize = 1 << 20;

/// Maximum number of comparisons in a transaction, and of operations in each of its branches.
///
/// In a cluster, this is the default of the setting `transaction-operations`, which can allow more.
pub const MAX_TXN_OPS: usize = 128;

/// Maximum sum of the numbers with which the conditions of one transaction
/// [count keys](crate::CompareTarget::KeyCount). Other commands wait while the keys are counted.
pub const MAX_COUNTED_KEYS: usize = 10_000;

impl KvCommand {
    /// Checks the static limits, such as the length of keys.
    ///
    /// # Errors
    /// The limit that the command exceeds. Do not write the command to the log.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Put { key, value, lifetime } => check_put(key, value, *lifetime),
            Self::Delete { key } => check_key(key),
            Self::Cas {
                key,
                value: Some(value),
                lifetime,
                ..
            } => check_put(key, value, *lifetime),
            Self::Cas { key, value: None, .. } => check_key(key),
            Self::DeleteRange { range } => check_range(range),
            Self::Txn(txn) => check_txn(txn),
            Self::GrantLease { ttl_ms } => check_ttl(*ttl_ms),
            Self::RenewLease { .. } | Self::RevokeLease { .. } | Self::Compact { .. } => Ok(()),
        }
    }
}

fn check_txn(txn: &KvTxn) -> Result<(), Refusal> {
    let most = txn.compare.len().max(txn.then.len()).max(txn.otherwise.len());
    if most > MAX_TXN_OPS {
        let message =
            format!("{most} comparisons or operations, the fixed limit is {MAX_TXN_OPS}; split them");
        return Err(Refusal::new(codes::OPERATIONS_OUT_OF_RANGE, message));
    }
    check_txn_entries(txn)
}

/// Checks the static limits of each comparison and operation, but not their number.
///
/// # Errors
/// The limit that an entry exceeds.
pub fn check_txn_entries(txn: &KvTxn) -> Result<(), Refusal> {
    txn.compare
        .iter()
        .try_for_each(|compare| check_key(&compare.key))?;
    check_counts(&txn.compare)?;
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        KvOp::Put { key, value, lifetime } => check_put(key, value, *lifetime),
        KvOp::Delete { key } => check_key(key),
        KvOp::DeleteRange { range } | KvOp::Range { range, .. } => check_range(range),
    })
}

fn check_counts(conditions: &[KvCompare]) -> Result<(), Refusal> {
    let counts = conditions.iter().filter_map(KvCompare::counted_keys);
    let sum = counts.fold(0, usize::saturating_add);
    if sum > MAX_COUNTED_KEYS {
        let message = format!(
            "the conditions count up to {sum} keys, the fixed limit is {MAX_COUNTED_KEYS}; keep the number in a key"
        );
        return Err(Refusal::new(codes::OPERATIONS_OUT_OF_RANGE, message));
    }
    Ok(())
}

fn check_put(key: &str, value: &Bytes, lifetime: Lifetime) -> Result<(), Refusal> {
    check_key(key)?;
    check_value(value)?;
    match lifetime {
        Lifetime::Ttl(ttl_ms) => check_ttl(ttl_ms),
        Lifetime::Unlimited | Lifetime::Lease(_) | Lifetime::Keep => Ok(()),
    }
}

fn check_key(key: &str) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::new(codes::EMPTY_KEY, "the key is empty; give it a name"));
    }
    check_key_len(key)
}

fn check_key_len(key: &str) -> Result<(), Refusal> {
    if key.len() > MAX_KEY_BYTES {
        let message = format!(
            "the key has {} bytes, the fixed limit is {MAX_KEY_BYTES}; shorten it",
            key.len()
        );
        return Err(Refusal::new(codes::KEY_TOO_LONG, message));
    }
    Ok(())
}

fn check_range(range: &KeyRange) -> Result<(), Refusal> {
    check_key_len(range.start())?;
    // The exclusive end of a single-key range is one byte longer than the key.
    let end = range.end().unwrap_or_default();
    check_key_len(end.strip_suffix('\0').unwrap_or(end))
}

fn check_value(value: &Bytes) -> Result<(), Refusal> {
    if value.len() > MAX_VALUE_BYTES {
        let message = format!(
            "the value has {} bytes, the fixed limit is {MAX_VALUE_BYTES}; split it or store a reference",
            value.len()
        );
        return Err(Refusal::new(codes::VALUE_TOO_LARGE, message));
    }
    Ok(())
}

fn check_ttl(ttl_ms: u64) -> Result<(), Refusal> {
    if (MIN_LEASE_TTL_MS..=MAX_LEASE_TTL_MS).contains(&ttl_ms) {
        return Ok(());
    }
    let message = format!(
        "a time to live of {ttl_ms} ms is not within {MIN_LEASE_TTL_MS} to {MAX_LEASE_TTL_MS} ms, a fixed \
         range; choose one that is"
    );
    Err(Refusal::new(codes::TTL_OUT_OF_RANGE, message))
}
