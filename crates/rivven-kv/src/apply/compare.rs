//! Evaluation of the conditions of a transaction.

use crate::{CompareTarget, Comparison, KvCompare, KvEntry, KvStore};

impl KvCompare {
    /// Whether the condition holds for the current keys of `store`.
    pub(super) fn holds(&self, store: &KvStore) -> bool {
        let entry = store.get(&self.key);
        let number = |of: fn(&KvEntry) -> u64| entry.map_or(0, of);
        match &self.target {
            CompareTarget::Exists(exists) => entry.is_some() == *exists,
            CompareTarget::Value(how, value) => entry.is_some_and(|entry| how.holds(&entry.value, value)),
            CompareTarget::Version(how, to) => how.holds(&number(|entry| entry.version), to),
            CompareTarget::ModRevision(how, to) => how.holds(&number(|entry| entry.mod_revision), to),
            CompareTarget::CreateRevision(how, to) => how.holds(&number(|entry| entry.create_revision), to),
            CompareTarget::KeyCount(how, to) => {
                // One key more decides every comparison.
                let to = *to as usize;
                let count = store.prefix(&self.key).take(to.saturating_add(1)).count();
                how.holds(&count, &to)
            }
            CompareTarget::Lease(how, to) => how.holds(&number(|entry| entry.lease.map_or(0, |id| id.0)), to),
        }
    }
}

impl Comparison {
    fn holds<T: Ord>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}
