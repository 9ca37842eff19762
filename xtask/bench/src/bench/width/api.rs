//! [`Api`]: the requests through our interface for Rust, from a client or from inside a node.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{
    Client, Cluster, Consistency, Kv, KvTxn,
    calls::Requester,
    keys::{KeyRange, KvCompare, KvOp, KvOpResult, KvUpdate, WatchFrom},
};
use rivven_log::{LogClient, PartitionLog};
use rivven_node::consumer::{Consumer, ConsumerOptions};
use rivven_state::{Messages, Replicated, StateAccess as _};
use rivven_transport::TaskGroup;
use tokio::sync::OnceCell;

use super::system::{Feed, Request, Seen, Session};

/// Time to live of leases, which outlasts their use.
pub(super) const LEASE_TTL: Duration = Duration::from_hours(1);

/// Where the requests come from.
pub(super) enum Origin {
    Client(Box<Client>),
    Node(Cluster),
}

/// Session that uses at most one topic.
pub(super) struct Api {
    origin: Origin,
    pub(super) requester: Requester,
    kv: Kv,
    log: OnceCell<PartitionLog>,
    tasks: TaskGroup,
}

impl Api {
    pub(super) fn new(origin: Origin) -> Self {
        let requester = match &origin {
            Origin::Client(client) => Requester::from(&**client),
            Origin::Node(node) => Requester::from(node),
        };
        Self {
            origin,
            kv: requester.kv(),
            requester,
            log: OnceCell::new(),
            tasks: TaskGroup::current(),
        }
    }

    pub(super) fn state<M: Messages>(&self, name: &str) -> Result<Replicated<M>> {
        Ok(match &self.origin {
            Origin::Client(client) => client.state(name)?,
            Origin::Node(node) => node.state(name)?,
        })
    }

    async fn put(&self, key: String, value: Bytes) -> Result<()> {
        self.kv.put(key, value).await?;
        Ok(())
    }

    async fn get(&self, key: String, bytes: usize, is_local: bool) -> Result<()> {
        let consistency = match is_local {
            true => Consistency::Stale,
            false => Consistency::Linearizable,
        };
        let found = self.kv.get(&key, consistency).await?;
        let found = found.map(|entry| entry.value.len());
        ensure!(found == Some(bytes), "{key} has {found:?} bytes, not {bytes}");
        Ok(())
    }

    async fn txn(&self, mut txn: KvTxn, keys: Vec<String>, value: Bytes) -> Result<()> {
        for key in keys {
            txn = txn.then(KvOp::put(key, value.clone()));
        }
        ensure!(self.kv.txn(txn).await?.succeeded, "a condition has not held");
        Ok(())
    }

    async fn list(&self, prefix: String, count: usize) -> Result<()> {
        let listed = self.kv.list(&prefix, count, Consistency::Linearizable).await?;
        ensure!(
            listed.len() == count,
            "{} of {count} keys are listed",
            listed.len()
        );
        Ok(())
    }

    async fn delete(&self, prefix: String) -> Result<()> {
        loop {
            let range = KeyRange::prefix(prefix.as_str());
            let done = self
                .kv
                .txn(KvTxn::new().then(KvOp::DeleteRange { range }))
                .await?;
            if !matches!(done.results.first(), Some(KvOpResult::Deleted { more: true, .. })) {
                return Ok(());
            }
        }
    }

    async fn lease(&self) -> Result<()> {
        let lease = self.kv.grant_lease(LEASE_TTL).await?;
        Ok(self.kv.revoke_lease(lease).await?)
    }

    async fn lock(&self, name: String) -> Result<()> {
        let guard = self.kv.lock(name).lock().await?;
        guard.unlock().await?;
        Ok(())
    }

    async fn log(&self, topic: &str) -> Result<&PartitionLog> {
        let open = || {
            let logs = match &self.origin {
                Origin::Client(client) => LogClient::from(&**client),
                Origin::Node(node) => LogClient::from(node),
            };
            Box::pin(async move { logs.partition(topic, 0).await })
        };
        Ok(self.log.get_or_try_init(open).await?)
    }

    async fn append(&self, topic: String, value: Bytes) -> Result<()> {
        self.log(&topic).await?.append(value).await?;
        Ok(())
    }

    async fn produce(&self, topic: String, count: usize, value: Bytes) -> Result<()> {
        let log = self.log(&topic).await?;
        let mut receipts = Vec::with_capacity(count);
        for _ in 0..count {
            receipts.push(log.submit(value.clone()).await?);
        }
        for receipt in receipts {
            receipt.await?;
        }
        Ok(())
    }

    async fn read(&self, topic: String, count: usize) -> Result<()> {
        let mut tail = self.log(&topic).await?.follow(0);
        for offset in 0..count as u64 {
            ensure!(tail.next().await?.offset == offset, "record {offset} is missing");
        }
        Ok(())
    }

    async fn consume(&self, topic: String, count: usize, group: String) -> Result<()> {
        let options = ConsumerOptions::default();
        let mut consumer = match &self.origin {
            Origin::Client(client) => Consumer::join(&**client, &group, [topic], options).await?,
            Origin::Node(node) => Consumer::join(node, &group, [topic], options).await?,
        };
        for _ in 0..count {
            consumer.next().await?;
        }
        Ok(consumer.close().await?)
    }

    async fn watch(&self, key: String, seen: Arc<Seen>) -> Result<()> {
        let mut watch = self.kv.watch(KeyRange::key(key.as_str()), WatchFrom::Current)?;
        while !matches!(watch.next().await?, KvUpdate::Snapshot { last: true, .. }) {}
        self.tasks.spawn(async move {
            while let Ok(KvUpdate::Changes { events }) = watch.next().await {
                seen.add(events.len());
            }
        });
        Ok(())
    }

    async fn tail(&self, topic: String, seen: Arc<Seen>) -> Result<()> {
        let log = self.log(&topic).await?;
        let mut tail = log.follow(log.offsets().await?.end);
        self.tasks.spawn(async move {
            while tail.next().await.is_ok() {
                seen.add(1);
            }
        });
        Ok(())
    }
}

impl Session for Api {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>> {
        match request {
            Request::Create { key, value } | Request::Put { key, value } => self.put(key, value).boxed(),
            Request::Get { key, bytes, is_local } => self.get(key, bytes, is_local).boxed(),
            Request::Txn { guard, keys, value } => {
                let txn = KvTxn::new().when(KvCompare::exists(guard));
                self.txn(txn, keys, value).boxed()
            }
            Request::Fill { keys, value } => self.txn(KvTxn::new(), keys, value).boxed(),
            Request::List { prefix, count } => self.list(prefix, count).boxed(),
            Request::Delete { prefix } => self.delete(prefix).boxed(),
            Request::Lease => self.lease().boxed(),
            Request::Lock { name } => self.lock(name).boxed(),
            Request::CreateTopic { .. } => async { bail!("a client creates no topic") }.boxed(),
            Request::Append { topic, value } => self.append(topic, value).boxed(),
            Request::Produce { topic, count, value } => self.produce(topic, count, value).boxed(),
            Request::Consume { topic, count, group } => match group {
                Some(group) => self.consume(topic, count, group).boxed(),
                None => self.read(topic, count).boxed(),
            },
        }
    }

    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>> {
        match feed {
            Feed::Key(key) => self.watch(key, seen).boxed(),
            Feed::Topic(topic) => self.tail(topic, seen).boxed(),
        }
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}
