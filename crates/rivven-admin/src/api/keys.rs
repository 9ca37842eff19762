//! Bodies of the key-value store.

use data_encoding::BASE64;
use rivven_cluster::{KvEntry, keys::KvEvent};
use serde::{Deserialize, Serialize};

/// Answer of `GET /v1/kv`, and part of the snapshot at the start of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingBody {
    /// Revision of the listing. A watch from the next revision delivers all later changes.
    pub revision: u64,
    /// Entries, sorted by key.
    pub entries: Vec<KeyBody>,
    /// True if there are more entries.
    pub more: bool,
}

/// Key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBody {
    /// The key.
    pub key: String,
    /// Value in base64 (RFC 4648, section 4).
    pub value_base64: String,
    /// Revision at which the key was created.
    pub create_revision: u64,
    /// Revision of the last write.
    pub mod_revision: u64,
    /// Number of revisions that wrote the key since its creation.
    pub version: u64,
    /// Lease that removes the key when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

impl KeyBody {
    /// Creates the body for `key`.
    #[must_use]
    pub fn new(key: &str, entry: &KvEntry) -> Self {
        Self {
            key: key.to_owned(),
            value_base64: BASE64.encode(&entry.value),
            create_revision: entry.create_revision,
            mod_revision: entry.mod_revision,
            version: entry.version,
            lease: entry.lease.map(|lease| lease.0),
        }
    }
}

/// Event `changes` of `GET /v1/watch`: the changes of one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesBody {
    /// Revision of the changes.
    pub revision: u64,
    /// Changes, sorted by key.
    pub changes: Vec<KeyChangeBody>,
}

impl ChangesBody {
    /// Groups `events` by revision. The changes of one revision take effect together.
    pub fn of(events: &[KvEvent]) -> impl Iterator<Item = Self> {
        let revisions = events.chunk_by(|one, next| one.revision == next.revision);
        revisions.filter_map(|events| {
            Some(Self {
                revision: events.first()?.revision,
                changes: events.iter().map(KeyChangeBody::new).collect(),
            })
        })
    }
}

/// Answer of `GET /v1/changes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolledChangesBody {
    /// Parameter `from_revision` of the next request. It also advances while only other keys change.
    pub next_revision: u64,
    /// Changes by revision, oldest first. Empty if there were none in time.
    pub revisions: Vec<ChangesBody>,
}

/// Change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChangeBody {
    /// The key.
    pub key: String,
    /// New entry; `null` if the key was deleted.
    pub entry: Option<KeyBody>,
}

impl KeyChangeBody {
    fn new(event: &KvEvent) -> Self {
        let entry = event.entry.as_ref();
        Self {
            key: event.key.clone(),
            entry: entry.map(|entry| KeyBody::new(&event.key, entry)),
        }
    }
}
