//! [`Replayed`]: the unflushed batches of all replicas, rebuilt from the files of a journal.

use std::{collections::BTreeMap, io, path::Path};

use rivven_cluster::disk::File;

use super::{
    file::{self, Content, Found, Name},
    list::{Ends, List},
    tails::Tails,
};
use crate::{Batch, segments::dir::renew_names, store::Key};

#[derive(Default)]
pub(super) struct Replayed {
    pub(super) ends: Ends,
    pub(super) tails: Tails,
    /// Replicas with damaged batches in the journal, each with the end offset of its last damaged batch.
    pub(super) lost_batches: BTreeMap<Key, u64>,
    /// Whether the journal has lost bytes or whole files, and it is unknown whose entries they held. Every replica may
    /// then have lost entries.
    pub(super) has_lost_bytes: bool,
}

impl Replayed {
    /// Reads the journal of a locked store, and makes every entry that it finds durable.
    pub(super) fn recover(store: &Path) -> io::Result<Self> {
        let dir = file::dir_in(store);
        let mut replayed = Self::default();
        let mut listed = List::of(&dir).read()?;
        for name in Name::list(&dir)? {
            let file = File::change(&name.path(&dir))?;
            let Content {
                parts,
                synced_end,
                unsynced,
            } = Content::read(&file, name, listed.remove(&name).unwrap_or(0))?;
            let end = synced_end + unsynced.len() as u64;
            file.write_all_at(&unsynced, synced_end)?;
            file.set_len(end.min(file.size()?))?;
            file.sync_data()?;
            replayed.ends.insert(name, end);
            replayed.add(name, parts);
        }
        replayed.has_lost_bytes |= !listed.is_empty();
        if rivven_cluster::disk::is_dir(&dir) {
            renew_names(&dir)?;
        }
        Ok(replayed)
    }

    fn add(&mut self, name: Name, parts: Vec<Found>) {
        self.tails.file = name.number;
        for part in parts {
            match part {
                Found::Entry(entry) => {
                    if entry.batch.is_none() {
                        self.lost_batches.remove(&entry.key);
                    }
                    self.tails.apply(entry);
                }
                Found::LostBatch { key, end } => drop(self.lost_batches.insert(key, end)),
                Found::LostBytes => self.has_lost_bytes = true,
            }
        }
    }
}

/// Batches of a replica in the journal of `store`. The store may be in use. The replica's segments may contain the same
/// batches.
pub(crate) fn journaled(store: &Path, replica: Key) -> io::Result<Vec<Batch>> {
    let dir = file::dir_in(store);
    'again: loop {
        let mut replayed = Replayed::default();
        let mut listed = List::of(&dir).read()?;
        for name in Name::list(&dir)? {
            let known_end = listed.remove(&name).unwrap_or(0);
            match File::open(&name.path(&dir)) {
                // The running node has removed this file. Its batches may have moved to a newer file, so list the files
                // again.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && !Name::list(&dir)?.contains(&name) =>
                {
                    continue 'again;
                }
                file => replayed.add(name, Content::read(&file?, name, known_end)?.parts),
            }
        }
        return Ok(replayed.tails.batches(replica));
    }
}
