//! Property test: every decodable command can be applied, the resulting state can be restored, and the controller can
//! continue from it.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};
use rivven_partition::{
    InSyncReport, LeaderEpoch, Liveness, NodeStatus, PartitionChange, PartitionEpoch, PlannedMove,
    RebalanceCommand, Start, Step, TopicId, UncleanElection, reconcile,
};
use rivven_types::{BootEpoch, NodeId};

use super::{
    altered::altered,
    tests::{TOKEN, create_api_token, limit_memory, registration, revoke, state},
    *,
};
use crate::join_tokens::TokenCommand;

/// Initial state: three nodes, and a topic with two partitions.
fn beginning() -> Vec<PartitionCommand> {
    let mut commands: Vec<_> = (1..=3)
        .map(|node| PartitionCommand::RegisterNode(registration(node)))
        .collect();
    commands.push(PartitionCommand::CreateTopic {
        name: "t".into(),
        replication_factor: 3,
        allow_fewer_replicas: true,
        settings: BTreeMap::from([("min-in-sync-replicas".into(), "2".into())]),
        assignment: vec![vec![1, 2, 3], vec![2, 3]],
    });
    commands
}

/// Changes of the first partition that are valid in the initial state.
fn partition_changes() -> [PartitionCommand; 3] {
    let changed = |in_sync: Vec<NodeId>, step| {
        let change = PartitionChange {
            topic: TopicId(0),
            partition: 0,
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(1),
            leader: in_sync.first().copied(),
            in_sync,
            step,
        };
        PartitionCommand::ChangePartitions {
            starts: vec![registration(1).start()],
            changes: vec![change],
        }
    };
    [
        changed(vec![2, 3], Step::Stay),
        changed(vec![1, 2, 3], Step::Begin(vec![2, 1])),
        changed(vec![1, 2], Step::HandOver { to: 2, at_ms: 1 }),
    ]
}

/// Partition commands that are valid in the initial state.
fn partition_commands() -> Vec<PartitionCommand> {
    use PartitionCommand as C;
    let topic = TopicId(0);
    let partition = 0;
    let leader_epoch = LeaderEpoch(1);
    let partition_epoch = PartitionEpoch(1);
    let leader = registration(1).start();
    let report = InSyncReport {
        topic,
        partition,
        leader_epoch,
        partition_epoch,
        in_sync: vec![1, 2],
    };
    let planned = PlannedMove {
        topic,
        partition: 1,
        target: vec![1, 2],
    };
    let mut commands = beginning();
    commands.extend(partition_changes());
    commands.extend([
        C::SetNodeStatus {
            node: 1,
            boot_epoch: BootEpoch(1),
            status: NodeStatus::Down,
            at_ms: 1,
        },
        C::DeleteTopic { name: "t".into() },
        C::SetNodeWeight {
            node: 1,
            weight: Some(1),
        },
        C::AddPartitions {
            topic,
            first: 2,
            assignment: vec![vec![3, 1]],
        },
        C::SetReplicationFactor {
            topic,
            replication_factor: 2,
        },
        C::Configure {
            topic: None,
            changes: BTreeMap::from([("moves-in-flight".into(), Some("1".into()))]),
        },
        C::ReportInSync {
            leader,
            starts: vec![leader],
            reports: vec![report],
        },
        C::Release {
            leader,
            released: vec![(topic, partition, leader_epoch)],
        },
        C::ElectUnclean(UncleanElection {
            topic,
            partition,
            partition_epoch,
            leader: Start { node: 2, ..leader },
            at_ms: 1,
            reason: "r".into(),
        }),
        C::Rebalance(RebalanceCommand::Begin {
            against: 4,
            at_ms: 1,
            moves: vec![planned],
            more: false,
        }),
        C::Rebalance(RebalanceCommand::Cancel { id: 5 }),
        C::Rebalance(RebalanceCommand::End { id: 5 }),
    ]);
    commands
}

/// Commands of later levels, which are valid in the initial state.
fn later_commands() -> [PartitionCommand; 4] {
    let lease = PartitionCommand::SetLeaderLease {
        minimum_ms: 1,
        settled: Some(1),
    };
    let quotas = PartitionCommand::ConfigureQuotas {
        changes: BTreeMap::from([("client-keys".into(), Some("1".into()))]),
    };
    [
        lease,
        PartitionCommand::KeepsMinimum(registration(1).start()),
        quotas,
        PartitionCommand::RequireMajorities,
    ]
}

fn replica_commands() -> [ReplicaCommand; 5] {
    let start = registration(1).start();
    let replicas = vec![(TopicId(0), 0, LeaderEpoch::FIRST)];
    let boot_epoch = BootEpoch(start.boot_epoch.0 + 1);
    [
        ReplicaCommand::Crashed {
            start: Start { boot_epoch, ..start },
            positions: Some(vec![(TopicId(0), 0, rivven_partition::Position::EMPTY)]),
        },
        ReplicaCommand::Lacks {
            start: Start { boot_epoch, ..start },
            positions: vec![(TopicId(0), 0, rivven_partition::Position::EMPTY)],
        },
        ReplicaCommand::Fail {
            start,
            at_ms: 1,
            replicas: replicas.clone(),
        },
        ReplicaCommand::Repaired {
            start,
            replicas: replicas.clone(),
        },
        ReplicaCommand::Resign { start, replicas },
    ]
}

fn commands() -> Vec<Vec<u8>> {
    let partitions = partition_commands().into_iter().chain(later_commands());
    let partitions = partitions.map(Op::Partitions);
    let tokens = [
        TokenCommand::Issue {
            token: TOKEN,
            node: 4,
            expires_s: 1,
            now_s: 1,
        },
        TokenCommand::Spend {
            token: TOKEN,
            node: 4,
            key: [1; 32],
            now_s: 1,
        },
    ];
    let keys = [KvCommand::put("a", "v"), KvCommand::cas("a", Some(1), None)];
    let alone = partitions
        .chain(tokens.into_iter().map(Op::Tokens))
        .chain([revoke(), create_api_token(), limit_memory(1, 100)])
        .chain(replica_commands().map(Op::Replicas))
        .chain(keys.clone().into_iter().map(Op::Kv));
    let mut commands: Vec<ClusterCommand> = alone.map(Into::into).collect();
    let together = keys.into_iter().map(Op::Kv);
    commands.push(ClusterCommand {
        ops: together
            .chain(beginning().into_iter().map(Op::Partitions))
            .collect(),
    });
    let encoded = commands.iter().map(|command| postcard::to_vec(command).unwrap());
    encoded.collect()
}

fn snapshot(state: &ClusterState) -> Vec<u8> {
    let mut bytes = Vec::new();
    ClusterState::encode_snapshot(&state.snapshot(), &mut bytes).unwrap();
    bytes
}

proptest! {
    #[test]
    fn a_cluster_gets_past_every_command_and_can_start_again_behind_it(
        commands in vec(altered(commands()), 1..40),
        refounded in any::<bool>(),
    ) {
        let mut state = state();
        for (index, command) in (1..).zip(beginning()) {
            state.partitions.apply(index, command).unwrap();
        }
        let read = commands.iter().filter_map(|bytes| postcard::from_bytes::<ClusterCommand>(bytes).ok());
        for (index, command) in (5..).zip(read) {
            state.apply(&ApplyCtx::new(index, 1), command);
        }
        if refounded {
            state.refounded(&ApplyCtx::new(1_000, 1));
        }
        let members = BTreeMap::from([(1, Liveness::Alive), (2, Liveness::Dead), (3, Liveness::Alive)]);
        for index in 1_001..1_020 {
            for command in reconcile(&state.partitions, &members, 1_000_000) {
                // Stale commands are refused, as after a concurrent change.
                let _ = state.partitions.apply(index, command);
            }
        }
        let bytes = snapshot(&state);
        let mut restored = self::state();
        let decoded = ClusterState::decode_snapshot(&mut &*bytes);
        restored.restore(decoded.map_err(|error| TestCaseError::fail(error.to_string()))?);
        prop_assert_eq!(snapshot(&restored), bytes);
    }
}
