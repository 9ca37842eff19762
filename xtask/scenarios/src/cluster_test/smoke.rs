//! Scenario that forms a cluster and uses its main functions.

use bytes::Bytes;
use rivven_admin::internal::ops;
use rivven_node::{client::ReadLevel, harness::until};

use super::context::{Context, PARTITIONS, STEP_LIMIT};

/// Number of keys that are written through each node.
const KEYS_PER_NODE: usize = 20;

pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    write_and_read_everywhere(context, KEYS_PER_NODE).await?;
    context.create_topic().await?;
    agree_on_assignments(context).await?;
    see_each_other(context).await?;
    context.harness.stop_all().await
}

/// Short version for other scenarios: forms a cluster, writes, reads, and checks the members.
pub(super) async fn brief(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    write_and_read_everywhere(context, 1).await?;
    see_each_other(context).await?;
    context.harness.stop_all().await
}

/// Writes through every node, and checks that a linearizable read on any node returns the write at once.
async fn write_and_read_everywhere(context: &mut Context<'_>, keys_per_node: usize) -> anyhow::Result<()> {
    let mut written = 0;
    let mut read = 0;
    let harness = &context.harness;
    for writer in harness.ids() {
        let mut through = harness.node(writer)?.client();
        for number in 0..keys_per_node {
            let key = format!("smoke/{writer}/{number}");
            let value = Bytes::from(format!("written through {writer}"));
            let revision = through.put(&key, value.clone()).await?.revision;
            written += 1;
            for reader in harness.ids() {
                let mut at = harness.node(reader)?.client();
                let found = at.get(&key, ReadLevel::Linearizable).await?;
                let found = found.map(|found| (found.value, found.revision));
                anyhow::ensure!(
                    found.as_ref() == Some(&(value.clone(), revision)),
                    "{key} written through node {writer} at revision {revision} reads as {found:?} on node {reader}"
                );
                read += 1;
            }
        }
    }
    let ids = harness.ids().len();
    context.floor("writes", written, keys_per_node * ids)?;
    context.floor("reads", read, keys_per_node * ids * ids)
}

async fn agree_on_assignments(context: &mut Context<'_>) -> anyhow::Result<()> {
    let harness = &context.harness;
    let agreed = until("every node shows the same assignments", STEP_LIMIT, || async {
        let mut seen = Vec::new();
        for id in harness.ids() {
            let mut client = harness.client(id).map_err(|e| e.to_string())?;
            seen.push(
                client
                    .send(ops::Assignments::default())
                    .await
                    .map_err(|e| e.to_string())?,
            );
        }
        let generations: Vec<u64> = seen.iter().map(|assignments| assignments.generation).collect();
        let alike = seen.array_windows().all(|[one, other]| one == other);
        seen.pop()
            .filter(|_| alike)
            .ok_or_else(|| format!("they are at generations {generations:?}"))
    });
    let agreed = agreed.await?;
    let led = agreed
        .partitions
        .iter()
        .filter(|partition| partition.leader.is_some())
        .count();
    for partition in &agreed.partitions {
        let mut replicas = partition.replicas.clone();
        replicas.sort_unstable();
        replicas.dedup();
        anyhow::ensure!(
            replicas.len() == 3,
            "partition {} has replicas {replicas:?}",
            partition.partition
        );
    }
    context.floor("partitions agreed", led, usize::try_from(PARTITIONS)?)
}

async fn see_each_other(context: &mut Context<'_>) -> anyhow::Result<()> {
    let harness = &context.harness;
    let expected = harness.ids().len();
    until("every node sees every other alive", STEP_LIMIT, || async {
        for id in harness.ids() {
            let mut client = harness.client(id).map_err(|e| e.to_string())?;
            let members = client
                .send(ops::Members::default())
                .await
                .map_err(|e| e.to_string())?
                .members;
            let alive = members.iter().filter(|member| member.state == "alive").count();
            if alive != expected {
                return Err(format!("node {id} sees {alive} of {expected}"));
            }
        }
        Ok(())
    })
    .await?;
    context.floor("members seen alive", expected, expected)
}
