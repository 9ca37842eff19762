//! `rivven-node topic elect`: unclean elections for partitions without a leader.

use std::{cmp::Reverse, collections::BTreeSet};

use clap::Args;
use rivven_admin::internal::{PartitionBody, PositionBody, ops};
use rivven_cluster::{NodeId, advice::shell_quoted, lifecycle::BackupKind};
use rivven_types::codes;
use serde::Serialize;

use crate::{
    cli::{
        args::ChangeArgs,
        failure::Failure,
        output::{Output, joined},
    },
    client::{AdminClient, ClientError},
};

/// Elect leaders for partitions that have none, at the risk of losing records.
///
/// Any record that the elected replica lacks is lost. Partitions that have a leader are not changed.
///
/// By default, the command elects the running replica with the most data. It does so only if at least one running
/// replica had all acknowledged records, as far as the cluster last knew, and says where its data ends. That is the
/// case, for example, after a restore that has left the data of the partitions intact. To elect a leader without that
/// condition, add --accept-loss or --node.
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
    /// Elect the running replica with the most data, even if all of them are known to lack records.
    #[arg(long, conflicts_with = "node")]
    accept_loss: bool,
    /// Reason for the election. The cluster records it.
    #[arg(long, value_name = "TEXT", required_unless_present = "plan")]
    reason: Option<String>,
    /// Show which replicas would be elected. Changes nothing.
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
    /// Replicas that have told where their data ends, the one with the most first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    positions: Vec<PositionBody>,
    /// Other replicas, if any has told it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unheard: Vec<NodeId>,
}

/// Result for `-o json`.
#[derive(Serialize)]
struct Elections<'a> {
    is_plan: bool,
    elections: &'a [Election],
}

pub(super) fn run(args: &ElectArgs, out: &mut Output) -> Result<(), Failure> {
    let mut elections = Vec::new();
    let mut found = 0;
    let mut lacks_stores = false;
    let mut failed = None;
    let mut backup = None;
    let result = args.change.ask(async |client| {
        let nodes = client.send(ops::Nodes::default()).await?.nodes.into_iter();
        let running = nodes.filter(|node| ["active", "draining"].contains(&node.status.as_str()));
        let running: BTreeSet<NodeId> = running.map(|node| node.node_id).collect();
        let mut partitions = match &args.name {
            Some(name) => {
                client
                    .send(ops::Topic {
                        name: name.to_owned(),
                        ..Default::default()
                    })
                    .await?
                    .partitions
            }
            None => client.send(ops::Assignments::default()).await?.partitions,
        };
        partitions.retain(|one| args.partition.is_none_or(|number| number == one.partition));
        found = partitions.len();
        if args.plan {
            // The backups only add a hint to the plan.
            let notes = client
                .send(ops::Health)
                .await
                .map(|health| health.backups)
                .unwrap_or_default();
            let of_records = notes.into_iter().filter(|note| note.kind == BackupKind::Records);
            backup = of_records.max_by_key(|note| note.taken_s.unwrap_or(note.since_s));
        }
        if args.all && !args.accept_loss && args.node.is_none() {
            lacks_stores = are_all_empty(client, &partitions).await?;
        }
        for one in partitions.into_iter().filter(|one| one.leader.is_none()) {
            let positions = positions(client, &one).await?;
            let node =
                choose(&one, (&running, &positions), args.node, args.accept_loss).filter(|_| !lacks_stores);
            let is_unheard =
                |node: &NodeId| !positions.is_empty() && positions.iter().all(|of| of.node != *node);
            let unheard = one.replicas.iter().copied().filter(is_unheard).collect();
            let is_replica = node.is_some_and(|node| one.replicas.contains(&node));
            let PartitionBody { topic, partition, .. } = one;
            if let (Some(node), Some(reason), false) = (node, &args.reason, args.plan) {
                let request = ops::ElectUnclean {
                    topic: topic.clone(),
                    partition,
                    node,
                    reason: reason.clone(),
                };
                let elected = client.send(request).await;
                // The election of a replica can break only one rule: that the replica has not failed.
                if is_replica
                    && elected
                        .as_ref()
                        .is_err_and(|error| error.code() == codes::ILLEGAL_CHANGE)
                {
                    failed = Some((node, format!("{topic}/{partition}")));
                }
                elected?;
            }
            elections.push(Election {
                topic,
                partition,
                node,
                positions,
                unheard,
            });
        }
        Ok(())
    });
    // Those before a failure have happened.
    show(&elections, args.plan, out);
    if let Some(note) = backup.filter(|_| !elections.is_empty() && !lacks_stores && !out.is_json()) {
        out.line(format_args!(
            "if a disk was lost or is old, the backup may have more records; compare first with `rivven-node backup restore {} \
             --plan`",
            shell_quoted(&note.place)
        ));
    }
    if let Some((node, partition)) = failed {
        let cause =
            format!("the replica of {partition} on node {node} has failed, and may have the most data");
        let remedy =
            format!("repair it as `rivven-node status` says, or restart node {node}, and elect again");
        return Err(Failure::new(codes::ILLEGAL_CHANGE, cause).with_remedy(remedy));
    }
    result?;
    if let (Some(number), 0) = (args.partition, found) {
        let cause = format!("the topic has no partition {number}");
        let remedy = "`rivven-node topic list NAME` shows its partitions";
        return Err(Failure::new(codes::UNKNOWN_PARTITION, cause).with_remedy(remedy));
    }
    conclude(&elections, args.plan, lacks_stores, out)
}

/// Fails if a partition stays without a leader.
fn conclude(
    elections: &[Election],
    is_plan: bool,
    lacks_stores: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    match elections
        .iter()
        .filter(|election| election.node.is_none())
        .count()
    {
        0 if elections.is_empty() => out.line("no partition lacks a leader"),
        0 if is_plan => out.line("nothing was changed; leave out --plan to do it"),
        0 => {}
        _ if lacks_stores => {
            let cause = "no replica of any partition has data";
            let remedy = "if a volume is not mounted or a path is wrong, restart the nodes with their storage. If \
                          you have a backup, run `rivven-node backup restore DIR`, \
                          before anything is appended. If the data is gone for good, or none was \
                          written, add --accept-loss";
            return Err(Failure::new(codes::NO_REPLICA_TO_ELECT, cause).with_remedy(remedy));
        }
        left => {
            let cause = format!(
                "no running replica of {left} of the partitions was in sync and says where its data ends"
            );
            let remedy = "start the nodes that `rivven-node topic list NAME` shows in sync, or add --accept-loss, or \
                          name a replica with --node; either loses the records that the elected replica lacks";
            return Err(Failure::new(codes::NO_REPLICA_TO_ELECT, cause).with_remedy(remedy));
        }
    }
    Ok(())
}

/// Returns `true` if no partition has a leader, and their replicas say that they have no data. A backup does not know
/// where partitions end, so this is the only sign of missing stores after a restore.
async fn are_all_empty(client: &mut AdminClient, partitions: &[PartitionBody]) -> Result<bool, ClientError> {
    for one in partitions {
        if one.leader.is_some() {
            return Ok(false);
        }
        let end = positions(client, one).await?.iter().map(|of| of.offset).max();
        if end != Some(0) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Positions of the replicas of a partition.
async fn positions(client: &mut AdminClient, of: &PartitionBody) -> Result<Vec<PositionBody>, ClientError> {
    let request = ops::Positions {
        topic: of.topic.clone(),
        partition: of.partition,
    };
    Ok(client.send(request).await?.replicas)
}

/// Running replica to elect: the `wanted` one, or else the one with the greatest position. Among equals it is the first
/// that was in sync or eligible: the first replica is the preferred leader, so leaders stay balanced.
fn choose(
    partition: &PartitionBody,
    (running, positions): (&BTreeSet<NodeId>, &[PositionBody]),
    wanted: Option<NodeId>,
    accepts_loss: bool,
) -> Option<NodeId> {
    let replicas = || {
        partition
            .replicas
            .iter()
            .copied()
            .filter(|node| running.contains(node))
    };
    if wanted.is_some() {
        return replicas().find(|node| Some(*node) == wanted);
    }
    let position = |node| {
        let told = positions.iter().find(|position| position.node == node);
        told.map(|position| (position.epoch, position.offset))
    };
    let was_whole = |node| (partition.isr.contains(&node), partition.eligible.contains(&node));
    // A replica that was whole and is silent now may have more than all that have answered.
    let is_safe = replicas().any(|node| was_whole(node) != (false, false) && position(node).is_some());
    let best = replicas().min_by_key(|node| Reverse((position(*node), was_whole(*node))))?;
    let has_claim = position(best).is_some() || was_whole(best) != (false, false);
    (is_safe || accepts_loss && has_claim).then_some(best)
}

fn show(elections: &[Election], is_plan: bool, out: &mut Output) {
    if out.json(&Elections { is_plan, elections }) {
        return;
    }
    let verb = if is_plan { "would lead" } else { "leads" };
    for election in elections {
        let topic = &election.topic;
        let partition = election.partition;
        let told = election.positions.iter();
        let told = told.map(|of| {
            format!(
                "node {} ends at offset {} of epoch {}",
                of.node, of.offset, of.epoch
            )
        });
        let unheard = election
            .unheard
            .iter()
            .map(|node| format!("node {node} has not answered"));
        let facts = match joined(told.chain(unheard), ", ") {
            facts if facts.is_empty() => facts,
            facts => format!(" ({facts})"),
        };
        match election.node {
            Some(node) => out.line(format_args!("node {node} {verb} {topic}/{partition}{facts}")),
            None => out.line(format_args!("{topic}/{partition} stays without a leader{facts}")),
        }
    }
    let is_empty = |of: &&Election| {
        of.positions
            .iter()
            .any(|at| Some(at.node) == of.node && at.offset == 0)
    };
    let mut empty = elections.iter().filter(is_empty);
    if let Some(Election { topic, partition, .. }) = empty.next() {
        out.line(format_args!(
            "the new leader of {topic}/{partition} has no record (such partitions: {}); if there were any, a volume may \
             not be mounted, or files were deleted",
            1 + empty.count()
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Choice among the replicas 1, 2 and 3, of which those in `isr` were in sync, and those in `ends` answer.
    fn chosen(isr: &[NodeId], ends: &[(NodeId, u64, u64)], accepts_loss: bool) -> Option<NodeId> {
        let partition = json!({
            "topic": "t", "partition": 0, "replicas": [1, 2, 3], "isr": isr, "leader": null,
            "leader_epoch": 9, "partition_epoch": 9,
        });
        let told = |&(node, epoch, offset): &(NodeId, u64, u64)| {
            from_value(json!({ "node": node, "epoch": epoch, "offset": offset })).unwrap()
        };
        let positions: Vec<PositionBody> = ends.iter().map(told).collect();
        choose(
            &from_value(partition).unwrap(),
            (&[1, 2, 3].into(), &positions),
            None,
            accepts_loss,
        )
    }

    #[test]
    fn the_greatest_position_wins_and_a_known_loss_has_to_be_accepted() {
        assert_eq!(
            chosen(&[1, 2, 3], &[(1, 1, 50), (2, 1, 100), (3, 1, 100)], false),
            Some(2)
        );
        assert_eq!(
            chosen(&[1], &[(1, 1, 90), (2, 1, 90), (3, 2, 60)], false),
            Some(3)
        );
        assert_eq!(
            chosen(&[2, 3], &[(1, 1, 50), (2, 1, 50), (3, 1, 50)], false),
            Some(2)
        );
        assert_eq!(chosen(&[3], &[], false), None, "it may be empty");
        assert_eq!(chosen(&[3], &[], true), Some(3));
        assert_eq!(chosen(&[3], &[(1, 1, 50)], false), None);
        assert_eq!(chosen(&[], &[(1, 0, 0), (2, 1, 5)], false), None);
        assert_eq!(chosen(&[], &[(1, 0, 0), (2, 1, 5)], true), Some(2));
        assert_eq!(chosen(&[], &[], true), None);
    }
}
