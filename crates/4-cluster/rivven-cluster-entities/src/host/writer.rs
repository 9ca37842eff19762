//! Stores the writes of the ledger. Each is one transaction, with the states of many entities and one page of receipts.
//!
//! Calls that change nothing need only the transaction's comparisons. If a write has no others, a read makes them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_client::{Consistency, Error, Outcome, WriteError};
use rivven_kv::{KvCompare, KvOp, KvStore, KvTxn};
use rivven_transport::Rejection;
use rivven_types::{Explanation, codes, internal::lock};
use tokio::time::{Instant, sleep};

use super::{Host, STORE_TIMEOUT, Waiter};
use crate::{
    ledger::{Change, Fence, Item},
    receipts::{self, StoredPage},
};

/// Pause before a write is repeated that certainly had no effect.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Result of one attempt of a write.
enum Attempt {
    /// All items are stored or confirmed at this revision.
    Done(u64, Option<StoredPage>),
    /// Nothing was written, because these claims have ended, or these keys were changed by others.
    Outdated(BTreeSet<Fence>, BTreeSet<Arc<str>>),
    /// Nothing was written, and a later attempt may succeed.
    Postponed,
    /// Nothing was written, and a later attempt would fail too.
    Refused(Error),
    Unknown,
}

/// Sends writes until the node stops.
pub(crate) async fn run(host: Arc<Host>) {
    let poll_write = || lock(&host.books).ledger.poll_write();
    let mut writes = FuturesUnordered::new();
    let mut number = 0_u64;
    loop {
        while let Some(items) = poll_write() {
            number += 1;
            writes.push(host.write(number, items));
        }
        tokio::select! {
            biased;
            Some(()) = writes.next() => lock(&host.books).ledger.end_write(),
            () = host.has_write.notified() => {}
        }
    }
}

impl Host {
    /// Stores `items`, and tells their calls. An outdated item leaves the write, and the others go on without it.
    async fn write(&self, number: u64, mut items: Vec<Item<Waiter>>) {
        let deadline = Instant::now() + STORE_TIMEOUT;
        while !items.is_empty() {
            match self.attempt(number, &items).await {
                Attempt::Done(revision, page) => return self.commit(items, revision, page),
                Attempt::Refused(error) => return self.fail(items, &error),
                Attempt::Postponed if Instant::now() >= deadline => {
                    return self.discard(BTreeSet::new(), items);
                }
                Attempt::Postponed => sleep(RETRY_PAUSE).await,
                Attempt::Unknown => return self.discard(fences_of(&items), items),
                Attempt::Outdated(fences, _) if Instant::now() >= deadline => {
                    return self.discard(fences, items);
                }
                Attempt::Outdated(fences, keys) => {
                    let is_outdated =
                        |item: &mut Item<Waiter>| fences.contains(&item.fence) || keys.contains(&item.key);
                    let outdated = items.extract_if(.., is_outdated).collect();
                    self.discard(fences, outdated);
                }
            }
        }
    }

    async fn attempt(&self, number: u64, items: &[Item<Waiter>]) -> Attempt {
        let only_reads = |item: &Item<Waiter>| item.change == Change::None && item.receipts.is_empty();
        if items.iter().all(only_reads) {
            return match self.compare(items).await {
                Ok((revision, fences, keys)) if fences.is_empty() && keys.is_empty() => {
                    Attempt::Done(revision, None)
                }
                Ok((_, fences, keys)) => Attempt::Outdated(fences, keys),
                Err(_) => Attempt::Postponed,
            };
        }
        let page = match self.page(number, items) {
            Ok(page) => page,
            Err(error) => return Attempt::Refused(error),
        };
        match self.kv.txn(self.transaction(items, page.as_ref())).await {
            Ok(committed) if committed.succeeded => {
                let revision = committed.revision;
                Attempt::Done(revision, page.map(|page| StoredPage { revision, ..page }))
            }
            Ok(_) => match self.compare(items).await {
                Ok((_, fences, keys)) => Attempt::Outdated(fences, keys),
                Err(_) => Attempt::Postponed,
            },
            Err(error) if error.outcome() == Outcome::Unknown => Attempt::Unknown,
            Err(error @ WriteError::Refused(_)) => Attempt::Refused(error.into()),
            Err(_) => Attempt::Postponed,
        }
    }

    /// Page with the receipts of `items`, if they have any. It has no revision yet.
    fn page(&self, number: u64, items: &[Item<Waiter>]) -> Result<Option<StoredPage>, Error> {
        let Some(first) = items.iter().find(|item| !item.receipts.is_empty()) else {
            return Ok(None);
        };
        let receipts = items.iter().flat_map(|item| &item.receipts).collect();
        let value = receipts::encode_page(shards_with_receipts(items), receipts)
            .map_err(|error| Explanation::new(codes::MALFORMED_RESPONSE, error))?;
        // No other process has a claim with this revision.
        let key = format!("{}{:x}-{number:x}", self.keys.pages(), first.fence.revision);
        Ok(Some(StoredPage {
            key,
            revision: 0,
            value,
        }))
    }

    fn transaction(&self, items: &[Item<Waiter>], page: Option<&StoredPage>) -> KvTxn {
        let mut txn = KvTxn::new();
        for fence in fences_of(items) {
            txn.compare.push(KvCompare::mod_revision(
                self.keys.owner(fence.shard),
                fence.revision,
            ));
        }
        for item in items {
            txn.compare
                .push(KvCompare::mod_revision(&*item.key, item.revision));
            match &item.change {
                Change::None => {}
                Change::Put(state) => txn.then.push(KvOp::put(&*item.key, state.clone())),
                Change::Delete => txn.then.push(KvOp::delete(&*item.key)),
            }
        }
        txn.then
            .extend(page.map(|page| KvOp::put(&*page.key, page.value.clone())));
        txn
    }

    /// Reads the current revision, the claims of `items` that have ended, and their keys that have changed.
    async fn compare(
        &self,
        items: &[Item<Waiter>],
    ) -> Result<(u64, BTreeSet<Fence>, BTreeSet<Arc<str>>), Error> {
        let compare = |store: &KvStore| {
            let revision_of = |key: &str| store.get(key).map_or(0, |entry| entry.mod_revision);
            let mut ended = fences_of(items);
            ended.retain(|fence| revision_of(&self.keys.owner(fence.shard)) != fence.revision);
            let changed = items
                .iter()
                .filter(|item| revision_of(&item.key) != item.revision);
            let changed = changed.map(|item| Arc::clone(&item.key)).collect();
            (store.revision(), ended, changed)
        };
        let read = self.raft.read(Consistency::Linearizable, STORE_TIMEOUT, |state| {
            compare(&state.kv)
        });
        Ok(read.await?.value)
    }

    fn commit(&self, items: Vec<Item<Waiter>>, revision: u64, page: Option<StoredPage>) {
        let mut calls = Vec::with_capacity(items.len());
        let mut books = lock(&self.books);
        books.receipts.observe(revision);
        if let Some(page) = page {
            let ids = items
                .iter()
                .flat_map(|item| &item.receipts)
                .map(|receipt| receipt.id);
            books
                .receipts
                .add(page, shards_with_receipts(&items), ids.collect());
        }
        for item in items {
            calls.append(&mut books.ledger.commit(item, revision));
        }
        let mark = books.receipts.revision();
        if books.receipts.has_much_to_delete() {
            self.has_much_to_delete.notify_one();
        }
        drop(books);
        for call in calls {
            // The call may have been cut.
            let _ = call.send(Ok(mark));
        }
    }

    /// Makes the calls of `items` begin again, those of the `fences` after a new claim.
    fn discard(&self, fences: BTreeSet<Fence>, items: Vec<Item<Waiter>>) {
        let mut books = lock(&self.books);
        for fence in fences {
            books.ledger.distrust(fence);
        }
        for item in items {
            books.ledger.discard(item);
        }
    }

    fn fail(&self, items: Vec<Item<Waiter>>, error: &Error) {
        let rejection = Rejection::from(error.explain());
        let mut books = lock(&self.books);
        for call in items.into_iter().flat_map(|item| books.ledger.discard(item)) {
            let _ = call.send(Err(rejection.clone()));
        }
    }
}

fn fences_of(items: &[Item<Waiter>]) -> BTreeSet<Fence> {
    items.iter().map(|item| item.fence).collect()
}

fn shards_with_receipts(items: &[Item<Waiter>]) -> Vec<u32> {
    let with_receipts = items.iter().filter(|item| !item.receipts.is_empty());
    let shards = BTreeSet::from_iter(with_receipts.map(|item| item.fence.shard));
    shards.into_iter().collect()
}
