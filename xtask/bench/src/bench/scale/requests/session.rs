//! Connections that put keys, with the same requests to every system.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use rivven_cluster::Client;
use rivven_transport::TaskGroup;

use super::Shape;
use crate::bench::{
    peers::{etcd, reference::System, zookeeper},
    raft::writes::{Counter, KEYS, key},
    scale::{
        connection::VALUE,
        servers::{CLIENTS_PER_CERTIFICATE, Servers},
    },
    tcp,
};

/// Number of clients that connect, or write the first values, at a time.
const BUSY_CLIENTS: usize = 16;

enum Session {
    Nodes(Box<Client>),
    Floor(tcp::Client),
    Etcd(etcd::Client),
    ZooKeeper(zookeeper::Client),
}

/// Connections of a load, closed on drop.
pub(super) struct Sessions {
    all: Arc<[Session]>,
    /// Number of the next request.
    counter: Counter,
    tasks: TaskGroup,
}

impl Drop for Sessions {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

impl Sessions {
    /// Connects the clients of `shape`, over at most `shared` connections if they share them. Each has been used once.
    pub(super) async fn open(servers: &Servers, shape: Shape, shared: usize) -> Result<Self> {
        let limit = if shape.is_shared { shared } else { usize::MAX };
        let tasks = TaskGroup::current();
        let leader = servers.leader().await?;
        let opened = stream::iter((0..shape.clients).take(limit)).map(async |number| {
            let session = Session::open(servers, number, leader, &tasks).await?;
            session.put(&key(0)).await.map(|()| session)
        });
        let all: Vec<_> = opened.buffered(BUSY_CLIENTS).try_collect().await?;
        let all = all.into();
        let counter = Counter::default();
        Ok(Self { all, counter, tasks })
    }

    pub(super) async fn write_all_keys(&self) -> Result<()> {
        let put = self.puts(None);
        let puts = stream::iter(0..KEYS).map(|_| put());
        puts.buffer_unordered(BUSY_CLIENTS * 4).try_collect().await
    }

    /// Source of puts, each for the next key. They use the connection of `client`, or else each in turn.
    pub(super) fn puts(
        &self,
        client: Option<u32>,
    ) -> impl Fn() -> BoxFuture<'static, Result<()>> + Clone + Send + use<> {
        let all = Arc::clone(&self.all);
        let counter = self.counter.clone();
        move || {
            let all = Arc::clone(&all);
            let n = counter.next();
            async move {
                let session = all
                    .get(usize::try_from(client.map_or(n, u64::from))? % all.len())
                    .context("no connection")?;
                session.put(&key(n)).await
            }
            .boxed()
        }
    }
}

impl Session {
    async fn open(servers: &Servers, number: u32, leader: u64, tasks: &TaskGroup) -> Result<Self> {
        let reference = match servers {
            Servers::Nodes(nodes) => {
                let client = nodes.connect(number / CLIENTS_PER_CERTIFICATE).await?;
                return Ok(Self::Nodes(Box::new(client)));
            }
            Servers::Peer { reference, .. } => reference,
        };
        let member = reference.members.get(usize::try_from(leader)?);
        let member = *member.context("there is no member")?;
        Ok(match reference.system {
            System::ZooKeeper => {
                Self::ZooKeeper(zookeeper::Client::with(reference.connect(member).await?, tasks).await?)
            }
            System::Floor => Self::Floor(tcp::Client::connect(member, tasks).await?),
            System::Etcd => Self::Etcd(etcd::Client::with(reference.connect(member).await?, tasks).await?),
        })
    }

    async fn put(&self, key: &str) -> Result<()> {
        match self {
            Self::Nodes(client) => Ok(client.kv().put(key, VALUE).await.map(drop)?),
            Self::Floor(client) => client.clone().call(VALUE).await,
            Self::Etcd(client) => client.clone().put(key, &VALUE).await,
            Self::ZooKeeper(client) => client.put(key, &VALUE).await,
        }
    }
}
