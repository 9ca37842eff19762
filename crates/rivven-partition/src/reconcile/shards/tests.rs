//! Owners of shards, as nodes serve a set, are drained and die.

use super::*;
use crate::{
    Liveness, NodeStatus, PartitionError, PartitionState, Reconciler, TopicSpec, place,
    testing::{Members, apply, cluster, set_status},
};

const LEVEL: u32 = 9;

/// A time at which every node has been back for long enough.
const NOW_MS: u64 = 3_600_000;

/// Four nodes with a set of twelve shards.
struct World {
    state: PartitionState,
    members: Members,
    servers: Vec<NodeId>,
    /// Changes what each server declares.
    declare: fn(&mut ShardServer),
}

impl World {
    fn new(servers: &[NodeId]) -> Self {
        let (mut state, members) = cluster(&[""; 4]);
        let spec = TopicSpec::new(12).replication_factor(1).setting("shards", "true");
        let command = place(&state, &members, "carts", &spec).unwrap();
        state
            .apply(
                crate::ApplyAt {
                    log_index: state.generation() + 1,
                    level: LEVEL,
                },
                command,
            )
            .unwrap();
        let mut world = Self {
            state,
            members,
            servers: servers.to_vec(),
            declare: |_| {},
        };
        world.settle();
        world
    }

    /// Reconciles until the controller waits for owners to release shards, or has nothing to do.
    fn reconcile(&mut self) {
        for _ in 0..10 {
            let map = self.state.map();
            let start = |node: &NodeId| map.node(*node).unwrap().registration.start();
            let mut servers = Vec::from_iter(self.servers.iter().map(start).map(ShardServer::new));
            servers.iter_mut().for_each(self.declare);
            let mut reconciler = Reconciler::default();
            reconciler.set_shard_servers([(map.topic("carts").unwrap().id, servers)].into());
            let commands = reconciler.reconcile(&self.state, &self.members, NOW_MS);
            if commands.is_empty() {
                return;
            }
            for command in commands {
                apply(&mut self.state, command);
                // A snapshot may be taken after any command.
                let bytes = postcard::to_vec(&self.state).unwrap();
                assert_eq!(
                    postcard::from_bytes::<PartitionState>(&bytes).unwrap(),
                    self.state
                );
            }
        }
        panic!("the shards keep moving");
    }

    fn release(&mut self) {
        let map = self.state.map().clone();
        let set = map.topic("carts").unwrap();
        for (number, shard) in (0..)
            .zip(set.partitions())
            .filter(|(_, shard)| shard.hand_over_to().is_some())
        {
            let command = PartitionCommand::Release {
                leader: shard.leader_start().unwrap(),
                released: vec![(set.id, number, shard.leader_epoch())],
            };
            apply(&mut self.state, command);
        }
    }

    fn settle(&mut self) {
        for _ in 0..3 {
            self.reconcile();
            self.release();
        }
    }

    fn owners(&self) -> Vec<NodeId> {
        let shards = self.state.map().topic("carts").unwrap().partitions();
        shards.map(|shard| shard.leader().unwrap_or(0)).collect()
    }

    fn counts(&self) -> [usize; 4] {
        [1, 2, 3, 4].map(|node| self.owners().iter().filter(|owner| **owner == node).count())
    }
}

fn moved(before: &[NodeId], after: &[NodeId]) -> usize {
    before.iter().zip(after).filter(|(was, is)| was != is).count()
}

#[test]
fn only_servers_own_shards_and_a_new_server_takes_only_its_share() {
    let mut world = World::new(&[1, 2, 3]);
    assert_eq!(world.counts(), [4, 4, 4, 0]);
    assert_eq!(world.state.map().replicas_of(1), 0, "shards are no load of data");
    let before = world.owners();
    world.servers.push(4);
    world.settle();
    assert_eq!(world.counts(), [3; 4]);
    assert_eq!(moved(&before, &world.owners()), 3);
}

#[test]
fn a_drained_owner_keeps_its_shards_until_it_has_released_them() {
    let mut world = World::new(&[1, 2, 3]);
    let before = world.owners();
    set_status(&mut world.state, 2, NodeStatus::Draining);
    world.reconcile();
    assert_eq!(world.owners(), before);
    world.settle();
    assert_eq!(world.counts(), [6, 0, 6, 0]);
    assert_eq!(moved(&before, &world.owners()), 4);
}

#[test]
fn the_successors_of_a_dead_owner_wait_for_its_lease() {
    let mut world = World::new(&[1, 2, 3]);
    let before = world.owners();
    world.members.insert(2, Liveness::Dead);
    world.reconcile();
    assert_eq!(world.counts(), [6, 0, 6, 0]);
    let shards = world.state.map().topic("carts").unwrap().partitions();
    for (shard, _) in shards.zip(before).filter(|(_, owner)| *owner == 2) {
        assert!(!shard.is_cleared());
        assert_eq!(shard.replicas().len(), 1);
    }
}

#[test]
fn the_last_server_keeps_its_shards_while_it_is_drained() {
    let mut world = World::new(&[1]);
    set_status(&mut world.state, 1, NodeStatus::Draining);
    world.settle();
    assert_eq!(world.counts(), [12, 0, 0, 0]);
    world.servers.clear();
    world.settle();
    assert_eq!(world.owners(), [0; 12]);
}

#[test]
fn a_set_keeps_its_count() {
    let mut world = World::new(&[1]);
    let command = PartitionCommand::AddPartitions {
        topic: world.state.map().topic("carts").unwrap().id,
        first: 12,
        assignment: vec![vec![1]],
    };
    let refused = world.state.apply(world.state.generation() + 1, command);
    assert_eq!(refused.unwrap_err(), PartitionError::FixedShardSet);
}

#[test]
fn a_state_with_shards_is_restored_from_its_serialised_form() {
    let world = World::new(&[1, 2, 3]);
    let bytes = postcard::to_vec(&world.state).unwrap();
    let restored: PartitionState = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(restored.map().loads, world.state.map().loads);
    assert_eq!(postcard::to_vec(&restored).unwrap(), bytes);
}

impl World {
    fn set_weight(&mut self, node: NodeId, weight: u16) {
        let weight = Some(weight);
        apply(&mut self.state, PartitionCommand::SetNodeWeight { node, weight });
    }
}

#[test]
fn an_unproven_server_gets_only_its_trial_even_from_a_drained_one() {
    let mut world = World::new(&[1]);
    world.servers.push(2);
    world.declare = |server| {
        if server.start.node == 2 {
            server.is_unproven = true;
            server.trial = Some(7);
        }
    };
    set_status(&mut world.state, 1, NodeStatus::Draining);
    world.settle();
    assert_eq!(world.counts(), [11, 1, 0, 0]);
    assert_eq!(world.owners()[7], 2);
}

#[test]
fn a_broken_server_loses_all_its_shards() {
    let mut world = World::new(&[1, 2, 3]);
    world.declare = |server| {
        if server.start.node == 2 {
            server.is_unproven = true;
            server.failed.insert(0);
        }
    };
    world.settle();
    assert_eq!(world.counts(), [6, 0, 6, 0]);
}

#[test]
fn a_shard_that_has_failed_everywhere_stays_and_blocks_no_drain() {
    let mut world = World::new(&[1, 2, 3]);
    let before = world.owners();
    world.declare = |server| server.failed = [0].into();
    world.settle();
    assert_eq!(world.owners(), before);
    set_status(&mut world.state, before[0], NodeStatus::Draining);
    world.settle();
    assert!(!world.owners().contains(&before[0]));
}

#[test]
fn servers_without_a_weight_share_evenly_unless_another_has_one() {
    let mut world = World::new(&[2]);
    for node in 2..=4 {
        world.set_weight(node, 0);
    }
    world.servers = vec![2, 3, 4];
    world.settle();
    assert_eq!(world.counts(), [0, 4, 4, 4]);
    set_status(&mut world.state, 2, NodeStatus::Draining);
    world.settle();
    assert_eq!(world.counts(), [0, 0, 6, 6]);
    world.servers.push(1);
    world.settle();
    assert_eq!(world.counts(), [12, 0, 0, 0]);
}

#[test]
fn a_node_without_records_shares_with_those_that_have_some() {
    let mut world = World::new(&[1]);
    let changes = [("in-sync".to_owned(), Some("reported".to_owned()))].into();
    apply(
        &mut world.state,
        PartitionCommand::Configure { topic: None, changes },
    );
    world.set_weight(2, 0);
    world.set_weight(3, 0);
    world.servers = vec![1, 2, 3];
    world.declare = |server| server.is_dataless = server.start.node == 2;
    world.settle();
    assert_eq!(world.counts(), [6, 6, 0, 0]);
}
