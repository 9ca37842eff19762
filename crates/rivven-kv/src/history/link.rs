//! Restores the history from a snapshot, which stores only the previous entry of each change.

use std::{io, ops::Range, sync::Arc};

use super::{Change, History, KvEntry};
use crate::{owner::Slot, records::invalid, shared_map::SharedMap};

impl History {
    /// Adds a change from a snapshot in the order that [`Self::record`] requires. Skips revisions that are
    /// already dropped. The history must not be read until [`Self::link`] has set the new entries.
    pub(crate) fn restore(&mut self, at: u64, key: Arc<str>, previous: Option<KvEntry>) {
        if at <= self.oldest {
            return;
        }
        self.push(Change {
            at,
            key,
            previous: previous.map(Arc::new),
            entry: None,
        });
    }

    /// Sets the new entry of every change: the previous entry of the key's next change or, for the last
    /// change, the entry in `map`. Refuses a history whose changes are inconsistent, because it could not be
    /// searched.
    pub(crate) fn link(&mut self, map: &SharedMap<Arc<str>, Slot>) -> io::Result<()> {
        let key = |index: &u32| self.changes.get(*index as usize).map(|change| &*change.key);
        let all: Range<u32> = 0..u32::try_from(self.changes.len()).map_err(io::Error::other)?;
        let mut indexes: Vec<u32> = all.collect();
        // The sort is stable, so the changes of one key stay in revision order.
        indexes.sort_by(|a, b| key(a).cmp(&key(b)));
        let ends = indexes.chunk_by(|a, b| key(a) == key(b)).map(<[u32]>::len);
        let ends: Vec<usize> = ends.collect();
        let mut rest = &indexes[..];
        let mut existing = 0;
        for len in ends {
            let Some((of_key, others)) = rest.split_at_checked(len) else {
                break;
            };
            rest = others;
            existing += usize::from(self.link_key(of_key, map)?);
        }
        let changed = map
            .iter()
            .filter(|(_, slot)| slot.entry.mod_revision > self.oldest);
        if changed.count() != existing {
            return Err(invalid(
                "a change of a key is missing from the history in the snapshot",
            ));
        }
        Ok(())
    }

    /// Links the changes of one key, given their indexes. Returns whether the key exists in `map`.
    fn link_key(&mut self, indexes: &[u32], map: &SharedMap<Arc<str>, Slot>) -> io::Result<bool> {
        let position = |index: &u32| *index as usize;
        let Some(first) = indexes.first().and_then(|at| self.changes.get(position(at))) else {
            return Ok(false);
        };
        let current = map.get_entry(&*first.key);
        // Share one allocation of the key between the map and all its changes.
        let key = Arc::clone(current.map_or(&first.key, |(key, _)| key));
        let mut entry = current.map(|(_, slot)| Arc::clone(&slot.entry));
        for at in indexes.iter().rev() {
            let Some(change) = self.changes.get_mut(position(at)) else {
                break;
            };
            let fits = match &entry {
                Some(entry) => entry.mod_revision == change.at,
                None => change.previous.is_some(),
            };
            if !fits {
                return Err(invalid(
                    "the history in the snapshot has contradictory changes of a key",
                ));
            }
            let removed = entry.is_none();
            let at = change.at;
            change.key = Arc::clone(&key);
            change.entry = entry;
            entry = change.previous.clone();
            if removed {
                self.index_removal(&key, at);
            }
        }
        if entry.is_some_and(|entry| entry.mod_revision > self.oldest) {
            return Err(invalid(
                "a change of a key is missing from the history in the snapshot",
            ));
        }
        Ok(current.is_some())
    }
}
