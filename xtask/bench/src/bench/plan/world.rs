//! Clusters for the planning benchmarks, with optimally balanced partitions.

use std::collections::BTreeMap;

use anyhow::Result;
use rivven_partition::{
    Liveness, NORMAL_WEIGHT, NodeAddrs, NodeStatus, PartitionCommand, PartitionState, PlanOptions,
    Registration, ReplicaLoad, Usage, plan,
};
use rivven_types::{BootEpoch, InstanceId, NodeId, internal::SplitMix64};

/// Number of partitions per topic.
pub(super) const PARTITIONS: usize = 1_000;

/// Number of replicas per partition.
pub(super) const REPLICAS: usize = 3;

/// Cluster with the liveness of its nodes.
#[derive(Clone)]
pub(super) struct World {
    pub(super) state: PartitionState,
    pub(super) members: BTreeMap<NodeId, Liveness>,
}

impl World {
    /// Creates `nodes` nodes in `zones` zones (0 for none), and `topics` topics.
    pub(super) fn new(nodes: usize, zones: usize, topics: usize) -> Result<Self> {
        let mut world = Self {
            state: PartitionState::default(),
            members: BTreeMap::new(),
        };
        for node in 1..=nodes {
            world.join(node as NodeId, zones)?;
        }
        let mut random = RandomAssignment::new(nodes, zones);
        let mut assignment: Vec<Vec<NodeId>> = (0..topics * PARTITIONS).map(|_| random.set()).collect();
        let empty = world.clone();
        world.create(&assignment)?;
        // The random assignment is not balanced, so the planner's result becomes the initial one.
        for planned in plan(
            &world.state,
            &world.members,
            &PlanOptions::default(),
            &Usage::default(),
        )?
        .moves()
        {
            let at = usize::try_from(planned.topic.0)? * PARTITIONS + planned.partition as usize;
            if let Some(set) = assignment.get_mut(at) {
                *set = planned.target;
            }
        }
        world = empty;
        world.create(&assignment)?;
        Ok(world)
    }

    fn create(&mut self, assignment: &[Vec<NodeId>]) -> Result<()> {
        for (topic, assignment) in assignment.chunks(PARTITIONS).enumerate() {
            self.apply(PartitionCommand::CreateTopic {
                name: format!("team{}.orders.region-{topic}", topic % 37),
                replication_factor: u16::try_from(REPLICAS)?,
                allow_fewer_replicas: false,
                settings: BTreeMap::new(),
                assignment: assignment.to_vec(),
            })?;
        }
        Ok(())
    }

    /// Adds a live node, whose zone depends on its id.
    pub(super) fn join(&mut self, node: NodeId, zones: usize) -> Result<()> {
        let zone = (zones > 0).then(|| format!("zone{}", (node - 1) % zones as u64));
        let registration = Registration {
            node,
            instance: InstanceId::from_random([u8::try_from(node % 251)?; 16]),
            boot_epoch: BootEpoch(1),
            addrs: NodeAddrs {
                quic: format!("node{node}:9093").parse()?,
                gossip: format!("node{node}:7946").parse()?,
                admin: None,
            },
            zone,
            weight: NORMAL_WEIGHT,
            endpoints: BTreeMap::new(),
        };
        self.apply(PartitionCommand::RegisterNode(registration))?;
        self.apply(PartitionCommand::SetNodeStatus {
            node,
            boot_epoch: BootEpoch(1),
            status: NodeStatus::Active,
            at_ms: 0,
        })?;
        self.members.insert(node, Liveness::Alive);
        Ok(())
    }

    /// Sizes and traffic that differ a thousandfold between topics, and twofold within one.
    pub(super) fn usage(&self) -> Usage {
        let map = self.state.map();
        let mut usage = Usage::default();
        let mut random = SplitMix64(1);
        for topic in map.topics() {
            let least = (0..random.below(4)).fold(1 << 20, |bytes, _| bytes * 10);
            for (number, partition) in (0..).zip(topic.partitions()) {
                let bytes = least + random.below(least);
                let load = ReplicaLoad::new(bytes, bytes >> 12);
                usage.add_replica(map, partition.leader().unwrap_or(0), (topic.id, number), load);
            }
        }
        usage
    }

    pub(super) fn weigh(&mut self, node: NodeId, weight: u16) -> Result<()> {
        let weight = Some(weight);
        self.apply(PartitionCommand::SetNodeWeight { node, weight })
    }

    pub(super) fn apply(&mut self, command: PartitionCommand) -> Result<()> {
        self.state.apply(self.state.generation() + 1, command)?;
        Ok(())
    }
}

/// Random assignment of replicas: those of a partition are in different zones, or on different nodes if there are no
/// zones.
struct RandomAssignment {
    zones: Vec<Vec<NodeId>>,
    random: SplitMix64,
}

impl RandomAssignment {
    fn new(nodes: usize, zones: usize) -> Self {
        let groups = if zones == 0 { nodes } else { zones };
        let mut lists = vec![Vec::new(); groups];
        for node in 0..nodes {
            if let Some(list) = lists.get_mut(node % groups) {
                list.push(node as NodeId + 1);
            }
        }
        Self {
            zones: lists,
            random: SplitMix64(1),
        }
    }

    fn below(&mut self, count: usize) -> usize {
        usize::try_from(self.random.below(count.max(1) as u64)).unwrap_or(0)
    }

    fn set(&mut self) -> Vec<NodeId> {
        let mut zones: Vec<usize> = Vec::with_capacity(REPLICAS);
        while zones.len() < REPLICAS.min(self.zones.len()) {
            let zone = self.below(self.zones.len());
            if !zones.contains(&zone) {
                zones.push(zone);
            }
        }
        let mut set = Vec::with_capacity(REPLICAS);
        for zone in zones {
            let size = self.zones.get(zone).map_or(0, Vec::len);
            let at = self.below(size);
            set.extend(self.zones.get(zone).and_then(|nodes| nodes.get(at)));
        }
        set
    }
}
