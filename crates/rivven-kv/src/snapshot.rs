//! Snapshots of a `KvStore`: a header, then one record at a time, so that the encoded snapshot is never in memory as a
//! whole. Decoding validates all input.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use serde::de::DeserializeOwned;

use crate::{
    KvEntry, KvStore, LeaseId,
    expiry::Deadline,
    history::{History, Limits},
    lease::Lease,
    owner::{OwnerId, Slot, key_bytes},
    records::{invalid, read_record, read_u64, write_record, write_u64},
};

/// Version that is written. Version 0 has no owners of keys and leases.
const VERSION: u8 = 1;

/// Size limit in bytes of one record: key, value and numbers. Leaves room for keys and values of releases with
/// higher limits.
const MAX_RECORD_BYTES: usize = (4 << 20) + 128;

/// Lease id, whether the lease belongs to a single key, time to live in ms, expiry in log time.
type LeaseRecord = (LeaseId, bool, u64, Option<u64>);

/// Largest revision and largest number of granted leases. No store gets there, and counting on from it cannot
/// overflow.
const MAX_COUNTED: u64 = 1 << 62;

impl KvStore {
    /// Writes a snapshot of the store to `out`.
    ///
    /// Layout: version, revision, oldest revision, number of leases ever granted; number of leases and each
    /// lease; number of keys and each key; for every revision after the oldest, the number of its changes and the
    /// previous entry of each changed key. The new entry of a change is not stored: it is the previous entry of
    /// the key's next change, or the current one.
    ///
    /// The number of clients that own anything, and the number and name of each, precede the leases. Each
    /// lease and key ends with the number of its owner, or 0.
    ///
    /// # Errors
    /// Errors of `out`.
    pub fn encode(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&[VERSION])?;
        write_u64(out, self.revision)?;
        write_u64(out, self.history.oldest())?;
        write_u64(out, self.leases.granted())?;
        write_u64(out, self.owners.len() as u64)?;
        for (id, name, _) in self.owners.iter() {
            write_record(out, &(id, &**name))?;
        }
        write_u64(out, self.leases.len() as u64)?;
        for (id, lease, deadline) in self.leases.iter() {
            let record: LeaseRecord = (id, lease.of_key, deadline.ttl_ms, deadline.at_ms);
            write_record(out, &(record, lease.owner))?;
        }
        write_u64(out, self.map.len() as u64)?;
        for (key, slot) in self.map.iter() {
            write_record(out, &((&**key, &*slot.entry), slot.owner))?;
        }
        for (_, indexes) in self.history.revisions_from(0) {
            write_u64(out, indexes.len() as u64)?;
            for change in self.history.changes(indexes) {
                write_record(out, &(&*change.key, change.previous.as_deref()))?;
            }
        }
        Ok(())
    }

    /// Decodes a snapshot written by [`KvStore::encode`].
    ///
    /// # Errors
    /// `input` cannot be read, or is not a valid snapshot.
    pub fn decode(input: &mut dyn Read) -> io::Result<Self> {
        decode(input, Limits::default())
    }
}

/// Decodes a snapshot and checks all invariants of the store, so that an invalid snapshot causes an error
/// here instead of a panic or diverging replicas later. Revisions beyond `limits` are dropped while reading,
/// oldest first.
pub(super) fn decode(input: &mut dyn Read, limits: Limits) -> io::Result<KvStore> {
    let mut version = [0];
    input.read_exact(&mut version)?;
    if version > [VERSION] {
        let text = "the snapshot of the key-value store has an unknown version; upgrade this node";
        return Err(invalid(text));
    }
    let with_owners = version == [VERSION];
    let revision = read_u64(input)?;
    let oldest = read_u64(input)?;
    let granted = read_u64(input)?;
    if revision.max(granted) > MAX_COUNTED {
        return Err(invalid(
            "the snapshot has an impossible number of revisions or leases",
        ));
    }
    if oldest > revision {
        return Err(invalid(
            "the oldest revision in the snapshot is after the last one",
        ));
    }
    let mut store = KvStore {
        revision,
        history: History::starting_at(oldest, limits),
        ..KvStore::default()
    };
    if with_owners {
        read_owners(&mut store, input)?;
    }
    read_leases(&mut store, granted, with_owners, input)?;
    read_keys(&mut store, with_owners, input)?;
    let used = store.owners.restored();
    used.ok_or_else(|| invalid("a client in the snapshot owns nothing"))?;
    read_history(&mut store, input)?;
    Ok(store)
}

/// Reads a record with its owner, if the snapshot has owners, and lets the content belong to its owner.
fn read_owned<T: DeserializeOwned>(
    store: &mut KvStore,
    with_owners: bool,
    input: &mut dyn Read,
) -> io::Result<T> {
    let (record, owner): (T, OwnerId) = if with_owners {
        read_record(input, MAX_RECORD_BYTES)?
    } else {
        (read_record(input, MAX_RECORD_BYTES)?, 0)
    };
    let known = store.owners.restore_for(owner);
    known.ok_or_else(|| invalid("a key or lease in the snapshot has an unknown owner"))?;
    Ok(record)
}

fn read_owners(store: &mut KvStore, input: &mut dyn Read) -> io::Result<()> {
    for _ in 0..read_u64(input)? {
        let (id, name): (OwnerId, String) = read_record(input, MAX_RECORD_BYTES)?;
        let new = store.owners.restore(id, &name);
        new.ok_or_else(|| invalid("the owners in the snapshot are not sorted"))?;
    }
    Ok(())
}

fn read_leases(store: &mut KvStore, granted: u64, with_owners: bool, input: &mut dyn Read) -> io::Result<()> {
    for _ in 0..read_u64(input)? {
        let (id, of_key, ttl_ms, at_ms): LeaseRecord = read_owned(store, with_owners, input)?;
        let owner = store.owners.granted(of_key);
        let keys = 0;
        let lease = Lease { keys, of_key, owner };
        let restored = store.leases.restore(id, lease, Deadline { ttl_ms, at_ms });
        restored.ok_or_else(|| invalid("the leases in the snapshot are not sorted"))?;
    }
    let possible = store.leases.set_granted(granted);
    possible.ok_or_else(|| invalid("the snapshot has more leases than were ever granted"))
}

fn read_keys(store: &mut KvStore, with_owners: bool, input: &mut dyn Read) -> io::Result<()> {
    let mut last: Option<Arc<str>> = None;
    for _ in 0..read_u64(input)? {
        let (key, entry): (String, KvEntry) = read_owned(store, with_owners, input)?;
        let key: Arc<str> = key.into();
        if last.is_some_and(|last| last >= key) {
            return Err(invalid("the keys in the snapshot are not sorted"));
        }
        check_entry(&entry, store.revision)?;
        if let Some(lease) = entry.lease {
            let attached = store.leases.attach(lease, &key);
            attached.ok_or_else(|| invalid("a key in the snapshot refers to a missing lease"))?;
        }
        let owner = store.owners.put(key_bytes(&key, &entry.value), None);
        let entry = Arc::new(entry);
        store.map.insert(Arc::clone(&key), Slot { entry, owner });
        last = Some(key);
    }
    Ok(())
}

fn read_history(store: &mut KvStore, input: &mut dyn Read) -> io::Result<()> {
    for revision in store.history.oldest() + 1..=store.revision {
        let count = read_u64(input)?;
        if count == 0 {
            return Err(invalid("the snapshot has a revision without changes"));
        }
        let mut last: Option<Arc<str>> = None;
        for _ in 0..count {
            let (key, previous): (String, Option<KvEntry>) = read_record(input, MAX_RECORD_BYTES)?;
            let key: Arc<str> = key.into();
            if last.is_some_and(|last| last >= key) {
                return Err(invalid(
                    "the changes of a revision in the snapshot are not sorted",
                ));
            }
            if let Some(previous) = &previous {
                check_entry(previous, revision - 1)?;
            }
            store.history.restore(revision, Arc::clone(&key), previous);
            store.history.limit();
            last = Some(key);
        }
    }
    store.history.link(&store.map)?;
    store.history.limit();
    Ok(())
}

/// Checks the revisions and version of an entry that was last put at revision `latest` or earlier.
fn check_entry(entry: &KvEntry, latest: u64) -> io::Result<()> {
    let KvEntry {
        create_revision: created,
        mod_revision: changed,
        version,
        ..
    } = *entry;
    let possible = (1..=changed).contains(&created) && changed <= latest;
    // Each revision increases the version at most once.
    if possible && (1..=changed - created + 1).contains(&version) {
        return Ok(());
    }
    Err(invalid(
        "a key in the snapshot has an impossible revision or version",
    ))
}
