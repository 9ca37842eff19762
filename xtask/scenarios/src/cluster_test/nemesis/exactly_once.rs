//! Scenario `exactly-once`: the example `sales` counts the records of [`records`] under the nemesis.

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../../tests/examples/sales.rs"]
mod sales;

use std::{
    convert::Infallible,
    sync::atomic::{AtomicBool, AtomicU64},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::join3;
use rivven_cluster::{Client, Cluster, ClusterConfig, Position};
use rivven_log::LogClient;
use rivven_state::prelude::*;
use tokio::time::timeout;

use self::sales::{Query, Reply, Sales, Total};
use super::{records, tcp_clients::TcpClients};
use crate::cluster_test::context::{STEP_LIMIT, TOPIC};

/// Name under which this program is a node of the example. The harness passes fixed arguments.
pub(super) const PROGRAM: &str = "sales-node";

pub(super) async fn start(config: ClusterConfig) -> Result<Cluster> {
    Box::pin(sales::start(config))
        .await
        .map_err(|error| anyhow!(error))
}

/// Runs [`records::run`] beside consumers of the example, and then compares the state with the log.
pub(super) async fn run(
    client: &Client,
    tcp: &TcpClients<'_>,
    stopped: &AtomicBool,
    counts: &[AtomicU64],
) -> Result<usize> {
    // The member of another group stands for one that has lost its partitions and goes on: it sends the same records.
    // It uses TCP, so the balancer also delays and loses the answers to its commands.
    let consumers = join3(
        crash_every(Duration::from_secs(3), client, "totals"),
        sales::work(client, "totals", TOPIC),
        crash_every(Duration::from_secs(7), &tcp.main, "zombie"),
    );
    let checked = async {
        let stored = Box::pin(records::run(client, tcp, stopped, counts)).await?;
        timeout(STEP_LIMIT, Box::pin(compare(client)))
            .await
            .context("the state has not reached the end of the log")??;
        Ok(stored)
    };
    tokio::select! {
        checked = checked => checked,
        (never, ..) = consumers => match never {},
    }
}

async fn crash_every(lifetime: Duration, client: &Client, group: &str) -> Infallible {
    loop {
        let _ = timeout(lifetime, sales::work(client, group, TOPIC)).await;
    }
}

async fn compare(client: &Client) -> Result<()> {
    let state = client.state::<Sales>("sales")?;
    let mut logged = Total::default();
    for log in LogClient::from(client).partitions(TOPIC).await? {
        let end = log.offsets().await?.end;
        let mut tail = log.resume(Position::EMPTY);
        while tail.offset() < end {
            logged.sales += 1;
            logged.cents += records::number_of(&tail.next().await?)?;
        }
        let is_at_end = |reply: &Reply| matches!(reply, Reply::Position(Some(at)) if at.offset >= end);
        state
            .watch(Query::Position((log.topic_id(), log.partition())))
            .until(is_at_end)
            .await?;
    }
    let counted = state
        .query(
            Linearizable,
            Query::Total {
                shop: records::KEY.into(),
            },
        )
        .await?;
    ensure!(
        counted == Reply::Total(logged),
        "the log has {logged:?}, and the state {counted:?}"
    );
    Ok(())
}
