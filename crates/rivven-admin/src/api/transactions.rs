//! Bodies of transactions, and of deletions by prefix.

use serde::{Deserialize, Serialize};

use super::keys::KeyBody;

/// Body of `POST /v1/txn`. The operations of one branch take effect together, in order.
///
/// Each list has at most as many entries as the setting `transaction-operations` allows, by default 128.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TxnBody {
    /// Conditions.
    pub compare: Vec<TxnCompareBody>,
    /// Operations if all conditions hold.
    pub then: Vec<TxnOperationBody>,
    /// Operations if a condition does not hold.
    pub otherwise: Vec<TxnOperationBody>,
}

/// Condition on exactly one property of a key. A missing key has no value, and its numbers are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnCompareBody {
    /// The key, or the prefix for `prefix_count`.
    pub key: String,
    /// Relation of the key's property to the given one. Default: equal.
    pub is: Option<TxnRelation>,
    /// Whether the key exists.
    pub exists: Option<bool>,
    /// Value as text.
    pub value: Option<String>,
    /// Value in base64.
    pub value_base64: Option<String>,
    /// Number of revisions that wrote the key since its creation.
    pub version: Option<u64>,
    /// Revision of the last write.
    pub mod_revision: Option<u64>,
    /// Revision at which the key was created. For the key of a lock, it is the fencing token.
    pub create_revision: Option<u64>,
    /// Id of the key's lease; 0 if it has none.
    pub lease: Option<u64>,
    /// Number of keys that begin with `key`.
    pub prefix_count: Option<u32>,
}

/// Relation of a key's property to a given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TxnRelation {
    /// The property equals the given one.
    Equal,
    /// The property differs from the given one.
    NotEqual,
    /// The property is less than the given one.
    Less,
    /// The property is greater than the given one.
    Greater,
}

/// Operation of a transaction: exactly one of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnOperationBody {
    /// Writes a key.
    pub put: Option<TxnPutBody>,
    /// Deletes keys.
    pub delete: Option<TxnDeleteBody>,
    /// Reads keys.
    pub get: Option<TxnGetBody>,
}

/// Write of a key, with exactly one of `value` and `value_base64`, and at most one of `lease`, `ttl_ms` and
/// `keep_lease`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnPutBody {
    /// The key.
    pub key: String,
    /// Value as text.
    pub value: Option<String>,
    /// Value in base64.
    pub value_base64: Option<String>,
    /// Lease that removes the key when it ends.
    pub lease: Option<u64>,
    /// Time in milliseconds after which the key is removed.
    pub ttl_ms: Option<u64>,
    /// Whether the key keeps the lease or the expiry that it has.
    pub keep_lease: Option<bool>,
}

/// Deletion, with exactly one of `key` and `prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnDeleteBody {
    /// Single key.
    pub key: Option<String>,
    /// Prefix of the keys; not empty.
    pub prefix: Option<String>,
}

/// Read, with exactly one of `key` and `prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TxnGetBody {
    /// Single key.
    pub key: Option<String>,
    /// Prefix of the keys.
    pub prefix: Option<String>,
    /// Maximum number of keys. Default: 100; at most 1,000.
    pub limit: Option<u32>,
}

/// Answer of `POST /v1/txn`. Its changes are durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnDoneBody {
    /// Revision of the changes, or the current one if there were none.
    pub revision: u64,
    /// True if all conditions held.
    pub succeeded: bool,
    /// Result of each executed operation.
    pub results: Vec<TxnResultBody>,
}

/// Result of an operation. Fields that do not apply to it are missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResultBody {
    /// Lease of the written key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// Number of deleted keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u32>,
    /// Entries that were read, sorted by key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries: Option<Vec<KeyBody>>,
    /// True if keys with the prefix were left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more: Option<bool>,
}

/// Answer of `DELETE /v1/kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedKeysBody {
    /// Revision of the deletion, or the current one if there was no such key.
    pub revision: u64,
    /// Number of deleted keys, at most 10,000.
    pub deleted: u32,
    /// True if keys are left. Repeat the request to delete them.
    pub more: bool,
}
