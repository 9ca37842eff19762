//! Drops idle entities from memory, and deletes old receipts from the store.
//!
//! Any node may delete a page, once it has stored the horizons of that page. Each page is known to its writer, or to the next
//! owner of one of its shards, so none stays for ever.

use std::{sync::Arc, time::Duration};

use rivven_cluster_client::{Consistency, Error, Swap};
use rivven_cluster_runtime::context::Context;
use rivven_kv::{KvOp, KvTxn, MAX_TXN_OPS};
use rivven_types::{Explanation, codes, internal::lock};
use tokio::time::Instant;

use super::{Books, Host};
use crate::receipts::Dropped;

/// Interval of the upkeep, by which the receipts count their seconds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Attempts to store the horizons while other nodes do the same. The next upkeep tries again.
const MAX_ATTEMPTS: usize = 8;

/// Keeps up the host until the node stops.
pub(crate) async fn run(host: Arc<Host>, node: Arc<Context>) {
    loop {
        let mut pause = std::pin::pin!(node.pause(INTERVAL));
        loop {
            tokio::select! {
                biased;
                () = &mut pause => break,
                () = host.has_much_to_delete.notified() => host.delete_dropped().await,
            }
        }
        host.room.read_settings();
        host.evict();
        host.age_receipts().await;
        host.delete_dropped().await;
    }
}

impl Host {
    /// Drops the entities that are idle, or exceed the memory.
    pub(super) fn evict(&self) {
        let mut books = lock(&self.books);
        let Books { ledger, slots, .. } = &mut *books;
        let evicted = slots.evict(Instant::now(), self.idle, |key| ledger.unload(key));
        ledger.shrink();
        drop(books);
        drop(evicted);
    }

    /// Lets a second pass for the receipts. Time without a quorum does not count, because no repeat could end in it.
    async fn age_receipts(&self) {
        let consistency = match lock(&self.books).receipts.is_empty() {
            true => Consistency::Stale,
            false => Consistency::Linearizable,
        };
        let read = self.raft.read(consistency, INTERVAL, |state| state.kv.revision());
        if let Ok(read) = read.await {
            let max_memory = self.room.for_receipts();
            let receipts = &mut lock(&self.books).receipts;
            receipts.observe(read.value);
            receipts.tick(max_memory);
        }
    }

    async fn delete_dropped(&self) {
        let dropped = lock(&self.books).receipts.take_dropped();
        if dropped.keys.is_empty() {
            return;
        }
        if let Err(error) = self.delete(&dropped).await {
            tracing::debug!(entities = self.name, %error, "old receipts were not deleted yet");
            lock(&self.books).receipts.restore_dropped(dropped);
        }
    }

    async fn delete(&self, dropped: &Dropped) -> Result<(), Error> {
        self.store_horizons(dropped).await?;
        let keys = Vec::from_iter(&dropped.keys);
        for keys in keys.chunks(MAX_TXN_OPS) {
            let mut txn = KvTxn::new();
            for key in keys {
                txn.then.push(KvOp::delete(*key));
            }
            self.kv.txn(txn).await?;
        }
        Ok(())
    }

    async fn store_horizons(&self, dropped: &Dropped) -> Result<(), Error> {
        let key = self.keys.horizons();
        for _ in 0..MAX_ATTEMPTS {
            let stored = self.kv.get(&key, Consistency::Linearizable).await?;
            let mut horizons = self.keys.parse_horizons(stored.as_ref());
            for (shard, revision) in &dropped.horizons {
                if let Some(horizon) = horizons.get_mut(*shard as usize) {
                    *horizon = (*revision).max(*horizon);
                }
            }
            let value = serde_json::Value::from(horizons).to_string();
            let expected = stored.map(|entry| entry.mod_revision);
            if let Swap::Done { .. } = self.kv.swap(&*key, expected, Some(value.into())).await? {
                return Ok(());
            }
        }
        let cause = format_args!("other nodes have changed {key} during {MAX_ATTEMPTS} attempts");
        Err(Explanation::new(codes::OVERLOADED, cause).into())
    }
}
