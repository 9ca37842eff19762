//! Scenarios with lost packets and suspended nodes.

use std::time::Duration;

use bytes::Bytes;
use rivven_admin::internal::ops;
use rivven_cluster::NodeId;
use rivven_node::{client::ReadLevel, harness::until};
use tokio::time::Instant;

use super::{
    context::{Context, STEP_LIMIT, writes_go_on},
    smoke,
};

/// Time after the loss of the quorum within which every node must report that it is not ready.
const NOTICE_LIMIT: Duration = Duration::from_secs(10);
/// Time for which a cluster without a quorum is observed, and a leader is suspended.
const WATCHED: Duration = Duration::from_secs(2);
/// Minimum MTU of an IPv6 network (RFC 8200, section 5).
const SMALL_PACKET: u32 = 1280;
/// Size of a value that needs many packets, in bytes.
const LARGE_VALUE: usize = 512 << 10;
/// Packet loss in percent, delay of the other packets, and duration of the disturbance.
const LOSS: u32 = 10;
const DELAY_MS: u32 = 20;
const LOSSY: Duration = Duration::from_secs(5);

/// Packets longer than the minimum MTU are dropped without an error message.
pub(super) async fn small_packets(context: &mut Context<'_>) -> anyhow::Result<()> {
    let ids = context.harness.ids();
    for id in &ids {
        context
            .network()?
            .limit_packets(&*context.host(*id)?, SMALL_PACKET)?;
    }
    context.formed().await?;
    for id in &ids {
        let value = Bytes::from(vec![b'x'; LARGE_VALUE]);
        let key = format!("large/{id}");
        let mut through = context.harness.node(*id)?.client();
        through.put(&key, value.clone()).await?;
        for reader in &ids {
            let mut client = context.harness.node(*reader)?.client();
            let found = client.get(&key, ReadLevel::Linearizable).await?;
            anyhow::ensure!(
                found.is_some_and(|found| found.value == value),
                "{key} is damaged or missing on node {reader}"
            );
        }
    }
    smoke::brief(context).await
}

/// One host has packet loss and delay.
pub(super) async fn packet_loss(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let before = partition_leaders(context).await?;
    let load = context.load("packet-loss")?;
    let ids = context.harness.ids();
    let chosen = usize::try_from(context.choose(ids.len() as u64))?;
    let unlucky = ids.get(chosen).copied().unwrap_or(1);
    let host = context.host(unlucky)?;
    let network = context.network()?;
    network.lose(&host, LOSS)?;
    // Some kernels cannot delay packets.
    let delayed = network.delay(&host, DELAY_MS).is_ok();
    context
        .facts
        .count("ms of delay", if delayed { DELAY_MS as usize } else { 0 });
    let began = Instant::now();
    while began.elapsed() < LOSSY {
        writes_go_on(&load).await?;
        for id in &ids {
            let members = context
                .harness
                .node(*id)?
                .client()
                .send(ops::Members::default())
                .await?
                .members;
            let dead = members.iter().find(|member| member.state == "dead");
            anyhow::ensure!(dead.is_none(), "node {id} takes {dead:?} for dead");
        }
    }
    let after = partition_leaders(context).await?;
    anyhow::ensure!(before == after, "leaders have moved: {before:?}, then {after:?}");
    context.finish(load).await
}

/// Leader and leader epoch of each partition.
async fn partition_leaders(context: &Context<'_>) -> anyhow::Result<Vec<(Option<NodeId>, u64)>> {
    let asked = context.harness.wait_leader(STEP_LIMIT).await?;
    let partitions = context
        .harness
        .client(asked)?
        .send(ops::Assignments::default())
        .await?
        .partitions;
    let leaders = partitions.iter();
    Ok(leaders
        .map(|partition| (partition.leader, partition.leader_epoch))
        .collect())
}

/// Packets are lost in one direction only.
pub(super) async fn one_way(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let network = context.network()?.clone();
    let (deaf, _) = context.two_others(leader)?;
    let deaf = context.host(deaf)?;
    let speaker = context.host(leader)?;
    network.cut(&speaker, &deaf)?;
    writes_go_on(&load).await?;
    network.mend(&speaker, &deaf)?;
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;

    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let speaker = context.host(leader)?;
    let others: Vec<NodeId> = ids.iter().copied().filter(|id| *id != leader).collect();
    for id in &others {
        network.cut(&*context.host(*id)?, &speaker)?;
    }
    let cut = Instant::now();
    writes_go_on(&load).await?;
    context.facts.time("writes again", cut.elapsed());
    for id in &others {
        network.mend(&*context.host(*id)?, &speaker)?;
    }
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.finish(load).await
}

/// The hosts of a majority are disconnected, and then connected again.
pub(super) async fn quorum_lost(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (_, load) = context.under_load().await?;
    let ids = context.harness.ids();
    let network = context.network()?.clone();
    let majority = ids.get(..=ids.len() / 2).unwrap_or(&ids);
    for id in majority {
        network.unplug(&*context.host(*id)?)?;
    }
    let lost = Instant::now();
    for id in &ids {
        not_ready(context, *id).await?;
    }
    context.facts.time("not ready", lost.elapsed());
    let before = load.acknowledged();
    tokio::time::sleep(WATCHED).await;
    let after = load.acknowledged();
    anyhow::ensure!(
        before == after,
        "{} writes were acknowledged without a quorum",
        after - before
    );
    for id in majority {
        network.plug_in(&*context.host(*id)?)?;
    }
    let back = Instant::now();
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.facts.time("ready again", back.elapsed());
    writes_go_on(&load).await?;
    context.finish(load).await
}

async fn not_ready(context: &Context<'_>, id: NodeId) -> anyhow::Result<()> {
    let node = context.harness.node(id)?;
    let what = format!("node {id} says that it is not ready without a quorum");
    until(&what, NOTICE_LIMIT, || async {
        match node.health().text("/readyz").await {
            Ok((status, text)) if status.is_success() => Err(text),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    })
    .await
}

/// The leader is suspended while another one takes over, and then continues.
pub(super) async fn suspended(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let (other, _) = context.two_others(leader)?;
    let paused = Instant::now();
    context.harness.node(leader)?.pause()?;
    writes_go_on(&load).await?;
    context.facts.time("writes again", paused.elapsed());
    tokio::time::sleep(WATCHED).await;
    let news = Bytes::from_static(b"written while the leader slept");
    let mut through = context.harness.node(other)?.client();
    through.put("news", news.clone()).await?;
    context.harness.node(leader)?.resume()?;
    // An error is correct too; a stale value is not.
    let found = context
        .harness
        .client(leader)?
        .get("news", ReadLevel::Linearizable)
        .await;
    if let Ok(found) = found {
        let found = found.map(|found| found.value);
        anyhow::ensure!(
            found.as_ref() == Some(&news),
            "node {leader} woke up and read {found:?}"
        );
    }
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.finish(load).await
}
