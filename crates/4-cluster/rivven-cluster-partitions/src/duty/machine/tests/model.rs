//! Random clusters whose controllers may misjudge liveness, and whose leases change: no two processes ever lead the
//! same partition.

use rivven_types::internal::SplitMix64;

use super::*;
use rivven_cluster_controller::lease::{LeaseKeeper, shortest_ms};

const PARTITIONS: u32 = 6;

/// Process that may be cut off, and then learns nothing new.
struct Process {
    start: Start,
    machine: Machine,
    /// State that the process has applied.
    map: PartitionMap,
    /// Rate of its clock, in thousandths of real time.
    rate: u64,
    connected: bool,
    /// Start time of a pending lease renewal.
    asked: Option<Instant>,
    granted: Option<(Instant, PartitionMap)>,
    led: BTreeMap<PartitionKey, LeaderEpoch>,
    released_epoch: BTreeMap<PartitionKey, LeaderEpoch>,
    asked_to_release: BTreeSet<PartitionKey>,
}

/// Controller that chooses the leases. It may have been replaced, and its last command may be delayed.
#[derive(Default)]
struct Keeper {
    leases: LeaseKeeper,
    /// Rate of its clock, in thousandths of real time.
    rate: u64,
    proposed: Option<PartitionCommand>,
}

/// Rules that a test can leave out.
#[derive(Clone, Copy)]
struct Rules {
    successor_wait: fn(&PartitionMap) -> Duration,
    /// Whether controllers wait for earlier leases to expire before they record that.
    leases_expire: bool,
}

const ALL: Rules = Rules {
    successor_wait,
    leases_expire: true,
};

struct World {
    chance: SplitMix64,
    origin: Instant,
    now_ms: u64,
    state: PartitionState,
    members: Members,
    reconciler: Reconciler,
    processes: BTreeMap<NodeId, Process>,
    rules: Rules,
    keepers: [Keeper; 2],
    led: usize,
    waits: usize,
}

impl World {
    fn new(seed: u64, rules: Rules) -> Self {
        let (state, members) = cluster(PARTITIONS);
        let mut world = Self {
            chance: SplitMix64(seed),
            origin: Instant::now(),
            now_ms: 0,
            state,
            members,
            reconciler: Reconciler::new(POLICY),
            processes: BTreeMap::new(),
            rules,
            keepers: Default::default(),
            led: 0,
            waits: 0,
        };
        for node in 1..=3 {
            world.boot(node);
        }
        world.replace_keeper(0);
        world.replace_keeper(1);
        world
    }

    fn boot(&mut self, node: NodeId) {
        let start = start(&self.state, node);
        let mut machine = Machine::new(start);
        machine.successor_wait = self.rules.successor_wait;
        let process = Process {
            start,
            machine,
            map: PartitionMap::default(),
            rate: 960 + self.chance.below(81),
            connected: true,
            asked: None,
            granted: None,
            led: BTreeMap::new(),
            released_epoch: BTreeMap::new(),
            asked_to_release: BTreeSet::new(),
        };
        self.processes.insert(node, process);
    }

    fn step(&mut self) {
        let node = 1 + self.chance.below(3);
        match self.chance.below(29) {
            0..4 => self.now_ms += self.chance.below(400),
            4..8 => self.catch_up(node),
            8..12 => self.work(node),
            12..17 => self.renew(node),
            17 => self.release(node),
            18 | 19 => {
                let life = [
                    Liveness::Alive,
                    Liveness::Alive,
                    Liveness::Dead,
                    Liveness::Suspect,
                ];
                let life = life[usize::try_from(self.chance.below(4)).unwrap()];
                self.members.insert(node, life);
            }
            20 | 21 => {
                for command in self.reconciler.reconcile(&self.state, &self.members, self.now_ms) {
                    let generation = self.state.generation() + 1;
                    let _ = self.state.apply(generation, command);
                }
            }
            22 if self.chance.below(3) == 0 => self.restart_or_drain(node),
            23..26 => self.choose_lease(),
            26 => self.configure_lease(),
            27 => self.report(),
            _ => {
                let cut = self.chance.below(3) == 0;
                let process = self.processes.get_mut(&node).unwrap();
                process.connected = !cut;
                // Mostly the controller notices.
                if self.chance.below(4) > 0 {
                    let life = if cut { Liveness::Dead } else { Liveness::Alive };
                    self.members.insert(node, life);
                }
            }
        }
    }

    /// Leaders report that all replicas have caught up, so that any of them can be elected again.
    fn report(&mut self) {
        let map = self.state.map().clone();
        let topic = map.topic("orders").unwrap();
        for (partition, found) in (0..).zip(topic.partitions()) {
            let Some(leader) = found.leader_start() else {
                continue;
            };
            let report = InSyncReport {
                topic: topic.id,
                partition,
                leader_epoch: found.leader_epoch(),
                partition_epoch: found.partition_epoch(),
                in_sync: found.replicas().collect(),
            };
            let command = PartitionCommand::ReportInSync {
                leader,
                starts: found.replicas().map(|node| start(&self.state, node)).collect(),
                reports: vec![report],
            };
            let _ = self.state.apply(self.state.generation() + 1, command);
        }
    }

    fn replace_keeper(&mut self, at: usize) {
        self.keepers[at] = Keeper {
            rate: 960 + self.chance.below(81),
            ..Keeper::default()
        };
    }

    /// Lets a controller decide about the lease, or applies its last decision.
    fn choose_lease(&mut self) {
        let at = usize::try_from(self.chance.below(2)).unwrap();
        if self.chance.below(20) == 0 {
            return self.replace_keeper(at);
        }
        let keeper = &mut self.keepers[at];
        if let Some(command) = keeper.proposed.take() {
            let _ = self.state.apply(self.state.generation() + 1, command);
            return;
        }
        let map = self.state.map();
        let now = self.origin + Duration::from_micros(self.now_ms * keeper.rate);
        let shortest_ms = shortest_ms([80, 300][at]);
        keeper.proposed = keeper.leases.decide(map, shortest_ms, (Duration::ZERO, now));
    }

    fn configure_lease(&mut self) {
        let value = ["auto", "auto", "6000", "6000"][usize::try_from(self.chance.below(4)).unwrap()];
        let changes = BTreeMap::from([("leader-lease-ms".to_owned(), Some(value.to_owned()))]);
        // Refused before level 2.
        let command = PartitionCommand::Configure { topic: None, changes };
        let _ = self.state.apply(self.state.generation() + 1, command);
        if let Some(lease) = self
            .state
            .map()
            .leader_lease()
            .filter(|_| !self.rules.leases_expire)
        {
            let command = PartitionCommand::SetLeaderLease {
                minimum_ms: lease.minimum_ms,
                settled: Some(lease.changed),
            };
            apply(&mut self.state, command);
        }
    }

    /// Restarts or drains a process.
    fn restart_or_drain(&mut self, node: NodeId) {
        let generation = self.state.generation() + 1;
        let boot = start(&self.state, node).boot_epoch.0;
        if self.chance.below(4) > 0 {
            let anew = PartitionCommand::RegisterNode(registration(node, boot + 1));
            self.state.apply(generation, anew).unwrap();
            self.boot(node);
        } else {
            let _ = self.state.apply(
                generation,
                PartitionCommand::SetNodeStatus {
                    node,
                    boot_epoch: BootEpoch(boot),
                    status: NodeStatus::Draining,
                    at_ms: self.now_ms,
                },
            );
        }
    }

    fn clock(&self, process: &Process) -> Instant {
        self.origin + Duration::from_micros(self.now_ms * process.rate)
    }

    fn catch_up(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        if process.connected {
            process.map = self.state.map().clone();
        }
    }

    fn work(&mut self, node: NodeId) {
        let mut process = self.processes.remove(&node).unwrap();
        let now = self.clock(&process);
        process.machine.note(&process.map);
        while let Some((key, _, step)) = process.machine.pop(&process.map, now) {
            match step {
                Step::Lead { epoch } => {
                    self.led += 1;
                    process.led.insert(key, epoch);
                    process.asked_to_release.remove(&key);
                }
                Step::Release { .. } => drop(process.asked_to_release.insert(key)),
                // A process that stops slowly continues for as long as its check permits.
                Step::Follow { .. } | Step::Close => {}
            }
        }
        self.waits += process.machine.waits.len();
        self.processes.insert(node, process);
    }

    /// Starts a lease renewal, which may complete at once or later, or completes the pending one.
    fn renew(&mut self, node: NodeId) {
        let mut process = self.processes.remove(&node).unwrap();
        match process.asked.take() {
            Some(asked) if process.connected => {
                process.granted = Some((asked + lease(self.state.map()), self.state.map().clone()));
            }
            Some(_) => {}
            None if process.connected && self.chance.below(2) == 0 => {
                let until = self.clock(&process) + lease(self.state.map());
                process.granted = Some((until, self.state.map().clone()));
            }
            None => process.asked = Some(self.clock(&process)),
        }
        self.processes.insert(node, process);
    }

    fn release(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        let Some(key) = process.asked_to_release.pop_first() else {
            return;
        };
        let Some(epoch) = process
            .map
            .partition_of(key.0, key.1)
            .map(Partition::leader_epoch)
        else {
            return;
        };
        process.released_epoch.insert(key, epoch);
        if process.connected {
            let leader = process.start;
            let released = vec![(key.0, key.1, epoch)];
            let generation = self.state.generation() + 1;
            let _ = self
                .state
                .apply(generation, PartitionCommand::Release { leader, released });
        }
    }

    /// Whether the lease check of a process passes.
    fn acts(&self, process: &Process, key: PartitionKey) -> bool {
        let Some(epoch) = process.led.get(&key) else {
            return false;
        };
        let Some((until, map)) = &process.granted else {
            return false;
        };
        let found = map.partition_of(key.0, key.1).unwrap();
        process.released_epoch.get(&key) < Some(epoch)
            && found.leader_epoch() == *epoch
            && found.leader_start() == Some(process.start)
            && self.clock(process) < *until
    }

    /// Partition with two active leaders, if any.
    fn overlap(&self) -> Option<PartitionKey> {
        let topic = self.state.map().topic("orders").unwrap().id;
        let mut keys = (0..PARTITIONS).map(|partition| (topic, partition));
        keys.find(|key| {
            let acting = self.processes.values().filter(|process| self.acts(process, *key));
            acting.count() > 1
        })
    }
}

fn lease(map: &PartitionMap) -> Duration {
    Duration::from_millis(map.leader_lease_ms())
}

/// Runs one seed. Returns the first step with two leaders, if any, and how often a process led or waited.
fn run(seed: u64, rules: Rules) -> (Option<usize>, usize, usize) {
    let mut world = World::new(seed, rules);
    let overlap = (0..2_000).find(|_| {
        world.step();
        world.overlap().is_some()
    });
    (overlap, world.led, world.waits)
}

#[test]
fn never_do_two_processes_lead_one_partition() {
    let mut led = 0;
    let mut waits = 0;
    for seed in 0..100 {
        let (overlap, leads, waited) = run(seed, ALL);
        assert_eq!(overlap, None, "seed {seed}: replay with `run({seed}, ALL)`");
        led += leads;
        waits += waited;
    }
    assert!(
        led > 1_000 && waits > 500,
        "led {led} times, waited {waits} times"
    );
}

#[test]
fn a_model_without_one_of_the_rules_finds_two_leaders() {
    let no_wait = Rules {
        successor_wait: |_| Duration::ZERO,
        ..ALL
    };
    let only_current_lease = Rules {
        successor_wait: |map| outlast(map.leader_lease_ms()),
        ..ALL
    };
    let leases_never_expire = Rules {
        leases_expire: false,
        ..ALL
    };
    let overlaps = |rules| (0..50).filter(|seed| run(*seed, rules).0.is_some()).count();
    let found = [no_wait, only_current_lease, leases_never_expire].map(overlaps);
    assert!(found.iter().all(|overlaps| *overlaps > 2), "in {found:?} of 50");
}
