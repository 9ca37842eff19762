//! [`Store`]: the real store of keys, as a value.

use std::hash::{Hash, Hasher};

use rivven_cluster::{
    KvTxn,
    keys::{KvCommand, KvResponse, KvStore},
};

use crate::{
    record::{HEAD, Head, Record, decode, encode, member_key},
    tests::model::GROUP,
};

#[derive(Clone, Default)]
pub(super) struct Store {
    keys: KvStore,
    /// Revision of the last write, which is also that of the head.
    pub(super) revision: u64,
    /// Decoded records in `keys`.
    pub(super) members: Vec<StoredMember>,
}

#[derive(Clone, Hash)]
pub(super) struct StoredMember {
    pub(super) name: String,
    pub(super) revision: u64,
    pub(super) record: Record,
}

/// Transaction on its way to the store.
#[derive(Clone)]
pub(super) struct Write(pub(super) KvTxn);

impl Store {
    /// Store after `txn`, or `None` if the condition of `txn` fails.
    pub(super) fn after(&self, txn: KvTxn) -> Option<Self> {
        let mut keys = self.keys.clone();
        let revision = match keys.execute(KvCommand::Txn(txn)) {
            KvResponse::Txn {
                revision, succeeded, ..
            } => succeeded.then_some(revision)?,
            other => panic!("{other:?}"),
        };
        let prefix = member_key(GROUP, "");
        let members = keys.prefix(&prefix).map(|(key, entry)| StoredMember {
            name: key[prefix.len()..].to_owned(),
            revision: entry.mod_revision,
            record: Record::decode(key, &entry.value).unwrap(),
        });
        let members = members.collect();
        Some(Self {
            keys,
            revision,
            members,
        })
    }

    pub(super) fn head(&self) -> Option<Head> {
        let entry = self.keys.get(HEAD)?;
        Some(decode(HEAD, &entry.value).unwrap())
    }

    pub(super) fn member(&self, name: &str) -> Option<&StoredMember> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// Covers the keys that coordinators and commits read.
impl Hash for Store {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let token = self.head().map(|head| head.token);
        (token, self.revision, &self.members).hash(hasher);
    }
}

impl Hash for Write {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        encode(&self.0).hash(hasher);
    }
}
