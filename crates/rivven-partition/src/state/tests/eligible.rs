//! Model test of eligible replicas: after random kills, lost disks, reports and elections, each leader has every
//! acknowledged record.

use rivven_settings::InSyncRule;
use rivven_types::internal::SplitMix64;

use super::*;
use crate::{
    InSyncReport, LeaderEpoch, Reconciler, Start,
    policy::{Liveness, Policy},
};

const POLICY: Policy = Policy {
    in_sync: InSyncRule::Reported,
    lease_ms: 0,
    release_ms: 0,
};

/// Last process of a node, and its disk.
struct Process {
    start: Start,
    alive: bool,
    /// Whether it acknowledges only while `min-in-sync-replicas` are in sync.
    keeps_minimum: bool,
    /// State that it has applied.
    map: PartitionMap,
    /// Highest leader epoch that it has followed or led.
    epoch: LeaderEpoch,
    log: Vec<u32>,
    /// Replicas in its reports that may have taken effect.
    pending: Vec<Start>,
}

/// Rules that a test can leave out.
#[derive(Clone, Copy)]
struct Rules {
    /// A process that claims to keep the minimum keeps it.
    claims_are_true: bool,
    /// Eligible replicas are forgotten once the minimum is reached again.
    eligible_ends: bool,
}

const ALL: Rules = Rules {
    claims_are_true: true,
    eligible_ends: true,
};

struct World {
    random: SplitMix64,
    rules: Rules,
    state: PartitionState,
    members: BTreeMap<NodeId, Liveness>,
    processes: BTreeMap<NodeId, Process>,
    /// Reports that are under way.
    reports: Vec<PartitionCommand>,
    acknowledged: Vec<u32>,
    records: u32,
    /// Number of disks ever used.
    disks: u8,
    /// Number of eligible replicas that were elected.
    elected: usize,
}

fn partition(map: &PartitionMap) -> Option<Partition<'_>> {
    map.partition("orders", 0)
}

impl World {
    fn new(seed: u64, rules: Rules) -> Self {
        let (mut state, members) = with_orders(&[""; 3], 1, 3);
        let lease = PartitionCommand::SetLeaderLease {
            minimum_ms: 1,
            settled: None,
        };
        apply(&mut state, lease);
        let mut world = Self {
            random: SplitMix64(seed),
            rules,
            state,
            members,
            processes: BTreeMap::new(),
            reports: Vec::new(),
            acknowledged: Vec::new(),
            records: 0,
            disks: 3,
            elected: 0,
        };
        world.configure(None, "in-sync", "reported");
        world.configure_minimum("2");
        for node in 1..=3 {
            world.boot(node, registration(node, 2, None), Vec::new());
        }
        world
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    fn apply(&mut self, command: PartitionCommand) -> bool {
        let before = self.state.cell_at(self.key()).unwrap().clone();
        let accepted = self.state.apply(self.state.generation() + 1, command).is_ok();
        self.state.check().unwrap();
        let key = self.key();
        let after = Arc::make_mut(&mut self.state.map.topics).cell_mut(key).unwrap();
        let leader = after.leader().and_then(|leader| after.index_of(leader.slot));
        self.elected += usize::from(leader.is_some_and(|at| before.is_eligible(at)));
        if !self.rules.eligible_ends {
            after.set_eligible((before.eligible() | after.eligible()) & !after.in_sync);
        }
        accepted
    }

    fn key(&self) -> PartitionKey {
        PartitionKey::new(self.state.map().topic("orders").unwrap().id, 0).unwrap()
    }

    /// Changes a setting. An empty value removes it.
    fn configure(&mut self, topic: Option<TopicId>, key: &str, value: &str) {
        let changes = [(key.to_owned(), (!value.is_empty()).then(|| value.to_owned()))].into();
        self.apply(PartitionCommand::Configure { topic, changes });
    }

    fn configure_minimum(&mut self, minimum: &str) {
        let topic = Some(self.key().topic());
        self.configure(topic, "min-in-sync-replicas", minimum);
    }

    /// Starts a process, which claims to keep the minimum before it registers.
    fn boot(&mut self, node: NodeId, registration: crate::Registration, log: Vec<u32>) {
        let start = registration.start();
        let keeps_minimum = self.below(4) > 0 && self.rules.claims_are_true;
        if keeps_minimum || !self.rules.claims_are_true {
            self.apply(PartitionCommand::KeepsMinimum(start));
        }
        let registered = self.apply(PartitionCommand::RegisterNode(registration));
        assert!(registered);
        let process = Process {
            start,
            alive: true,
            keeps_minimum,
            map: PartitionMap::default(),
            epoch: LeaderEpoch(0),
            log,
            pending: Vec::new(),
        };
        self.processes.insert(node, process);
        self.members.insert(node, Liveness::Alive);
    }

    fn step(&mut self) {
        let node = 1 + self.below(3);
        match self.below(40) {
            0..12 => self.write(node),
            12..18 => self.report(node),
            18..24 => self.catch_up(node),
            24..30 => self.control(),
            30..34 => {
                if let Some(report) = self.reports.pop() {
                    self.apply(report);
                }
            }
            34..38 => self.change_life(node),
            38 => {
                // The controller may be wrong.
                let life = [Liveness::Alive, Liveness::Dead, Liveness::Suspect];
                let life = life[usize::try_from(self.below(3)).unwrap()];
                self.members.insert(node, life);
            }
            _ => match ["1", "2", "2", "3", "", "", "level 10"][usize::try_from(self.below(7)).unwrap()] {
                "level 10" => _ = self.apply(PartitionCommand::RequireMajorities),
                minimum => self.configure_minimum(minimum),
            },
        }
    }

    /// Kills a process, or starts one on the same disk, rarely on an empty one.
    fn change_life(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        if process.alive {
            process.alive = false;
            self.members.insert(node, Liveness::Dead);
            return;
        }
        let log = std::mem::take(&mut process.log);
        let boot = process.start.boot_epoch.0 + 1;
        let mut next = registration(node, boot, None);
        next.instance = process.start.instance;
        if self.below(12) > 0 {
            return self.boot(node, next, log);
        }
        let removed = PartitionCommand::SetNodeStatus {
            node,
            boot_epoch: self.state.map().node(node).unwrap().registration.boot_epoch,
            status: NodeStatus::Removed,
            at_ms: 0,
        };
        if self.apply(removed) {
            self.disks += 1;
            next.instance = rivven_types::InstanceId::from_random([self.disks; 16]);
            self.boot(node, next, Vec::new());
        } else {
            self.boot(node, next, log);
        }
    }

    fn catch_up(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        process.map = self.state.map().clone();
        if self.reports.is_empty() {
            process.pending.clear();
        }
    }

    fn control(&mut self) {
        for command in Reconciler::new(POLICY).reconcile(&self.state, &self.members, 0) {
            self.apply(command);
        }
    }

    /// Whether a process acts as the leader: it believes to lead, and no earlier leader can still act.
    fn acts(&self, node: NodeId) -> bool {
        let led = |process: &Process| {
            let found = partition(&process.map).filter(|_| process.alive)?;
            (found.leader_start() == Some(process.start)).then(|| found.leader_epoch())
        };
        let own = led(&self.processes[&node]);
        own.is_some() && self.processes.values().filter_map(led).min() == own
    }

    /// Writes a record, copies it to some followers, and acknowledges everything if that is permitted.
    fn write(&mut self, node: NodeId) {
        if !self.acts(node) {
            return;
        }
        let mut leader = self.processes.remove(&node).unwrap();
        self.records += 1;
        leader.log.push(self.records);
        let found = partition(&leader.map).unwrap();
        leader.epoch = found.leader_epoch();
        for other in (1..=3).filter(|other| *other != node) {
            let copied = usize::try_from(self.below(3)).unwrap();
            let follower = self.processes.get_mut(&other).unwrap();
            if copied == 0 || !follower.alive || follower.epoch > leader.epoch {
                continue;
            }
            follower.epoch = leader.epoch;
            // Keeps what the leader has, drops the rest, and copies at least some of the missing records.
            let same = follower
                .log
                .iter()
                .zip(&leader.log)
                .take_while(|(one, other)| one == other);
            let same = same.count();
            let end = if copied == 1 {
                leader.log.len()
            } else {
                (same + 1).min(leader.log.len())
            };
            follower.log = leader.log[..end].to_vec();
        }
        let has = |start: &Start| {
            let process = self.processes.get(&start.node);
            *start == leader.start
                || process.is_some_and(|process| process.start == *start && process.log == leader.log)
        };
        let replicated = found.in_sync_starts().all(|start| has(&start)) && leader.pending.iter().all(has);
        let needed = leader.map.topic("orders").unwrap().min_in_sync(found);
        let enough = !leader.keeps_minimum || found.in_sync().count() >= needed;
        if replicated && enough {
            self.acknowledged.clone_from(&leader.log);
        }
        self.processes.insert(node, leader);
    }

    /// Reports the replicas that have everything, or some of them.
    fn report(&mut self, node: NodeId) {
        let alone = self.below(4) == 0;
        let Some(found) = partition(self.state.map()).filter(|_| self.acts(node)) else {
            return;
        };
        let leader = &self.processes[&node];
        let complete = |other: &NodeId| {
            let process = &self.processes[other];
            *other == node || !alone && process.alive && process.log == leader.log
        };
        let in_sync: Vec<NodeId> = found.replicas().filter(complete).collect();
        let starts: Vec<Start> = in_sync.iter().map(|node| self.processes[node].start).collect();
        let report = PartitionCommand::ReportInSync {
            leader: leader.start,
            starts: starts.clone(),
            reports: vec![InSyncReport {
                topic: self.key().topic(),
                partition: 0,
                leader_epoch: partition(&leader.map).unwrap().leader_epoch(),
                partition_epoch: found.partition_epoch(),
                in_sync,
            }],
        };
        self.reports.push(report);
        self.processes.get_mut(&node).unwrap().pending.extend(starts);
    }
}

/// Runs one seed. Returns the first step after which a leader lacks an acknowledged record, if any, and how many
/// records were acknowledged and how many eligible replicas elected.
fn run(seed: u64, rules: Rules) -> (Option<usize>, usize, usize) {
    let mut world = World::new(seed, rules);
    let lost = (0..1_000).find(|_| {
        world.step();
        let mut leaders = (1..=3).filter(|node| world.acts(*node));
        leaders.any(|node| !world.processes[&node].log.starts_with(&world.acknowledged))
    });
    (lost, world.acknowledged.len(), world.elected)
}

#[test]
fn no_leader_lacks_an_acknowledged_record() {
    let mut acknowledged = 0;
    let mut elected = 0;
    for seed in 0..300 {
        let (lost, records, eligible) = run(seed, ALL);
        assert_eq!(lost, None, "seed {seed}: replay with `run({seed}, ALL)`");
        acknowledged += records;
        elected += eligible;
    }
    assert!(
        acknowledged > 3_000 && elected > 100,
        "{acknowledged} records acknowledged, {elected} eligible replicas elected"
    );
}

#[test]
fn without_one_of_the_rules_the_model_finds_lost_records() {
    let false_claims = Rules {
        claims_are_true: false,
        ..ALL
    };
    let eligible_for_ever = Rules {
        eligible_ends: false,
        ..ALL
    };
    for (rules, name) in [
        (false_claims, "leaders acknowledge below the minimum"),
        (eligible_for_ever, "replicas stay eligible"),
    ] {
        let lost = (0..100).filter(|seed| run(*seed, rules).0.is_some()).count();
        assert!(lost > 10, "{name}: in {lost} of 100");
    }
}
