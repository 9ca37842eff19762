//! `rivven-node topic elect`: unclean elections for partitions without a leader.

use std::collections::BTreeSet;

use clap::Args;
use rivven_admin::{PartitionBody, internal::endpoints};
use rivven_cluster::NodeId;
use serde::Serialize;

use crate::{
    cli::{args::ChangeArgs, failure::Failure, output::Output},
    client::percent_encoded,
};

/// Elect leaders for partitions that have none, although the cluster cannot vouch for their data.
///
/// Records that the elected replica lacks are lost. Without --node, each partition gets a running node that was last
/// known to have all of it, as after a restore with intact partition data. Partitions with a leader are left alone.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Name of the topic.
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Elect in all topics.
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// Number of one partition of the topic. Default: all.
    #[arg(long, value_name = "N", conflicts_with = "all")]
    partition: Option<u32>,
    /// Elect the replica on this node, even if it is known to lack records.
    #[arg(long, value_name = "ID")]
    node: Option<NodeId>,
    /// Reason, which the cluster records.
    #[arg(long, value_name = "TEXT", required_unless_present = "plan")]
    reason: Option<String>,
    /// Show the elections. Changes nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Partition without a leader.
#[derive(Debug, Serialize)]
struct Election {
    topic: String,
    partition: u32,
    /// `None` if no replica qualifies.
    node: Option<NodeId>,
}

/// Result for `-o json`.
#[derive(Serialize)]
struct Elections<'a> {
    is_plan: bool,
    elections: &'a [Election],
}

pub(super) fn run(args: &ElectArgs, out: &mut Output) -> Result<(), Failure> {
    let (mut elections, mut found) = (Vec::new(), 0);
    let result = args.change.ask(async |client| {
        let nodes = client.nodes().await?.nodes.into_iter();
        let running = nodes.filter(|node| ["active", "draining"].contains(&node.status.as_str()));
        let running: BTreeSet<NodeId> = running.map(|node| node.node_id).collect();
        let mut partitions = match &args.name {
            Some(name) => client.topic(name).await?.partitions,
            None => client.assignments().await?.partitions,
        };
        partitions.retain(|one| args.partition.is_none_or(|number| number == one.partition));
        found = partitions.len();
        for one in partitions.into_iter().filter(|one| one.leader.is_none()) {
            let node = choose(&one, &running, args.node);
            let PartitionBody { topic, partition, .. } = one;
            if let (Some(node), Some(reason), false) = (node, &args.reason, args.plan) {
                let (topic, reason) = (percent_encoded(&topic), percent_encoded(reason));
                let query = format!("topic={topic}&partition={partition}&node={node}&reason={reason}");
                client.call(endpoints::ELECT_UNCLEAN.query(query)).await?;
            }
            elections.push(Election {
                topic,
                partition,
                node,
            });
        }
        Ok(())
    });
    // Those before a failure have happened.
    show(&elections, args.plan, out);
    result?;
    if let (Some(number), 0) = (args.partition, found) {
        let message = format!(
            "the topic has no partition {number}; `rivven-node topic list NAME` shows its partitions"
        );
        return Err(Failure::runtime("unknown-partition", message));
    }
    match elections
        .iter()
        .filter(|election| election.node.is_none())
        .count()
    {
        0 if elections.is_empty() => out.line("no partition lacks a leader"),
        0 if args.plan => out.line("nothing was changed; leave out --plan to do it"),
        0 => {}
        left => {
            let message = format!(
                "no running node qualifies for {left} of the partitions; start the nodes that `rivven-node topic list \
                 NAME` shows in sync, or name another of the replicas with --node, which loses the records that it lacks"
            );
            return Err(Failure::runtime("no-replica-to-elect", message));
        }
    }
    Ok(())
}

/// Running replica to elect: the `wanted` one, or else the first that was in sync or eligible. The first replica is the
/// preferred leader, so leaders stay balanced.
fn choose(partition: &PartitionBody, running: &BTreeSet<NodeId>, wanted: Option<NodeId>) -> Option<NodeId> {
    let among = |nodes: &[NodeId]| {
        let mut replicas = partition.replicas.iter().copied();
        replicas.find(|node| running.contains(node) && nodes.contains(node))
    };
    match wanted {
        Some(node) => among(&[node]),
        None => among(&partition.isr).or_else(|| among(&partition.eligible)),
    }
}

fn show(elections: &[Election], is_plan: bool, out: &mut Output) {
    if out.json(&Elections { is_plan, elections }) {
        return;
    }
    let verb = if is_plan { "would lead" } else { "leads" };
    for Election {
        topic,
        partition,
        node,
    } in elections
    {
        match node {
            Some(node) => out.line(format_args!("node {node} {verb} {topic}/{partition}")),
            None => out.line(format_args!("{topic}/{partition} stays without a leader")),
        }
    }
}
