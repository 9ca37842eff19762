//! Limit of the length of a transaction: the setting `transaction-operations`.
//!
//! A transaction of up to [`MAX_TXN_OPS`] is valid in every release and at every value of the setting. A longer one
//! needs feature level 9, so it never reaches a node that lacks the setting. Each replica compares it with the setting
//! when it applies the transaction, so all replicas decide alike, also while the setting changes.

use rivven_kv::{KvTxn, MAX_TXN_OPS, Refusal};
use rivven_partition::PartitionMap;
use rivven_types::codes;

/// Level of the feature `rivven` that a transaction of more than [`MAX_TXN_OPS`] needs.
pub(crate) const LEVEL: u32 = 9;

const SETTING: &str = "transaction-operations";

/// Largest value of the setting.
///
/// The costliest transaction of this length holds up the state machine about as long as a command that deletes
/// [`MAX_DELETED_KEYS`](rivven_kv::MAX_DELETED_KEYS); the example `transaction_time` of `rivven-kv` measures both. The
/// results of so many puts also fit into the cache for repeated writes.
const LARGEST_LIMIT: usize = 2_048;

/// Number of entries in the longest of the three lists of `txn`.
pub fn length(txn: &KvTxn) -> usize {
    txn.compare.len().max(txn.then.len()).max(txn.otherwise.len())
}

/// Checks a length against the setting in `map`.
pub(crate) fn check_setting(length: usize, map: &PartitionMap) -> Result<(), Refusal> {
    let setting = map.settings().get(SETTING).and_then(|text| text.parse().ok());
    let limit = setting.unwrap_or(MAX_TXN_OPS);
    if length <= limit {
        return Ok(());
    }
    check_largest(length)?;
    Err(too_long(format!(
        "{length} comparisons or operations, the limit is {limit}; split them, or ask an operator to raise `{SETTING}`"
    )))
}

/// Refuses a length that no value of the setting allows.
pub(crate) fn check_largest(length: usize) -> Result<(), Refusal> {
    if length <= LARGEST_LIMIT {
        return Ok(());
    }
    Err(too_long(format!(
        "{length} comparisons or operations, the fixed upper end of `{SETTING}` is {LARGEST_LIMIT}; split them"
    )))
}

/// Gives a transaction that lacks the feature level the code with which earlier releases refuse it. Returns any other
/// `refusal` unchanged.
pub fn explain(length: usize, refusal: Refusal) -> Refusal {
    if length <= MAX_TXN_OPS || refusal.code != codes::FEATURE_NOT_FINALIZED {
        return refusal;
    }
    too_long(format!(
        "{length} comparisons or operations, the limit is {MAX_TXN_OPS}; split them, or ask an operator to finalise \
         feature level {LEVEL} and to raise `{SETTING}`"
    ))
}

fn too_long(message: String) -> Refusal {
    Refusal::new(codes::OPERATIONS_OUT_OF_RANGE, message)
}
