//! Scenarios with names and addresses: shared, late, changed and swapped ones, and networks with IPv6 only.

use std::{
    net::{IpAddr, Ipv6Addr},
    process::Command,
    time::Duration,
};

use anyhow::Context as _;
use rivven_cluster::NodeId;
use rivven_node::harness::STOP_GRACE;

use super::{
    client::Shell,
    context::{Context, STEP_LIMIT, writes_go_on},
    smoke,
};

/// Name that resolves to the addresses of all nodes.
const ONE_NAME: &str = "rivven";
/// Time for which the name does not resolve while the nodes run.
const LATE: Duration = Duration::from_secs(2);
/// Time between the starts of two nodes.
const APART: Duration = Duration::from_millis(500);

/// All nodes have one shared name as their only peer. At first it does not resolve, and the number of founders is not
/// configured.
pub(super) async fn one_name(context: &mut Context<'_>) -> anyhow::Result<()> {
    let ids = context.harness.ids();
    know_one_name(context, None)?;
    context.harness.start_all()?;
    tokio::time::sleep(LATE).await;
    resolve_one_name_to(context, &ids)?;
    for id in &ids {
        context.problem(*id, "founders-unset").await?;
    }
    context.harness.kill_all()?;
    know_one_name(context, Some(u32::try_from(ids.len())?))?;
    // The name resolves only to the node itself when it starts.
    for id in &ids {
        resolve_one_name_to(context, &[*id])?;
        context.harness.node_mut(*id)?.start()?;
        tokio::time::sleep(APART).await;
    }
    resolve_one_name_to(context, &ids)?;
    smoke::brief(context).await
}

/// All nodes get new addresses, as pods do. One node is recovered, and starts after the old majority has begun to serve
/// again. It has no peers, so the old nodes can find it only by looking up their shared name once more.
pub(super) async fn recovered_elsewhere(context: &mut Context<'_>) -> anyhow::Result<()> {
    let ids = context.harness.ids();
    let (&recovered, old) = ids.split_last().context("there is no node")?;
    know_one_name(context, Some(u32::try_from(ids.len())?))?;
    resolve_one_name_to(context, &ids)?;
    context.formed().await?;
    context.harness.stop_all().await?;
    for id in &ids {
        context.network()?.readdress(&*context.host(*id)?)?;
    }
    context.harness.configure(recovered, |config| {
        config.raft.peers.clear();
        config.raft.founders = None;
        Ok(())
    })?;
    let mut recover = Command::new(context.harness.binary());
    recover.args(["recover", "--yes-data-may-be-lost", "--config"]);
    recover.arg(&context.harness.node(recovered)?.spec().config);
    context.host(recovered)?.output(&mut recover)?;

    resolve_one_name_to(context, old)?;
    for id in old {
        context.harness.node_mut(*id)?.start()?;
    }
    context.harness.wait_ready(old, STEP_LIMIT).await?;
    tokio::time::sleep(LATE).await;
    resolve_one_name_to(context, &ids)?;
    context.harness.node_mut(recovered)?.start()?;
    for id in old {
        context.problem(*id, "cluster-recovered").await?;
    }
    context.harness.wait_ready(&[recovered], STEP_LIMIT).await?;
    context.harness.stop_all().await
}

fn resolve_one_name_to(context: &Context<'_>, nodes: &[NodeId]) -> anyhow::Result<()> {
    let mut addresses = Vec::new();
    for node in nodes {
        addresses.extend(context.host(*node)?.addresses());
    }
    context.network()?.set_alias(ONE_NAME, &addresses)
}

fn know_one_name(context: &Context<'_>, founders: Option<u32>) -> anyhow::Result<()> {
    for id in context.harness.ids() {
        context.harness.configure(id, |config| {
            config.raft.peers = vec![format!("{ONE_NAME}:9093").parse()?];
            config.raft.founders = founders;
            Ok(())
        })?;
    }
    Ok(())
}

/// Nodes listen on one address of their host, while the host's own name resolves to loopback.
pub(super) async fn own_name(context: &mut Context<'_>) -> anyhow::Result<()> {
    for id in context.harness.ids() {
        let address = context.host(id)?.addresses().into_iter().find(IpAddr::is_ipv4);
        let address = address.context("the host has no IPv4 address")?;
        context.harness.configure(id, |config| {
            config.bind_address.set_ip(address);
            Ok(())
        })?;
    }
    smoke::brief(context).await
}

/// Hosts have only IPv6 addresses.
pub(super) async fn ipv6_only(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.network()?.drop_family(IpAddr::is_ipv4)?;
    for id in context.harness.ids() {
        context.harness.configure(id, |config| {
            config.bind_address.set_ip(Ipv6Addr::UNSPECIFIED.into());
            Ok(())
        })?;
    }
    smoke::brief(context).await
}

/// Names are resolved by nameservers, the first of which does not answer.
pub(super) async fn silent_nameserver(context: &mut Context<'_>) -> anyhow::Result<()> {
    let _nameservers = context.network()?.ask_nameservers()?;
    smoke::brief(context).await
}

/// A node restarts with a new address and becomes leader. Clients know only the other nodes.
pub(super) async fn new_address(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let (moving, staying) = context.two_others(leader)?;
    context.harness.node_mut(moving)?.terminate(STOP_GRACE).await?;
    context.network()?.readdress(&*context.host(moving)?)?;
    context.harness.node_mut(moving)?.start()?;
    context.harness.wait_ready(&[moving], STEP_LIMIT).await?;
    context.make_leader(moving).await?;
    let shell = Shell::new(context)?;
    shell.kv(&["put", "moved", "found"], staying)?;
    writes_go_on(&load).await?;
    context.finish(load).await
}

/// Two nodes restart, each with the previous address of the other.
pub(super) async fn swapped(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let (other, _) = context.two_others(leader)?;
    let pair = [leader, other];
    for id in pair {
        context.harness.node_mut(id)?.terminate(STOP_GRACE).await?;
    }
    context
        .network()?
        .swap_addresses(&*context.host(leader)?, &*context.host(other)?)?;
    for id in pair {
        context.harness.node_mut(id)?.start()?;
    }
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    let shell = Shell::new(context)?;
    for id in pair {
        context.make_leader(id).await?;
        shell.kv(&["put", "swapped", "found"], other)?;
    }
    writes_go_on(&load).await?;
    context.finish(load).await
}
