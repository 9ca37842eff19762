//! The same requests to the nodes and to etcd. Field numbers are those of etcd's `rpc.proto` and `v3lock.proto`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::FuturesUnordered};
use rivven_cluster::{
    Client,
    keys::{KeyRange, LeaseId, Lifetime, WatchFrom},
};
use rivven_transport::TaskGroup;

use super::{
    etcd::{self, Message},
    trial::Task,
};
use crate::bench::raft::writes::{Counter, VALUE_BYTES};

pub(super) const VALUE: Bytes = Bytes::from_static(&[7; VALUE_BYTES]);

/// Time to live of a lease, which outlasts every measurement.
const LEASE_TTL: Duration = Duration::from_hours(2);

/// Number of watches that a client starts at a time.
const STARTING_WATCHES: usize = 16;

/// Client with its own connection. Clones share it.
#[derive(Clone)]
pub(super) enum Connection {
    Nodes(Box<Client>),
    Etcd(etcd::Client),
}

/// Granted lease.
pub(super) enum Lease {
    Nodes(Box<Client>, LeaseId),
    /// The stream is opened by the first renewal.
    Etcd(etcd::Client, u64, Option<etcd::Stream>),
}

impl Connection {
    pub(super) async fn put(&self, key: &str) -> Result<()> {
        match self {
            Self::Nodes(client) => Ok(client.kv().put(key, VALUE).await.map(drop)?),
            Self::Etcd(client) => client.clone().put(key).await,
        }
    }

    /// Grants a lease. `number` is unique in a trial.
    pub(super) async fn lease(&self, number: u32) -> Result<Lease> {
        Ok(match self {
            Self::Nodes(client) => Lease::Nodes(client.clone(), client.kv().grant_lease(LEASE_TTL).await?),
            Self::Etcd(client) => Lease::Etcd(client.clone(), grant(client, number).await?, None),
        })
    }

    /// Grants a lease, and has it renewed at `interval` until an error. `number` is unique in a trial.
    pub(super) async fn keep_lease(self, number: u32, interval: Duration) -> Result<()> {
        if let Self::Nodes(client) = &self {
            let kv = client.kv();
            return Err(kv.keep_alive(kv.grant_lease(interval * 3).await?).await.into());
        }
        let mut lease = self.lease(number).await?;
        let mut ticks = tokio::time::interval(interval);
        loop {
            ticks.tick().await;
            lease.renew().await?;
        }
    }

    /// Starts a watch of each key. The task ends at the first change of any of them, or with the first error.
    pub(super) async fn watch(&self, keys: &[String], tasks: &TaskGroup) -> Result<Task> {
        match self {
            Self::Nodes(client) => {
                let started = stream::iter(keys).map(|key| async move {
                    let mut watch = client.kv().watch(KeyRange::key(key), WatchFrom::Current)?;
                    // The first update is the snapshot.
                    watch.next().await?;
                    anyhow::Ok(async move { watch.next().await })
                });
                let mut changes: FuturesUnordered<_> =
                    started.buffer_unordered(STARTING_WATCHES).try_collect().await?;
                Ok(tasks.spawn(async move {
                    changes.next().await.context("there is no key to watch")??;
                    Ok(())
                }))
            }
            Self::Etcd(client) => {
                let create = |key| Message::default().message(1, Message::default().bytes(1, key));
                let (first, rest) = keys.split_first().context("there is no key to watch")?;
                let mut stream = client
                    .clone()
                    .stream("etcdserverpb.Watch/Watch", create(first))
                    .await?;
                stream.answered().await?;
                for key in rest {
                    stream.send(create(key))?;
                    stream.answered().await?;
                }
                Ok(tasks.spawn(async move { stream.answered().await }))
            }
        }
    }

    /// Acquires and releases one lock until an error, and counts the acquisitions. `number` is unique in a trial.
    pub(super) async fn contend(self, number: u32, acquired: Counter) -> Result<()> {
        match self {
            Self::Nodes(client) => loop {
                let guard = client.lock("lock").lock().await?;
                acquired.next();
                guard.unlock().await?;
            },
            Self::Etcd(client) => {
                let lease = grant(&client, number).await?;
                loop {
                    let lock = Message::default().bytes(1, "lock").number(2, lease);
                    client.clone().call("v3lockpb.Lock/Lock", lock).await?;
                    acquired.next();
                    let unlock = Message::default().bytes(1, format!("lock/{lease:x}"));
                    client.clone().call("v3lockpb.Lock/Unlock", unlock).await?;
                }
            }
        }
    }
}

impl Lease {
    /// Writes a key that ends with the lease.
    pub(super) async fn put(&self, key: &str) -> Result<()> {
        match self {
            Self::Nodes(client, id) => {
                client.kv().put_for(key, VALUE, Lifetime::Lease(*id)).await?;
                Ok(())
            }
            Self::Etcd(client, id, _) => {
                let put = Message::put(key).number(3, *id);
                client.clone().call("etcdserverpb.KV/Put", put).await
            }
        }
    }

    pub(super) async fn renew(&mut self) -> Result<()> {
        match self {
            Self::Nodes(client, id) => Ok(client.kv().renew_lease(*id).await?),
            Self::Etcd(client, id, stream) => {
                let renew = Message::default().number(1, *id);
                if let Some(stream) = stream {
                    stream.send(renew)?;
                    return stream.answered().await;
                }
                let opened = client.clone().stream("etcdserverpb.Lease/LeaseKeepAlive", renew);
                stream.insert(opened.await?).answered().await
            }
        }
    }
}

/// Grants a lease of etcd, and returns its id.
async fn grant(client: &etcd::Client, number: u32) -> Result<u64> {
    // With the id 0, etcd would choose one.
    let id = u64::from(number) + 1;
    let grant = Message::default().number(1, LEASE_TTL.as_secs()).number(2, id);
    client
        .clone()
        .call("etcdserverpb.Lease/LeaseGrant", grant)
        .await?;
    Ok(id)
}
