//! Scenarios with sick nodes, which check the cluster while the faults are in place.
//!
//! [`random`] injects seeded sequences of faults. [`comparison`] measures fixed faults, beside etcd, and
//! [`under_load`] those that only slow a node down. In [`mistakes`] the operator is the fault. The [`soak`] puts
//! the random faults between deploys, rollbacks and a restore.

mod balancer;
pub(crate) mod carts;
mod checker;
mod client_host;
pub(super) mod comparison;
pub(super) mod entities;
pub(super) mod etcd;
mod every_service;
mod exactly_once;
mod fault;
mod haproxy;
#[path = "../../../../porcupine/src/history.rs"]
mod history;
mod keys;
mod locks;
pub(super) mod mistakes;
pub mod node;
mod probes;
pub(super) mod random;
pub(super) mod records;
mod schedule;
pub(super) mod soak;
pub(crate) mod states;
mod tcp_clients;
pub(super) mod under_load;
mod workload;

use std::{path::Path, time::Duration};

use anyhow::ensure;
use rivven_cluster::{ClusterHealth, HealthState, NodeId};
use rivven_node::harness::{Harness, until};

pub(super) use self::{balancer::Spread, workload::Extra};
use self::{fault::Injected, probes::Probes};
use super::{
    context::{Context, STEP_LIMIT},
    hosts,
    output::say,
};

/// Time within which the cluster must be healthy again after all faults have ended.
const HEALING_LIMIT: Duration = Duration::from_secs(60);

/// Starts a cluster with the default timeouts, and creates its topic.
async fn start(context: &mut Context<'_>, lease_reads: bool) -> anyhow::Result<()> {
    hosts::require_link_programs()?;
    for node in context.harness.ids() {
        context.harness.configure(node, |config| {
            config.raft.election_timeout_min_ms = None;
            config.raft.election_timeout_max_ms = None;
            config.gossip.protocol_period_ms = None;
            config.gossip.suspect_timeout_ms = None;
            config.raft.lease_reads = lease_reads;
            // As after `init`. Default clients then use TCP, unless their host rejects it for the sake of a balancer.
            config.tcp_clients = Some(true);
            Ok(())
        })?;
    }
    context.formed().await?;
    context.create_topic().await
}

/// Stops `node` with SIGTERM, starts it as `program`, and waits until the cluster is healthy.
async fn deploy(context: &mut Context<'_>, node: NodeId, program: &Path) -> anyhow::Result<()> {
    restart_as(context, node, program).await?;
    healed(context).await.map(drop)
}

async fn restart_as(context: &mut Context<'_>, node: NodeId, program: &Path) -> anyhow::Result<()> {
    stop(context, node).await?;
    start_as(context, node, program)
}

/// Stops `node` with SIGTERM.
async fn stop(context: &mut Context<'_>, node: NodeId) -> anyhow::Result<()> {
    let status = context.harness.node_mut(node)?.terminate(STEP_LIMIT).await?;
    ensure!(status.success(), "node {node} ended with {status} after SIGTERM");
    Ok(())
}

fn start_as(context: &mut Context<'_>, node: NodeId, program: &Path) -> anyhow::Result<()> {
    say(format_args!(
        "node {node} restarts as {}",
        program.file_name().unwrap_or_default().display()
    ));
    let process = context.harness.node_mut(node)?;
    process.set_binary(program);
    process.start()
}

/// Probes of a cluster in which the nodes of `sick` have faults.
fn probes<'a>(harness: &'a Harness, sick: &[Injected]) -> Probes<'a> {
    let mut healthy = harness.ids();
    let mut writable = harness.ids();
    for injected in sick {
        healthy.retain(|node| *node != injected.node);
        writable.retain(|node| *node != injected.node || !injected.fault.prevents_writes());
    }
    Probes {
        harness,
        healthy,
        writable,
    }
}

/// Waits until every node says that the cluster is healthy and survives the failure of any minority. Returns the
/// leader.
async fn healed(context: &Context<'_>) -> anyhow::Result<NodeId> {
    let probes = probes(&context.harness, &[]);
    let minority = (probes.healthy.len() as u64 - 1) / 2;
    until("the cluster heals", HEALING_LIMIT, || async {
        let mut leader = None;
        for node in &probes.healthy {
            let verdict = probes.verdict(*node).await?;
            if !is_healthy(&verdict, context.tolerated_findings) || verdict.tolerance.quorum < Some(minority)
            {
                tokio::time::sleep(Duration::from_millis(200)).await;
                return Err(format!("node {node} says {}", verdict.summary));
            }
            leader = verdict.leader;
        }
        leader.ok_or_else(|| "HEALTHY without a leader".to_owned())
    })
    .await
}

/// Whether `verdict` is HEALTHY, or DEGRADED only because of findings with the codes `tolerated`.
fn is_healthy(verdict: &ClusterHealth, tolerated: &[&str]) -> bool {
    let findings = verdict.findings.iter();
    let causes = Vec::from_iter(findings.filter(|finding| finding.state != HealthState::Healthy));
    let is_tolerated = verdict.state == HealthState::Degraded
        && !causes.is_empty()
        && causes
            .iter()
            .all(|cause| tolerated.contains(&cause.code.as_str()));
    verdict.state == HealthState::Healthy || is_tolerated
}
