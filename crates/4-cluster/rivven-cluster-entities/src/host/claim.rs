//! Claims a shard: fences the writes of its earlier owners, and then loads their receipts.
//!
//! A claim rewrites the shard's owner key, and every write compares that key's revision. So a write that was delayed, or sent
//! by a suspended process, has either been applied before the claim, with a receipt that the claim loads, or never applies.
//! A node also claims its own shard again to settle a write whose outcome is unknown. None of this depends on a lease.

use std::sync::Arc;

use rivven_cluster_client::{BoxError, Consistency, Error};
use rivven_cluster_shards::{Shard, ShardOwner};
use rivven_kv::{KeyRange, KvStore};
use rivven_types::internal::lock;
use tokio::{sync::Mutex, task::coop::consume_budget};

use super::{Host, STORE_TIMEOUT};
use crate::{ledger::Fence, receipts::StoredPage};

/// Owner of the shards of one type.
pub(crate) struct Owner(pub(crate) Arc<Host>);

/// Shard that this node owns.
pub(crate) struct Owned {
    pub(super) shard: Shard,
    /// Held during a claim, so that all calls share one.
    claiming: Mutex<()>,
}

impl Owned {
    pub(super) fn number(&self) -> u32 {
        self.shard.number()
    }
}

impl ShardOwner for Owner {
    type Data = Owned;

    async fn gain(&self, shard: Shard) -> Result<Owned, BoxError> {
        let owned = Owned {
            shard,
            claiming: Mutex::default(),
        };
        lock(&self.0.books).ledger.release(owned.number());
        Box::pin(self.0.check_release()).await?;
        self.0.claim(&owned).await?;
        Ok(owned)
    }

    fn lose(&self, owned: Arc<Owned>) -> impl Future<Output = ()> + Send {
        lock(&self.0.books).ledger.release(owned.number());
        std::future::ready(())
    }
}

impl Host {
    /// Returns the valid claim of a shard, and makes one if there is none.
    pub(super) async fn claim(&self, owned: &Owned) -> Result<Fence, Error> {
        let shard = owned.number();
        let _claiming = owned.claiming.lock().await;
        let known = lock(&self.books).ledger.fence(shard);
        if let Some(fence) = known {
            return Ok(fence);
        }
        // Without this check, a former owner would keep fencing its successor.
        owned.shard.check()?;
        let token = owned.shard.token().to_string();
        let revision = self.kv.put(self.keys.owner(shard), token).await?;

        let read = self
            .raft
            .read(Consistency::Linearizable, STORE_TIMEOUT, |state| state.kv.clone());
        let (horizon, pages) = self.stored_receipts(&read.await?.value, shard);
        for page in pages {
            lock(&self.books).receipts.load(shard, page);
            consume_budget().await;
        }
        let fence = Fence { shard, revision };
        let mut books = lock(&self.books);
        books.receipts.raise_horizon(shard, horizon);
        books.receipts.observe(revision);
        books.ledger.claim(fence);
        Ok(fence)
    }

    /// Horizon of `shard`, and the pages of all shards from the oldest.
    fn stored_receipts(&self, store: &KvStore, shard: u32) -> (u64, Vec<StoredPage>) {
        let horizons = self.keys.parse_horizons(store.get(&self.keys.horizons()));
        let horizon = horizons.get(shard as usize).copied().unwrap_or_default();
        let range = KeyRange::prefix(self.keys.pages());
        let pages = store.range(&range).map(|(key, entry)| StoredPage {
            key: key.to_owned(),
            revision: entry.mod_revision,
            value: entry.value.clone(),
        });
        let mut pages = Vec::from_iter(pages);
        pages.sort_unstable_by_key(|page| page.revision);
        (horizon, pages)
    }
}
