//! Small clusters for tests.

use std::collections::BTreeMap;

use rivven_types::{BootEpoch, InstanceId, NodeId};

use crate::{
    NodeAddrs, NodeStatus, PartitionCommand, PartitionMap, PartitionState, Registration, TopicRef, TopicSpec,
    internal::LeaderChanges, map::history::ordered, place, policy::Liveness, reconcile,
};

pub(crate) type Members = BTreeMap<NodeId, Liveness>;

/// Registration of a node; its instance id is derived from its node id.
pub(crate) fn registration(node: NodeId, boot_epoch: u64, zone: Option<&str>) -> Registration {
    let [byte, ..] = node.to_le_bytes();
    Registration {
        node,
        instance: InstanceId::from_random([byte; 16]),
        boot_epoch: BootEpoch(boot_epoch),
        addrs: NodeAddrs {
            quic: format!("node{node}:9093").parse().unwrap(),
            gossip: format!("node{node}:7946").parse().unwrap(),
            admin: None,
        },
        zone: zone.map(Into::into),
        weight: crate::NORMAL_WEIGHT,
        endpoints: BTreeMap::new(),
    }
}

/// Cluster with one live node per entry of `zones`, with ids from 1; an empty string means no zone.
pub(crate) fn cluster(zones: &[&str]) -> (PartitionState, Members) {
    let mut state = PartitionState::default();
    let mut members = Members::new();
    for (node, zone) in (1..).zip(zones) {
        let zone = (!zone.is_empty()).then_some(*zone);
        let command = PartitionCommand::RegisterNode(registration(node, 1, zone));
        state.apply(node, command).unwrap();
        set_status(&mut state, node, NodeStatus::Active);
        members.insert(node, Liveness::Alive);
    }
    (state, members)
}

/// Cluster as above with a topic `orders`.
pub(crate) fn with_orders(zones: &[&str], partitions: u32, replicas: u16) -> (PartitionState, Members) {
    let (mut state, members) = cluster(zones);
    create(
        &mut state,
        &members,
        "orders",
        &TopicSpec::new(partitions).replication_factor(replicas),
    );
    (state, members)
}

pub(crate) fn create(state: &mut PartitionState, members: &Members, name: &str, spec: &TopicSpec) {
    let command = place(state, members, name, spec).unwrap();
    apply(state, command);
}

/// Applies a command at the next log index and asserts that it is accepted.
pub(crate) fn apply(state: &mut PartitionState, command: PartitionCommand) {
    let shown = format!("{command:?}");
    let applied = state.apply(state.generation() + 1, command);
    assert!(applied.is_ok(), "{shown} was refused: {applied:?}");
    state.check().unwrap();
}

pub(crate) fn set_status(state: &mut PartitionState, node: NodeId, status: NodeStatus) {
    let boot_epoch = state.map().node(node).unwrap().registration.boot_epoch;
    apply(
        state,
        PartitionCommand::SetNodeStatus {
            node,
            boot_epoch,
            status,
            at_ms: 0,
        },
    );
}

/// Reconciles until no commands are left; returns the number of rounds.
pub(crate) fn settle(state: &mut PartitionState, members: &Members, now_ms: u64) -> usize {
    for round in 0..100 {
        let commands = reconcile(state, members, now_ms);
        if commands.is_empty() {
            return round;
        }
        commands.into_iter().for_each(|command| apply(state, command));
    }
    panic!("a hundred rounds have not settled {members:?}");
}

/// Leaders of the partitions of `orders`; 0 for none.
pub(crate) fn leaders(state: &PartitionState) -> Vec<NodeId> {
    let topic = state.map().topic("orders").unwrap();
    topic
        .partitions()
        .map(|partition| partition.leader().unwrap_or(0))
        .collect()
}

/// Asserts that the changes for routing are exactly the differences between two maps, for all topics and for some.
pub(crate) fn check_leader_changes(before: &PartitionMap, after: &PartitionMap) {
    let mut expected = LeaderChanges::default();
    for node in before.nodes() {
        if after.node(node.id()).unwrap().registration.endpoints != node.registration.endpoints {
            expected.endpoints.insert(node.id());
        }
    }
    let ids = before.topics().chain(after.topics()).map(|topic| topic.id);
    let ids = ordered(ids.collect());
    for step in [2, 1] {
        let some: Vec<_> = ids.iter().copied().rev().step_by(step).rev().collect();
        for id in &some {
            let [was, is] = [before, after].map(|map| {
                let partitions = map.topic_of(*id).into_iter().flat_map(TopicRef::partitions);
                Vec::from_iter(partitions.map(|found| (found.leader(), found.leader_epoch())))
            });
            expected.resized.extend((was.len() != is.len()).then_some(*id));
            for (number, _) in (0..).zip(was.iter().zip(&is)).filter(|(_, (was, is))| was != is) {
                expected.leaders.entry(*id).or_default().insert(number);
            }
        }
        assert_eq!(
            &after.leader_changes_since(before.generation(), &some).unwrap(),
            &expected
        );
    }
}
