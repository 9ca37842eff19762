//! One client of the nodes or of etcd, with the same operations for both.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use rivven_cluster::{
    Client,
    keys::{KeyRange, KvUpdate, KvWatchError, WatchFrom},
};
use rivven_group::{Groups, Subscription};
use rivven_log::{LogClient, PartitionLog};
use rivven_state::{Replicated, StateAccess as _};
use xtask_scenarios::cluster_test::state_releases::MINT;

use super::{
    etcd_client::EtcdClient,
    messages::{Loss, Write},
};
use crate::bench::{accounts::Bank, raft::writes::Counter};

/// Name of the topic that takes the appends.
pub(super) const TOPIC: &str = "bench";

/// Time to live of a lease, which is also the default of a lock.
const TTL: Duration = Duration::from_secs(10);

pub(super) enum Caller {
    Keys(Box<Client>),
    /// Partitions of [`TOPIC`], which get the appends in turn.
    Records {
        _client: Box<Client>,
        partitions: Vec<PartitionLog>,
        appends: Counter,
    },
    State {
        _client: Box<Client>,
        bank: Box<Replicated<Bank>>,
    },
    Etcd(EtcdClient),
}

impl Caller {
    pub(super) async fn of_nodes(client: Client, write: Write) -> Result<Self> {
        Ok(match write {
            Write::Put => Self::Keys(Box::new(client)),
            Write::Append => Self::Records {
                partitions: LogClient::from(&client).partitions(TOPIC).await?,
                appends: Counter::default(),
                _client: Box::new(client),
            },
            Write::Command => Self::State {
                bank: Box::new(client.state::<Bank>("bank")?),
                _client: Box::new(client),
            },
        })
    }

    pub(super) async fn write(&self, key: &str, value: Bytes) -> Result<()> {
        match self {
            Self::Keys(client) => drop(client.kv().put(key, value).await?),
            Self::Records {
                partitions, appends, ..
            } => {
                let index = usize::try_from(appends.next())? % partitions.len().max(1);
                let partition = partitions.get(index).context("the topic has no partition")?;
                partition.append(value).await?;
            }
            Self::State { bank, .. } => drop(bank.propose((MINT.into(), key.into(), 1)).await?),
            Self::Etcd(client) => client.put(key, &value).await?,
        }
        Ok(())
    }

    /// Acquires a lock, a lease or a group's only shard, calls `acquired`, and returns when it is lost.
    pub(super) async fn hold(&self, held: Loss, name: &str, acquired: impl FnOnce()) -> Result<()> {
        match (self, held) {
            (Self::Keys(client), Loss::Lock) => {
                let guard = client.lock(name).lock().await?;
                acquired();
                guard.lost().await;
            }
            (Self::Keys(client), Loss::Lease) => {
                let kv = client.kv();
                let lease = kv.grant_lease(TTL).await?;
                acquired();
                kv.keep_alive(lease).await;
            }
            (Self::Keys(client), Loss::Membership) => {
                let group = Groups::from(&**client).group(name)?;
                let mut worker = group.join(Subscription::shards(1)).await?;
                let claim = worker.next().await?;
                acquired();
                claim.revoked().await;
            }
            (Self::Etcd(client), Loss::Lock | Loss::Lease) => {
                let lease = client.grant(TTL).await?;
                if held == Loss::Lock {
                    client.lock(name, lease).await?;
                }
                acquired();
                client.keep_alive(lease, TTL).await;
            }
            _ => bail!("this client cannot hold a {held:?}"),
        }
        Ok(())
    }

    /// Gives the version and value of each change of `key` to `deliver`, until the watch ends.
    pub(super) async fn watch(&self, key: &str, mut deliver: impl FnMut(u64, Bytes)) -> Result<()> {
        let client = match self {
            Self::Keys(client) => client,
            Self::Etcd(client) => {
                client.watch(key, deliver).await;
                bail!("etcd has cancelled a watch")
            }
            Self::Records { .. } | Self::State { .. } => bail!("this client writes no keys"),
        };
        let mut watch = client.kv().watch(KeyRange::key(key), WatchFrom::Current)?;
        loop {
            match watch.next().await {
                Ok(KvUpdate::Changes { events }) => {
                    for entry in events.into_iter().filter_map(|event| event.entry) {
                        deliver(entry.version, entry.value);
                    }
                }
                // The next call resumes a watch that has lost its node.
                Ok(_) | Err(KvWatchError::Lost { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}
