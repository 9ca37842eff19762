//! Model test: processes crash at random, and one disk loses data or fails. Every leader has all acknowledged records.

use rivven_types::internal::SplitMix64;

use super::*;

/// Node whose disk is unreliable.
const SICK: NodeId = 1;

/// Progress of a process.
#[derive(Clone, Copy, PartialEq)]
enum Life {
    Dead,
    Started,
    CrashRecorded,
    Registered,
}

struct Process {
    life: Life,
    boot: u64,
    /// Epoch and number of each record.
    log: Vec<(LeaderEpoch, u32)>,
}

struct Model {
    world: World,
    processes: BTreeMap<NodeId, Process>,
    acknowledged: Vec<(LeaderEpoch, u32)>,
    records_crashes: bool,
}

impl Model {
    fn new(records_crashes: bool) -> Self {
        let process = |node| {
            let life = Life::Registered;
            let boot = 1;
            let log = Vec::new();
            (node, Process { life, boot, log })
        };
        Self {
            world: World::three("2"),
            processes: (1..=3).map(process).collect(),
            acknowledged: Vec::new(),
            records_crashes,
        }
    }

    fn serves(&self, node: NodeId) -> bool {
        self.processes[&node].life == Life::Registered
            && self.world.partition().failed().all(|failed| failed != node)
    }

    fn leader(&self) -> Option<NodeId> {
        let leader = self.world.partition().leader_start()?;
        Some(leader.node).filter(|node| self.serves(*node) && leader == self.world.start(*node))
    }

    fn step(&mut self, action: u64, node: NodeId, record: u32) {
        match action {
            0..6 => self.write(record, None),
            6 => self.write(record, Some(node)),
            7..12 => _ = self.world.control(),
            12..20 => self.boot(node),
            20..22 => self.crash(node),
            22 if self.processes[&node].life == Life::Dead => {
                _ = self.world.members.insert(node, Liveness::Dead)
            }
            23 if self.processes[&SICK].life == Life::Registered => self.fail_or_repair(),
            24 if self.processes[&node].life == Life::Registered => self.suspend_or_resume(node),
            _ => {}
        }
    }

    /// Copies a new record to all running followers but `slow`, reports them, and acknowledges it if they are enough.
    fn write(&mut self, record: u32, slow: Option<NodeId>) {
        let Some(leader) = self.leader() else { return };
        let mut log = self.processes[&leader].log.clone();
        log.push((self.world.partition().leader_epoch(), record));
        let have = (1..=3).filter(|node| *node == leader || self.serves(*node) && Some(*node) != slow);
        let have: Vec<NodeId> = have.collect();
        for node in &have {
            self.processes.get_mut(node).unwrap().log.clone_from(&log);
        }
        let starts = have.iter().map(|node| self.world.start(*node));
        if !self.world.partition().in_sync_starts().eq(starts) {
            self.world.report(&have).unwrap();
        }
        if have.len() >= 2 {
            self.acknowledged = log;
        }
    }

    fn crash(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        process.life = Life::Dead;
        if node == SICK {
            process.log.truncate(process.log.len() / 2);
        }
    }

    /// Takes the next step of a start.
    fn boot(&mut self, node: NodeId) {
        let process = self.processes.get_mut(&node).unwrap();
        process.life = match process.life {
            Life::Dead => {
                process.boot += 1;
                self.world.members.insert(node, Liveness::Alive);
                Life::Started
            }
            Life::Started if self.records_crashes => {
                let end = |(epoch, _): &(LeaderEpoch, u32)| {
                    (ORDERS, 0, Position::new(*epoch, process.log.len() as u64))
                };
                let positions = Some(process.log.last().map(end).into_iter().collect());
                let start = registration(node, process.boot, None).start();
                self.world
                    .propose(ReplicaCommand::Crashed { start, positions })
                    .unwrap();
                Life::CrashRecorded
            }
            Life::Started | Life::CrashRecorded => {
                self.world.register(node, process.boot);
                Life::Registered
            }
            Life::Registered => Life::Registered,
        };
    }

    /// Fails the sick replica, or repairs it by discarding its data unless that is the last copy.
    fn fail_or_repair(&mut self) {
        if self.serves(SICK) {
            return self.world.propose(self.world.failure(SICK)).unwrap();
        }
        let partition = self.world.partition();
        if !partition.is_last_copy(SICK) && partition.suspended().all(|node| node != SICK) {
            self.processes.get_mut(&SICK).unwrap().log.clear();
        }
        self.world.repair(SICK);
    }

    /// Suspends a replica, or lets one that is not sick continue with its data.
    fn suspend_or_resume(&mut self, node: NodeId) {
        if self.serves(node) {
            let (start, replicas) = self.world.own(node);
            let at_ms = 0;
            self.world
                .propose(ReplicaCommand::Suspend {
                    start,
                    at_ms,
                    replicas,
                })
                .unwrap();
        } else if node != SICK {
            self.world.repair(node);
        }
    }
}

/// Runs one seed, and then lets all nodes return. Returns the number of acknowledged records, or `None` if one is lost.
fn run(seed: u64, records_crashes: bool) -> Option<usize> {
    let mut model = Model::new(records_crashes);
    let mut random = SplitMix64(seed);
    for record in 0..500 {
        model.step(random.below(25), 1 + random.below(3), record);
        let has_all = |leader| model.processes[&leader].log.starts_with(&model.acknowledged);
        model.leader().is_none_or(has_all).then_some(())?;
    }
    (0..9).for_each(|step| model.boot(1 + step % 3));
    (1..=3).for_each(|node| model.world.repair(node));
    let leader = model.leader();
    let leader = leader.unwrap_or_else(|| panic!("seed {seed}: {:?}", model.world.partition()));
    let has_all = model.processes[&leader].log.starts_with(&model.acknowledged);
    has_all.then_some(model.acknowledged.len())
}

#[test]
fn one_unreliable_disk_loses_no_acknowledged_record() {
    let kept = |seed| run(seed, true).unwrap_or_else(|| panic!("replay with `run({seed}, true)`"));
    let acknowledged: usize = (0..150).map(kept).sum();
    assert!(acknowledged > 3_000, "{acknowledged} records");
}

#[test]
fn without_recorded_crashes_the_model_finds_lost_records() {
    let lost = (0..50).filter(|seed| run(*seed, false).is_none()).count();
    assert!(lost > 10, "in {lost} of 50");
}
