//! Keys that a command or query reads or changes, for access control.

use rivven_types::internal::encoding;

use super::{listing::ListQuery, predecessor::PredecessorQuery};
use crate::{KeyRange, KvCommand, KvOp, KvQuery, KvStore, KvTxn};

/// Keys that a command or query uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUse {
    /// The keys.
    pub keys: KeyRange,
    /// Whether they may be changed, not only read.
    pub is_write: bool,
}

impl KeyUse {
    fn read(keys: KeyRange) -> Self {
        Self {
            keys,
            is_write: false,
        }
    }

    fn write(keys: KeyRange) -> Self {
        Self { keys, is_write: true }
    }
}

impl KvCommand {
    /// Keys that the command reads or changes. `None` if they depend on the state of the store, as for a lease that is
    /// revoked.
    #[must_use]
    #[doc(hidden)]
    pub fn key_uses(&self) -> Option<Vec<KeyUse>> {
        match self {
            Self::Put { key, .. } | Self::Delete { key } | Self::Cas { key, .. } => {
                Some(vec![KeyUse::write(KeyRange::key(key))])
            }
            Self::DeleteRange { range } => Some(vec![KeyUse::write(range.clone())]),
            Self::Txn(txn) => Some(txn.key_uses()),
            Self::GrantLease { .. } | Self::RenewLease { .. } => Some(Vec::new()),
            Self::RevokeLease { .. } | Self::Compact { .. } => None,
        }
    }
}

impl KvTxn {
    fn key_uses(&self) -> Vec<KeyUse> {
        let compared = self.compare.iter().map(|compare| KeyUse::read(compare.keys()));
        let operations = self.then.iter().chain(&self.otherwise).map(|op| match op {
            KvOp::Put { key, .. } | KvOp::Delete { key } => KeyUse::write(KeyRange::key(key)),
            KvOp::DeleteRange { range } => KeyUse::write(range.clone()),
            KvOp::Range { range, .. } => KeyUse::read(range.clone()),
        });
        compared.chain(operations).collect()
    }
}

impl KvStore {
    /// Keys that an encoded [`KvQuery`] reads. `None` if it cannot be decoded.
    #[must_use]
    #[doc(hidden)]
    pub fn keys_of_query(query: &[u8]) -> Option<Vec<KeyUse>> {
        if let Some(query) = PredecessorQuery::decode(query) {
            return Some(vec![KeyUse::read(query.range)]);
        }
        if let Some(query) = ListQuery::decode(query) {
            return Some(match query {
                ListQuery::Keys { range, .. } => vec![KeyUse::read(range)],
                ListQuery::Leases { .. } | ListQuery::LeaseKeys { .. } => Vec::new(),
            });
        }
        Some(match encoding::from_bytes(query).ok()? {
            KvQuery::Get { key, .. } => vec![KeyUse::read(KeyRange::key(key))],
            KvQuery::Range { range, .. } | KvQuery::Changes { range, .. } => vec![KeyUse::read(range)],
            KvQuery::Lease { .. } => Vec::new(),
        })
    }
}
