//! Elections and moves after nodes have reported crashes, failures, repairs and resignations.

mod majorities;
mod model;

use std::assert_matches;

use super::*;
use rivven_settings::InSyncRule;

use crate::{
    InSyncReport, LeaderEpoch, PartitionError, REBUILD_HOLD_MS, Rule, Start, TopicId,
    cell::condition::ReplicaCommand, ids::position::Position, map::partition::Partition,
};

const POLICY: Policy = Policy {
    in_sync: InSyncRule::Reported,
    lease_ms: 0,
    release_ms: 2_000,
};

const ORDERS: TopicId = TopicId(0);

/// Topic `orders` with its controller. Partition 0 is on nodes 1, 2 and 3, led by node 1; node 4 is spare.
struct World {
    state: PartitionState,
    members: Members,
    reconciler: Reconciler,
    now_ms: u64,
}

impl World {
    fn new(minimum: &str, assignment: &[&[NodeId]]) -> Self {
        let (mut state, members) = cluster(&[""; 4]);
        let minimum_ms = 1;
        let settled = None;
        apply(
            &mut state,
            PartitionCommand::SetLeaderLease { minimum_ms, settled },
        );
        let changes = [("in-sync".to_owned(), Some("reported".to_owned()))].into();
        apply(&mut state, PartitionCommand::Configure { topic: None, changes });
        let create = PartitionCommand::CreateTopic {
            name: "orders".into(),
            replication_factor: assignment[0].len().try_into().unwrap(),
            allow_fewer_replicas: false,
            settings: [("min-in-sync-replicas".to_owned(), minimum.to_owned())].into(),
            assignment: assignment.iter().map(|nodes| nodes.to_vec()).collect(),
        };
        apply(&mut state, create);
        for node in 1..=4 {
            apply(
                &mut state,
                PartitionCommand::KeepsMinimum(registration(node, 1, None).start()),
            );
        }
        Self {
            state,
            members,
            reconciler: Reconciler::new(POLICY),
            now_ms: 0,
        }
    }

    fn three(minimum: &str) -> Self {
        Self::new(minimum, &[&[1, 2, 3]])
    }

    fn start(&self, node: NodeId) -> Start {
        self.state.map().node(node).unwrap().registration.start()
    }

    fn partition(&self) -> Partition<'_> {
        self.state.map().partition("orders", 0).unwrap()
    }

    /// Leader and in-sync replicas of partition 0.
    fn shape(&self) -> (Option<NodeId>, Vec<NodeId>) {
        (self.partition().leader(), self.partition().in_sync().collect())
    }

    fn propose(&mut self, command: ReplicaCommand) -> Result<(), PartitionError> {
        let applied = self.state.apply_replicas(self.state.generation() + 1, command);
        self.state.check().unwrap();
        applied.map(drop)
    }

    /// Runs one round of the controller, whose index must not affect it. Returns whether it has decided anything.
    fn control(&mut self) -> bool {
        let commands = self.reconciler.reconcile(&self.state, &self.members, self.now_ms);
        assert_eq!(
            commands,
            Reconciler::new(POLICY).reconcile(&self.state, &self.members, self.now_ms)
        );
        let decided = !commands.is_empty();
        commands
            .into_iter()
            .for_each(|command| apply(&mut self.state, command));
        decided
    }

    fn settle(&mut self) {
        assert!(
            (0..50).any(|_| !self.control()),
            "fifty rounds have not settled it"
        );
    }

    fn kill(&mut self, nodes: &[NodeId]) {
        self.members
            .extend(nodes.iter().map(|node| (*node, Liveness::Dead)));
        self.settle();
    }

    fn register(&mut self, node: NodeId, boot: u64) {
        let next = registration(node, boot, None);
        apply(&mut self.state, PartitionCommand::KeepsMinimum(next.start()));
        apply(&mut self.state, PartitionCommand::RegisterNode(next));
    }

    /// Starts a node after a crash, with the offsets of its partitions if it knows them. The controller acts in
    /// between.
    fn restart(&mut self, node: NodeId, offsets: Option<&[u64]>) {
        self.restart_lacking(node, offsets, None);
    }

    /// The same for a node that knows that partition 0 was `acknowledged` up to an offset that it lacks.
    fn restart_lacking(&mut self, node: NodeId, offsets: Option<&[u64]>, acknowledged: Option<u64>) {
        let boot = self.start(node).boot_epoch.0 + 1;
        let at =
            |(partition, offset): (u32, &u64)| (ORDERS, partition, Position::new(LeaderEpoch(1), *offset));
        let positions = offsets.map(|offsets| (0..).zip(offsets).map(at).collect());
        let start = registration(node, boot, None).start();
        self.members.insert(node, Liveness::Alive);
        self.propose(ReplicaCommand::Crashed { start, positions })
            .unwrap();
        if let Some(offset) = acknowledged {
            let positions = vec![at((0, &offset))];
            self.propose(ReplicaCommand::Lacks { start, positions }).unwrap();
        }
        self.settle();
        self.register(node, boot);
        self.settle();
    }

    /// Start of a node, and partition 0 in its current epoch.
    fn own(&self, node: NodeId) -> (Start, Vec<(TopicId, u32, LeaderEpoch)>) {
        (
            self.start(node),
            vec![(ORDERS, 0, self.partition().leader_epoch())],
        )
    }

    fn failure(&self, node: NodeId) -> ReplicaCommand {
        let (start, replicas) = self.own(node);
        let at_ms = self.now_ms;
        ReplicaCommand::Fail {
            start,
            at_ms,
            replicas,
        }
    }

    fn fail(&mut self, node: NodeId) {
        self.propose(self.failure(node)).unwrap();
        self.settle();
    }

    fn repair(&mut self, node: NodeId) {
        let (start, replicas) = self.own(node);
        self.propose(ReplicaCommand::Repaired { start, replicas })
            .unwrap();
        self.settle();
    }

    /// Report of the leader of partition 0.
    fn report(&mut self, in_sync: &[NodeId]) -> Result<(), PartitionError> {
        let partition = self.partition();
        let command = PartitionCommand::ReportInSync {
            leader: partition.leader_start().unwrap(),
            starts: in_sync.iter().map(|node| self.start(*node)).collect(),
            reports: vec![InSyncReport {
                topic: ORDERS,
                partition: 0,
                leader_epoch: partition.leader_epoch(),
                partition_epoch: partition.partition_epoch(),
                in_sync: in_sync.to_vec(),
            }],
        };
        self.state.apply(self.state.generation() + 1, command).map(drop)
    }
}

#[test]
fn a_leader_that_crashed_yields_to_an_intact_replica_and_is_in_sync_once_it_is_reported() {
    for offsets in [None, Some(&[1_000][..])] {
        let mut world = World::three("2");
        world.restart(1, offsets);
        assert_eq!(world.shape(), (Some(2), vec![2, 3]));
        assert!(
            world.partition().is_cleared(),
            "its process is known to have ended"
        );
        assert!(world.partition().unverified().eq([1]));
        world.report(&[1, 2, 3]).unwrap();
        assert_eq!(world.shape(), (Some(2), vec![1, 2, 3]));
    }
}

/// Starts all nodes after a crash, each with its offset and the one that it lacks.
fn after_a_crash_of_all(found: [(u64, Option<u64>); 3]) -> World {
    let mut world = World::three("2");
    world.kill(&[1, 2, 3]);
    for (node, (offset, acknowledged)) in (1..).zip(found) {
        world.restart_lacking(node, Some(&[offset]), acknowledged);
    }
    world
}

#[test]
fn no_replica_is_elected_that_lacks_acknowledged_data() {
    let leader = |found| after_a_crash_of_all(found).partition().leader();
    assert_eq!(leader([(0, Some(100)), (0, Some(90)), (0, Some(0))]), None);
    assert_eq!(leader([(0, Some(100)), (0, Some(0)), (100, None)]), Some(3));
    assert_eq!(leader([(0, Some(100)), (50, None), (60, None)]), None);
    assert_eq!(leader([(0, Some(100)), (50, None), (100, None)]), Some(3));
    assert_eq!(leader([(0, Some(0)), (0, None), (0, None)]), Some(2));
}

#[test]
fn a_replica_lacks_data_until_it_restarts_with_it() {
    let mut world = after_a_crash_of_all([(40, Some(100)); 3]);
    let at = |offset| Position::new(LeaderEpoch(1), offset);
    assert_eq!(world.partition().lacking().next(), Some((1, at(40)..at(100))));
    let bytes = postcard::to_vec(&world.state).unwrap();
    assert_eq!(
        postcard::from_bytes::<PartitionState>(&bytes).unwrap(),
        world.state
    );

    world.restart(2, Some(&[100]));
    assert_eq!(world.shape(), (Some(2), vec![2]));
    world.report(&[1, 2, 3]).unwrap();
    assert_eq!(world.partition().lacking().count(), 0);
}

#[test]
fn a_follower_that_crashed_is_not_elected_before_it_has_caught_up() {
    let mut world = World::three("2");
    world.restart(2, Some(&[50]));
    world.kill(&[1]);
    assert_eq!(world.shape(), (Some(3), vec![3]));
}

#[test]
fn after_a_blackout_the_longest_log_leads_in_whatever_order_the_nodes_return() {
    for minimum in ["1", "2"] {
        for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            for longest in 1..=3 {
                let mut world = World::three(minimum);
                world.members.extend(order.map(|node| (node, Liveness::Unknown)));
                for node in order {
                    world.restart(node, Some(&[if node == longest { 100 } else { 50 }]));
                }
                assert_eq!(
                    world.shape(),
                    (Some(longest), vec![longest]),
                    "{minimum} {order:?}"
                );
            }
        }
    }
}

#[test]
fn one_crashed_replica_waits_for_a_second_but_not_for_a_third() {
    let mut world = World::three("2");
    world.kill(&[1, 2, 3]);
    world.restart(1, Some(&[50]));
    assert_eq!(world.shape(), (None, vec![2, 3]));
    world.restart(3, Some(&[100]));
    assert_eq!(world.shape(), (Some(3), vec![3]));
}

#[test]
fn a_crashed_replica_leads_alone_if_nothing_more_can_be_learned() {
    let mut without_positions = World::three("2");
    without_positions.kill(&[1, 2, 3]);
    without_positions.restart(2, None);
    assert_eq!(without_positions.shape(), (Some(2), vec![2]));
    let mut single = World::new("1", &[&[1]]);
    single.restart(1, Some(&[]));
    assert_eq!(single.shape(), (Some(1), vec![1]));
    let mut others_removed = World::three("2");
    others_removed.kill(&[1, 2, 3]);
    others_removed.restart(1, Some(&[50]));
    set_status(&mut others_removed.state, 2, NodeStatus::Removed);
    set_status(&mut others_removed.state, 3, NodeStatus::Removed);
    others_removed.settle();
    assert_eq!(others_removed.partition().leader(), Some(1));
}

#[test]
fn the_last_in_sync_replica_yields_to_an_eligible_one_after_its_crash() {
    let mut world = World::three("2");
    world.kill(&[2]);
    world.kill(&[3]);
    world.restart(1, Some(&[50]));
    assert_eq!(world.shape(), (None, vec![]));
    world.register(3, 2);
    world.members.insert(3, Liveness::Alive);
    world.settle();
    assert_eq!(world.shape(), (Some(3), vec![3]));
}

#[test]
fn a_second_crash_voids_the_positions_of_the_first() {
    let mut world = World::three("2");
    world.kill(&[1, 2, 3]);
    world.restart(1, Some(&[100]));
    world.restart(1, Some(&[]));
    world.restart(2, Some(&[70]));
    assert_eq!(world.partition().leader(), Some(2));
    let start = world.start(1);
    let positions = None;
    let late = world.propose(ReplicaCommand::Crashed { start, positions });
    assert_eq!(late, Err(PartitionError::StaleStart { node: 1 }));
}

#[test]
fn the_election_in_one_partition_verifies_no_replica_of_another() {
    let mut world = World::new("1", &[&[1, 2], &[2, 1]]);
    world.kill(&[1, 2]);
    world.restart(1, Some(&[100, 50]));
    world.restart(2, Some(&[50, 100]));
    assert_eq!(leaders(&world.state), [1, 2]);
    assert_eq!(world.shape(), (Some(1), vec![1]));
}

#[test]
fn a_failed_replica_is_neither_in_sync_nor_eligible_until_it_is_repaired_and_reported() {
    let mut world = World::three("3");
    let late = world.failure(1);
    world.fail(1);
    assert_eq!(world.shape(), (Some(2), vec![2, 3]));
    assert!(world.partition().is_cleared() && world.partition().eligible().eq([]));
    let refused = world.report(&[1, 2, 3]).unwrap_err();
    assert_matches!(
        refused,
        PartitionError::IllegalChange {
            rule: Rule::NotFailed,
            ..
        }
    );
    // The refusal names the rule.
    let rule = "a failed replica must be repaired before it leads or becomes in sync";
    assert_eq!(Rule::NotFailed.to_string(), rule);
    assert!(refused.to_string().contains(rule), "{refused}");
    let epoch = world.partition().leader_epoch();
    world.repair(1);
    assert_eq!(world.shape(), (Some(2), vec![2, 3]));
    assert!(
        world.partition().leader_epoch() > epoch,
        "earlier reports are void"
    );
    world.report(&[1, 2, 3]).unwrap();
    world.propose(late.clone()).unwrap();
    assert_eq!(world.shape(), (Some(2), vec![1, 2, 3]), "fenced by its epoch");
    world.fail(1);
    world.register(1, 2);
    assert!(world.partition().failed().eq([]), "a restart ends the failure");
    assert_eq!(world.propose(late), Err(PartitionError::StaleStart { node: 1 }));
}

#[test]
fn a_replica_that_stays_failed_is_rebuilt_elsewhere() {
    let mut world = World::three("2");
    world.fail(3);
    assert!(world.partition().replicas().eq([1, 2, 3]));
    world.now_ms = REBUILD_HOLD_MS;
    world.settle();
    world.report(&[1, 2, 4]).unwrap();
    world.settle();
    assert!(world.partition().replicas().eq([1, 2, 4]) && world.partition().failed().eq([]));
}

#[test]
fn a_node_whose_new_replica_stays_failed_is_not_chosen_again_while_another_is_free() {
    let mut world = World::new("1", &[&[1, 2]]);
    world.fail(2);
    world.now_ms = REBUILD_HOLD_MS;
    world.settle();
    assert!(world.partition().replicas().eq([1, 2, 3]));
    world.fail(3);
    world.now_ms = 2 * REBUILD_HOLD_MS;
    // Without the comparison of `control`: a new controller would try node 3 once more.
    for _ in 0..2 {
        for command in (world.reconciler).reconcile(&world.state, &world.members, world.now_ms) {
            apply(&mut world.state, command);
        }
    }
    world.report(&[1, 4]).unwrap();
    world.settle();
    assert!(world.partition().replicas().eq([1, 4]));
}

#[test]
fn the_last_copy_is_kept_and_leads_after_its_repair() {
    let mut world = World::three("1");
    (1..=3).for_each(|node| world.fail(node));
    assert_eq!(world.shape(), (None, vec![]));
    assert!(world.partition().is_last_copy(3) && !world.partition().is_last_copy(2));
    let topic = ORDERS;
    let replication_factor = 1;
    apply(
        &mut world.state,
        PartitionCommand::SetReplicationFactor {
            topic,
            replication_factor,
        },
    );
    world.now_ms = 10 * REBUILD_HOLD_MS;
    world.repair(1);
    assert_eq!(world.shape(), (None, vec![]));
    assert!(world.partition().replicas().take(3).eq([1, 2, 3]));
    world.repair(3);
    assert_eq!(world.shape(), (Some(3), vec![3]));
}

#[test]
fn a_leader_that_resigns_stays_in_sync_and_balancing_does_not_bring_it_back() {
    let mut world = World::new("2", &[&[1, 2, 3][..]; 9]);
    world.now_ms = LATER;
    let replicas = (0..9)
        .map(|partition| (ORDERS, partition, LeaderEpoch::FIRST))
        .collect();
    let start = world.start(1);
    world.propose(ReplicaCommand::Resign { start, replicas }).unwrap();
    world.settle();
    world.now_ms += POLICY.release_ms;
    world.settle();
    assert!(!leaders(&world.state).contains(&1), "{:?}", leaders(&world.state));
    assert!(world.partition().in_sync().eq([1, 2, 3]));
    world.kill(&[2, 3]);
    let epoch = world.partition().leader_epoch();
    let (start, replicas) = world.own(1);
    world.propose(ReplicaCommand::Resign { start, replicas }).unwrap();
    assert_eq!(world.shape(), (Some(1), vec![1]));
    assert!(world.partition().leader_epoch() > epoch);
}

#[test]
fn a_node_whose_leader_has_failed_gets_no_other_partitions_for_minutes() {
    let mut world = World::new(
        "2",
        &[
            &[1, 2, 3][..],
            &[2, 3, 1],
            &[3, 1, 2],
            &[2, 1, 3],
            &[3, 2, 1],
            &[2, 3, 1],
            &[3, 1, 2],
        ],
    );
    world.now_ms = LATER;
    world.fail(1);
    world.repair(1);
    let bytes = postcard::to_vec(&world.state).unwrap();
    world.state = postcard::from_bytes(&bytes).unwrap();
    let leads_after = |world: &mut World, ms| {
        for ms in [ms, POLICY.release_ms] {
            world.now_ms += ms;
            world.settle();
        }
        leaders(&world.state).contains(&1)
    };
    assert!(!leads_after(&mut world, 300_000), "by balancing");
    world.kill(&[2]);
    assert!(!leads_after(&mut world, 0), "by an election");
    assert!(leads_after(&mut world, 20_000));
}

#[test]
fn a_snapshot_ends_with_crashes_and_marks() {
    let mut world = World::three("2");
    world.restart(2, Some(&[50]));
    world.now_ms = 7;
    world.fail(3);
    let bytes = postcard::to_vec(&world.state).unwrap();
    assert_eq!(
        postcard::from_bytes::<PartitionState>(&bytes).unwrap(),
        world.state
    );
    assert_eq!(bytes[0], 2, "format version");
    // Slot 1 has crashed before boot epoch 2. Partition 0 of topic 0 has its position, and the failure of slot 2.
    let crashes = [1, 1, 0, 2, 1];
    let position = [1, 0, 2, 0, 1, 50];
    let failure = [2, 0, 1, 1, 7];
    let end = [&crashes[..], &[1, 0, 0, 2], &position, &failure].concat();
    assert!(bytes.ends_with(&end), "{bytes:?}");
    assert!((0..bytes.len()).all(|len| postcard::from_bytes::<PartitionState>(&bytes[..len]).is_err()));
    let start = postcard::to_vec(&world.start(3)).unwrap();
    let replicas = [1, 0, 0, 1];
    let command = postcard::to_vec(&world.failure(3)).unwrap();
    assert_eq!(command, [&[1], &start[..], &[7], &replicas].concat());
}

#[test]
fn a_move_does_not_vouch_for_a_node_that_returns_with_another_disk() {
    // As after a restore: the nodes are removed, and join again one by one.
    let mut world = World::new("1", &[&[1, 2]]);
    world.kill(&[1, 2]);
    for node in [3, 4, 1, 2] {
        set_status(&mut world.state, node, NodeStatus::Removed);
    }
    for node in [1, 3] {
        let instance = rivven_types::InstanceId::from_random([90 + node; 16]);
        let other_disk = crate::Registration {
            instance,
            ..registration(node.into(), 1, None)
        };
        apply(&mut world.state, PartitionCommand::RegisterNode(other_disk));
        world.members.insert(node.into(), Liveness::Alive);
        world.settle();
    }
    assert!(world.partition().adding().eq([3]));
    assert_eq!(world.partition().leader(), None);
}
