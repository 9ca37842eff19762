//! [`Host`]: the entities of one type on one node.
//!
//! | Module | Job |
//! |---|---|
//! | `call` | takes one call from its arrival to its reply |
//! | `claim` | fences a shard's earlier owners, and loads their receipts |
//! | `trial` | refuses shards to a release that cannot read the stored states |
//! | `writer` | stores the ledger's writes |
//! | `upkeep` | drops idle entities, and deletes old receipts |

pub(crate) mod call;
pub(crate) mod claim;
pub(crate) mod trial;
pub(crate) mod upkeep;
pub(crate) mod writer;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_client::{
    Kv, Requester,
    entity::{handling::Awaited, wire},
};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_kv::KvEntry;
use rivven_transport::Rejection;
use rivven_types::internal::lock;
use tokio::sync::{Notify, oneshot};

use crate::{
    circles::Wait,
    ledger::Ledger,
    program::{EntityType, Load},
    receipts::Receipts,
    room::Room,
    slots::Slots,
};

/// Time limit of each read and write of the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Call that waits for its write. It gets a mark for its caller, or the reason why nothing can be stored.
type Waiter = oneshot::Sender<Result<u64, Rejection>>;

/// Tables that change together.
struct Books {
    ledger: Ledger<Waiter>,
    receipts: Receipts,
    slots: Slots,
}

/// Entities of one type on this node.
pub(crate) struct Host {
    name: &'static str,
    idle: Duration,
    load: Load,
    keys: Keys,
    books: Mutex<Books>,
    has_write: Notify,
    has_much_to_delete: Notify,
    room: Room,
    kv: Kv,
    raft: Arc<RaftHandle>,
    published: Arc<Published>,
    requester: Requester,
}

impl Host {
    pub(crate) fn new(entities: &EntityType, node: &DutySource, requester: Requester) -> Self {
        let room = Room::new(Arc::clone(&node.published));
        let books = Books {
            ledger: Ledger::default(),
            receipts: Receipts::new(entities.shards, room.for_receipts()),
            slots: Slots::default(),
        };
        Self {
            name: entities.name,
            idle: entities.idle,
            load: entities.load,
            keys: Keys {
                prefix: format!("rivven/entity-calls/{}/", entities.name),
                shards: entities.shards,
            },
            books: Mutex::new(books),
            has_write: Notify::new(),
            has_much_to_delete: Notify::new(),
            room,
            kv: requester.kv().with_timeout(STORE_TIMEOUT).applying_once(),
            raft: Arc::clone(&node.raft),
            published: Arc::clone(&node.published),
            requester,
        }
    }

    /// Reason why `call` has no answer yet, if it is on this node.
    pub(crate) fn wait_of(&self, call: &Awaited) -> Option<Wait> {
        let key = wire::state_key(self.name, &call.id);
        lock(&self.books).slots.get(&key)?.wait_of(call.call)
    }
}

/// Keys that the owners of one type keep beside the states. See `docs/formats/entities.md`.
struct Keys {
    prefix: String,
    shards: u32,
}

impl Keys {
    /// Key whose revision is the fence of `shard`.
    fn owner(&self, shard: u32) -> String {
        format!("{}owners/{shard}", self.prefix)
    }

    /// Prefix of the pages of receipts.
    fn pages(&self) -> String {
        format!("{}receipts/", self.prefix)
    }

    fn horizons(&self) -> String {
        format!("{}horizons", self.prefix)
    }

    /// Horizon of each shard, from the entry of [`Self::horizons`].
    ///
    /// None exceeds the entry's own revision, which matters after an import into another cluster. That revision also stands
    /// for horizons that cannot be read.
    fn parse_horizons(&self, entry: Option<&KvEntry>) -> Vec<u64> {
        let written = entry.map_or(0, |entry| entry.mod_revision);
        let stored = entry.and_then(|entry| serde_json::from_slice::<Vec<u64>>(&entry.value).ok());
        let mut horizons = stored.unwrap_or_default();
        horizons.resize(self.shards as usize, written);
        horizons.into_iter().map(|horizon| horizon.min(written)).collect()
    }
}

#[cfg(test)]
mod tests {
    use rivven_kv::{KvCommand, KvStore};

    use super::*;

    /// See `docs/formats/entities.md`.
    #[test]
    fn stored_horizons_never_exceed_the_revision_of_their_key() {
        let keys = Keys {
            prefix: String::new(),
            shards: 3,
        };
        let parse = |value: &'static str| {
            let mut store = KvStore::new();
            store.skip(8);
            store.execute(KvCommand::put("horizons", value));
            keys.parse_horizons(store.get("horizons"))
        };
        assert_eq!(parse("[0,4,700]"), [0, 4, 9]);
        assert_eq!(parse("unreadable"), [9, 9, 9]);
        assert_eq!(keys.parse_horizons(None), [0, 0, 0]);
    }
}
