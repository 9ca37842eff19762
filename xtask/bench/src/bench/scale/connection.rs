//! The same requests to the nodes and to etcd. Field numbers are those of etcd's `rpc.proto`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::FuturesUnordered};
use rivven_cluster::{
    Client,
    keys::{KeyRange, LeaseId, Lifetime, WatchFrom},
};
use rivven_transport::TaskGroup;

use super::trial::Task;
use crate::bench::{
    peers::etcd::{self, Message},
    raft::writes::VALUE_BYTES,
};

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
            Self::Etcd(client) => client.clone().put(key, &VALUE).await,
        }
    }

    /// Grants a lease.
    pub(super) async fn lease(&self) -> Result<Lease> {
        Ok(match self {
            Self::Nodes(client) => Lease::Nodes(client.clone(), client.kv().grant_lease(LEASE_TTL).await?),
            Self::Etcd(client) => Lease::Etcd(client.clone(), client.clone().grant(LEASE_TTL).await?, None),
        })
    }

    /// Grants a lease, and has it renewed at `interval` until an error.
    pub(super) async fn keep_lease(self, interval: Duration) -> Result<()> {
        if let Self::Nodes(client) = &self {
            let kv = client.kv();
            return Err(kv.keep_alive(kv.grant_lease(interval * 3).await?).await.into());
        }
        let mut lease = self.lease().await?;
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
                let (first, rest) = keys.split_first().context("there is no key to watch")?;
                let mut stream = client
                    .clone()
                    .stream("etcdserverpb.Watch/Watch", Message::watch(first, 0))
                    .await?;
                stream.answered().await?;
                for key in rest {
                    stream.send(Message::watch(key, 0))?;
                    stream.answered().await?;
                }
                Ok(tasks.spawn(async move { stream.answered().await }))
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
                let put = Message::put(key, &VALUE).number(3, *id);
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
