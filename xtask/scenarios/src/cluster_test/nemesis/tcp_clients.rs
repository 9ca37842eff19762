//! Clients that reach the cluster only through the balancer, and the counts of their acknowledged operations.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use rivven_cluster::{Carrier, Client, ClientConfig};
use rivven_node::harness::until;

use crate::cluster_test::context::STEP_LIMIT;

/// Clients over TCP. Each has connections of its own, and reads and writes keys.
#[derive(Debug)]
pub(super) struct TcpClients<'a> {
    /// Busy client that also uses records, groups and states.
    pub(super) main: Client,
    /// Busy client, so that there is a connection for a second fault.
    pub(super) second: Client,
    /// Client whose pauses are long enough for the balancer to drop its connection.
    pub(super) idle: Client,
    pub(super) counts: &'a TcpCounts,
}

/// Numbers of operations that were acknowledged over TCP.
#[derive(Debug, Default)]
pub(super) struct TcpCounts {
    /// Operations on keys by [`TcpClients::main`] and by [`TcpClients::second`].
    pub(super) main_keys: AtomicU64,
    pub(super) second_keys: AtomicU64,
    /// Writes to each state or partition that has a writer over TCP.
    pub(super) state_writes: Vec<AtomicU64>,
    pub(super) partition_writes: Vec<AtomicU64>,
    /// Records that the member of the group has got.
    pub(super) consumed: AtomicU64,
}

impl<'a> TcpClients<'a> {
    /// Connects the clients, with the certificate of `config`.
    pub(super) async fn connect(
        mut config: ClientConfig,
        balancer: SocketAddr,
        counts: &'a TcpCounts,
    ) -> Result<Self> {
        config.carrier = Carrier::Tcp;
        config.nodes = vec![balancer.into()];
        let connect = || Box::pin(Client::connect(config.clone()));
        let (main, second, idle) = tokio::try_join!(connect(), connect(), connect())?;
        Ok(Self {
            main,
            second,
            idle,
            counts,
        })
    }

    /// Checks that every client can write after the faults, and shuts the clients down.
    pub(super) async fn finish(&self) -> Result<()> {
        let clients = [&self.main, &self.second, &self.idle];
        try_join_all(clients.map(recovers)).await?;
        join_all(clients.map(Client::shutdown)).await;
        Ok(())
    }
}

/// Repeats a put until it succeeds. An idle client may learn only from the first one that its connection is dead.
async fn recovers(client: &Client) -> Result<()> {
    let kv = client.kv();
    until(
        "a client over TCP writes after the faults",
        STEP_LIMIT,
        || async {
            let put = Box::pin(kv.put("after the faults", "")).await;
            put.map(drop).map_err(|error| error.to_string())
        },
    )
    .await
}

impl TcpCounts {
    /// Counts that must grow during every round: the two of keys, and then that of each state or partition.
    pub(super) fn operations(&self) -> Vec<u64> {
        let keys = [&self.main_keys, &self.second_keys];
        let counts = keys
            .into_iter()
            .chain(&self.state_writes)
            .chain(&self.partition_writes);
        counts.map(|count| count.load(Relaxed)).collect()
    }

    /// Number of records that the member of the group has got.
    pub(super) fn consumed(&self) -> u64 {
        self.consumed.load(Relaxed)
    }
}
