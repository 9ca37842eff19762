//! Placement by topic, size, traffic and room.

use std::sync::Arc;

use rivven_types::internal::SplitMix64;

use super::*;
use crate::{InSyncRule, NodeUsage, Policy, Reconciler, ReplicaLoad, with_room};

const MIB: u64 = 1 << 20;

struct World {
    state: PartitionState,
    members: Members,
    loads: BTreeMap<(TopicId, u32), ReplicaLoad>,
    capacities_mib: BTreeMap<NodeId, u64>,
}

impl World {
    fn new(zones: &[&str]) -> Self {
        let (state, members) = cluster(zones);
        Self {
            state,
            members,
            loads: BTreeMap::new(),
            capacities_mib: BTreeMap::new(),
        }
    }

    /// Creates a topic with a partition of each size.
    fn topic(&mut self, replicas: u16, mib: &[u64]) -> TopicId {
        let name = format!("t{}", self.state.map().topic_count());
        let spec = TopicSpec::new(mib.len().try_into().unwrap()).replication_factor(replicas);
        let members = with_room(&self.state, &self.members, &self.usage(), replicas);
        create(&mut self.state, &members, &name, &spec);
        let id = self.state.map().topic(&name).unwrap().id;
        self.loads.extend(
            (0..)
                .zip(mib)
                .map(|(number, mib)| ((id, number), ReplicaLoad::new(mib * MIB, 0))),
        );
        id
    }

    fn join(&mut self, zone: &str) -> NodeId {
        let node = self.members.len() as u64 + 1;
        join(&mut self.state, &mut self.members, node, zone, 100);
        node
    }

    fn on(&self, node: NodeId) -> impl Iterator<Item = (TopicId, u32)> {
        self.loads.keys().copied().filter(move |(topic, number)| {
            let partition = self.state.map().partition_of(*topic, *number).unwrap();
            partition.in_sync().any(|holder| holder == node)
        })
    }

    fn mib(&self, node: NodeId) -> u64 {
        self.on(node).map(|key| self.loads[&key].bytes / MIB).sum()
    }

    fn held(&self, topic: TopicId) -> Vec<u64> {
        let count = |node: &NodeId| self.on(*node).filter(|(of, _)| *of == topic).count() as u64;
        self.members.keys().map(count).collect()
    }

    fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        for node in self.members.keys().copied() {
            let mut report = NodeUsage {
                bytes: self.mib(node) * MIB,
                fill_bytes_per_second: 2 * MIB,
                ..NodeUsage::default()
            };
            report.limits.capacity_bytes = self.capacities_mib.get(&node).map(|mib| mib * MIB);
            report.limits.copy_bytes_per_second = Some(10 * MIB);
            usage.add_node(node, report);
            self.on(node)
                .for_each(|key| usage.add_replica(self.state.map(), node, key, self.loads[&key]));
        }
        usage
    }

    fn plan(&self) -> Plan {
        plan(&self.state, &self.members, &PlanOptions::default(), &self.usage()).unwrap()
    }

    fn rebalance(&mut self) -> PlanSummary {
        let made = self.plan();
        if !made.is_empty() {
            carry_out(&mut self.state, &self.members, &made);
        }
        made.summary().clone()
    }

    /// Lets a controller work to its end with the reports from before.
    fn control(&mut self, in_sync: InSyncRule) {
        let mut reconciler = Reconciler::new(Policy {
            in_sync,
            ..Policy::default()
        });
        reconciler.set_usage(Some(Arc::new(self.usage())));
        for _ in 0..20 {
            for command in reconciler.reconcile(&self.state, &self.members, 1 << 40) {
                apply(&mut self.state, command);
            }
        }
    }

    fn empty(&mut self, node: NodeId) {
        apply(
            &mut self.state,
            PartitionCommand::SetNodeWeight {
                node,
                weight: Some(0),
            },
        );
    }
}

#[test]
fn a_new_node_gets_its_share_of_every_topic_and_of_the_small_ones_together() {
    let mut world = World::new(&[""; 3]);
    let wide = [(); 4].map(|()| world.topic(3, &[0; 12]));
    for _ in 0..24 {
        world.topic(1, &[0]);
    }
    world.join("");
    let made = plan(
        &world.state,
        &world.members,
        &PlanOptions::default(),
        &Usage::default(),
    )
    .unwrap();
    assert_eq!(
        (made.summary().replica_moves, made.summary().lower_bound),
        (42, 42)
    );
    assert_eq!(made.summary().sizes, None);
    carry_out(&mut world.state, &world.members, &made);
    assert_eq!(wide.map(|topic| world.held(topic)), [[9; 4]; 4]);
    assert_eq!(counts(&sets(&world.state), 1..5).0, [42; 4]);
}

#[test]
fn sizes_that_differ_a_thousandfold_become_even_for_few_copies_and_stay_so() {
    let mut misses = Vec::new();
    for seed in 0..90 {
        let mut random = SplitMix64(seed);
        let mut world = World::new(&[""; 3]);
        let replicas = u16::try_from(seed % 3 + 1).unwrap();
        let mut topics = Vec::new();
        for scale in [1, 1_000, 10, 1_000, 100, 1, 1_000, 100] {
            let sizes = Vec::from_iter((0..4 + random.below(12)).map(|_| scale + random.below(4 * scale)));
            topics.push(world.topic(replicas, &sizes));
        }
        world.join("");
        let before = [1, 2, 3, 4].map(|node| world.mib(node));
        let mean = before.iter().sum::<u64>() / 4;
        let needed: u64 = before.iter().map(|mib| mean.saturating_sub(*mib)).sum();
        let copied = world.rebalance().sizes.unwrap().copied_bytes / MIB;
        let fullest = (1..5).map(|node| world.mib(node)).max().unwrap();
        // Trades between two nodes can miss the cheapest way to place a few very large partitions.
        let is_coarse = world.loads.values().any(|load| load.bytes / MIB * 10 > mean * 3);
        let most_tenths = if is_coarse { 15 } else { 12 };
        if fullest * 10 > mean * 11 || copied * 10 > needed * most_tenths {
            misses.push((seed, fullest * 100 / mean, copied * 100 / needed));
        }
        assert!(
            topics.iter().all(|topic| spread(&world.held(*topic)) <= 1),
            "seed {seed}"
        );
        assert!(world.plan().is_empty(), "seed {seed}");
    }
    assert_eq!(
        misses,
        [],
        "seed, and percent of the mean and of the needed copies"
    );
}

#[test]
fn busy_partitions_are_spread_and_small_differences_move_nothing() {
    let mut world = World::new(&[""; 4]);
    let topic = world.topic(1, &[100; 16]);
    let busy = Vec::from_iter(world.on(1));
    for (key, load) in &mut world.loads {
        *load = match busy.contains(key) {
            true => ReplicaLoad::new(105 * MIB, 12 * MIB),
            false => ReplicaLoad::new(100 * MIB, 10 * MIB),
        };
    }
    assert!(world.plan().is_empty());
    for key in &busy {
        world.loads.insert(*key, ReplicaLoad::new(100 * MIB, 100 * MIB));
    }
    let nodes = world.rebalance().sizes.unwrap().nodes;
    assert!(
        nodes.iter().all(|node| node.traffic_after == 130 * MIB),
        "{nodes:?}"
    );
    assert_eq!(world.held(topic), [4; 4]);
    assert!(world.plan().is_empty());
}

#[test]
fn a_full_node_is_relieved_only_by_a_plan_and_gets_nothing_back() {
    let mut world = World::new(&[""; 4]);
    world.topic(2, &[10; 40]);
    world.capacities_mib.insert(2, 210);
    world.control(InSyncRule::LiveReplica);
    assert_eq!(world.mib(2), 200);
    assert!(world.rebalance().sizes.unwrap().nodes[1].is_relieved());
    assert!((160..=170).contains(&world.mib(2)), "{}", world.mib(2));
    assert!(world.plan().is_empty());
}

#[test]
fn a_node_that_one_large_partition_fills_is_relieved_for_good() {
    for large in [60, 80, 100, 140] {
        for capacity in [100, 130, 160] {
            let mut world = World::new(&[""; 4]);
            world.topic(2, &[22; 12]);
            world.capacities_mib = [(1, capacity), (2, 640), (3, 640), (4, 640)].into();
            world.rebalance();
            let grown = world.on(1).next().unwrap();
            world.loads.insert(grown, ReplicaLoad::new(large * MIB, 0));
            for _ in 0..3 {
                world.rebalance();
                assert!(
                    world.mib(1) * 10 <= capacity * 9,
                    "{large}, {capacity}: {}",
                    world.mib(1)
                );
            }
            assert!(world.plan().is_empty(), "{large}, {capacity}");
        }
    }
}

#[test]
fn replicas_without_room_are_stuck_and_stay() {
    let mut world = World::new(&[""; 2]);
    world.topic(1, &[10; 20]);
    world.capacities_mib.insert(2, 160);
    world.empty(1);
    let made = world.plan();
    assert_eq!((made.summary().replica_moves, made.summary().stuck), (3, 7));
}

#[test]
fn new_partitions_avoid_a_full_node_unless_their_safety_needs_it() {
    for (zones, replicas, expected) in [
        ([""; 4], 3, 0),
        ([""; 4], 4, 12),
        (["a", "b", "c", "c"], 3, 12),
        (["a", "b", "c", "c"], 2, 0),
    ] {
        let mut world = World::new(&zones);
        world.topic(4, &[90]);
        world.capacities_mib.insert(1, 100);
        let topic = world.topic(replicas, &[0; 12]);
        assert_eq!(world.held(topic)[0], expected, "{zones:?}, {replicas}");
    }
}

#[test]
fn rebuilds_prefer_room_and_never_fill_a_node() {
    for (capacity_of_third, expected) in [(1_000, [0, 110, 190]), (130, [60, 120, 120])] {
        let mut world = World::new(&[""; 3]);
        world.topic(1, &[10; 30]);
        world.capacities_mib.extend([(2, 130), (3, capacity_of_third)]);
        world.empty(1);
        world.control(InSyncRule::LiveReplica);
        assert_eq!([1, 2, 3].map(|node| world.mib(node)), expected);
    }
}

#[test]
fn copies_wait_for_the_reports_and_elections_do_not() {
    let mut world = World::new(&[""; 3]);
    world.topic(2, &[10; 6]);
    let mut reconciler = Reconciler::default();
    reconciler.set_usage(None);
    reconciler.reconcile(&world.state, &world.members, 0);
    assert!(!reconciler.wants_usage());
    world.empty(1);
    for _ in 0..5 {
        for command in reconciler.reconcile(&world.state, &world.members, 0) {
            apply(&mut world.state, command);
        }
    }
    assert!(reconciler.wants_usage());
    assert_eq!((world.state.map().leaders_of(1), world.mib(1)), (0, 40));
}

#[test]
fn planned_moves_are_dropped_if_their_room_is_gone() {
    let mut world = World::new(&[""]);
    world.topic(1, &[10; 20]);
    world.join("");
    let made = world.plan();
    begin(&mut world.state, &made);
    world.capacities_mib.insert(2, 50);
    world.control(InSyncRule::LiveReplica);
    assert_eq!((world.mib(2), world.state.map().rebalance()), (40, None));
}

#[test]
fn one_replica_moves_with_its_progress_and_a_cancel_does_not_wait_for_the_copy() {
    let mut world = World::new(&["a", "b"]);
    let topic = world.topic(2, &[100, 7]);
    for zone in ["a", "b", "a"] {
        world.join(zone);
    }
    world.capacities_mib.insert(5, 110);
    let ask = |partition, from, to| {
        plan_move(
            &world.state,
            &world.members,
            &world.usage(),
            (topic, partition),
            from,
            to,
        )
    };
    for (partition, from, to, code) in [
        (2, 1, 3, "unknown-partition"),
        (0, 1, 9, "unknown-node"),
        (0, 4, 3, "invalid-move"),
        (0, 1, 2, "invalid-move"),
        (0, 1, 4, "invalid-move"),
        (0, 1, 5, "no-room"),
    ] {
        assert_eq!(ask(partition, from, to).unwrap_err().code(), code);
    }
    let made = ask(0, 1, 3).unwrap();
    let sizes = made.summary().sizes.as_ref().unwrap();
    assert_eq!(
        (made.moves().count(), sizes.copied_bytes, sizes.seconds),
        (1, 100 * MIB, Some(10))
    );
    let before = sets(&world.state);
    begin(&mut world.state, &made);
    world.control(InSyncRule::Reported);
    let mut usage = world.usage();
    usage.add_replica(world.state.map(), 3, (topic, 0), ReplicaLoad::new(40 * MIB, 0));
    let rows = crate::progress(world.state.map(), &usage);
    assert_eq!(
        (rows[2].bytes_left, rows[2].seconds_left, rows[0].leaving_bytes),
        (60 * MIB, Some(30), 100 * MIB)
    );

    let id = world.state.map().rebalance().unwrap().id;
    apply(
        &mut world.state,
        PartitionCommand::Rebalance(RebalanceCommand::Cancel { id }),
    );
    world.control(InSyncRule::Reported);
    assert_eq!(
        (sets(&world.state), world.state.map().rebalance()),
        (before, None)
    );
}

#[test]
fn a_move_waits_for_its_target_or_for_the_node_with_the_last_replica() {
    for (dead, awaited) in [(None, 2), (Some(2), 2), (Some(1), 1)] {
        let mut world = World::new(&[""]);
        world.topic(1, &[10; 6]);
        world.join("");
        let made = world.plan();
        begin(&mut world.state, &made);
        world.members.extend(dead.map(|node| (node, Liveness::Dead)));
        world.control(InSyncRule::Reported);
        let moves = crate::internal::awaited_nodes(world.state.map());
        assert_eq!(moves, [(awaited, 3)].into(), "{dead:?}");
    }
}

#[test]
fn absurd_reports_still_give_a_plan() {
    let mut world = World::new(&[""; 3]);
    let topic = world.topic(2, &[1; 8]);
    world.join("");
    world.capacities_mib.insert(1, 0);
    let mut usage = world.usage();
    for number in [0, 1, 2, 3, u32::MAX] {
        usage.add_replica(
            world.state.map(),
            2,
            (topic, number),
            ReplicaLoad::new(u64::MAX, u64::MAX),
        );
    }
    let made = plan(&world.state, &world.members, &PlanOptions::default(), &usage).unwrap();
    assert!(targets(&world.state, &made).iter().all(|set| set.len() == 2));
}

proptest! {
    #[test]
    fn plans_spread_every_topic_overfill_no_node_and_come_to_rest(
        zones in vec(0..3usize, 4..9),
        topics in vec((1..4u16, 0..3u32, vec(0..20u64, 1..14)), 1..7),
        capacities in proptest::option::of(vec(100..8_000u64, 8)),
        seed in any::<u64>(),
    ) {
        let zones = Vec::from_iter(zones.into_iter().map(|zone| ["a", "b", "c"][zone]));
        let mut world = World::new(&zones[..3]);
        let topics = Vec::from_iter(topics.into_iter().map(|(replicas, scale, sizes)| {
            world.topic(replicas, &Vec::from_iter(sizes.iter().map(|size| size * u64::from(scale.pow(6)))))
        }));
        let mut random = SplitMix64(seed);
        world.loads.values_mut().for_each(|load| load.bytes_per_second = random.below(load.bytes / 16 + 1));
        for zone in &zones[3..] {
            world.join(zone);
        }
        world.capacities_mib.extend((1..).zip(capacities.iter().flatten().copied()));
        let made = world.plan();
        for (node, capacity) in &world.capacities_mib {
            let keys = made.moves().filter(|planned| planned.target.contains(node)).map(|planned| (planned.topic, planned.partition));
            let new = Vec::from_iter(keys.filter(|key| world.on(*node).all(|held| held != *key)));
            let most = world.mib(*node) + new.iter().map(|key| world.loads[key].bytes / MIB).sum::<u64>();
            prop_assert!(new.is_empty() || most * 100 <= capacity * 85, "node {node}: {most}");
        }
        if capacities.is_none() {
            check_plan(&world.state, &world.members, &made)?;
            world.rebalance();
            for (topic, zone) in topics.iter().flat_map(|topic| zones.iter().map(move |zone| (topic, zone))) {
                let held = world.held(*topic).into_iter().zip(&zones).filter(|(_, of)| *of == zone);
                prop_assert!(spread(&Vec::from_iter(held.map(|(count, _)| count))) <= 1);
            }
        }
        // Replicas that leave a node make room only for the next plan.
        let rounds = if capacities.is_some() { 8 } else { 2 };
        prop_assert!((0..rounds).any(|_| world.rebalance().replica_moves == 0), "{:?}", world.plan().summary());
    }
}
