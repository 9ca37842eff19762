//! Simulation of one partition from a seed: the real protocol, on a model of the cluster, the network and the disks.
//!
//! A seed takes milliseconds, so thousands of them run. `cargo xtask sim` runs the drivers too, on whole nodes.

mod controller;
pub(super) mod disk;
mod exhaustive;
mod faults;
mod history;
mod process;

use std::{cell::Cell, collections::BTreeMap, io, time::Duration};

use rivven_cluster::{BootEpoch, LeaderEpoch, duties::Start, membership::InstanceId};
use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

use self::{controller::Map, disk::Disk, history::History, process::Process};
use super::{Answer, Piece};
use crate::Sequence;

thread_local! {
    /// Name of the defect that is planted in this thread.
    pub(super) static PLANTED: Cell<&'static str> = const { Cell::new("") };
}

const STEP: Duration = Duration::from_millis(10);

/// Number of steps with faults.
const FAULTY_STEPS: u64 = 1_000;

/// Most steps without faults until the partition must have recovered.
const MAX_RECOVERY_STEPS: u64 = 3_000;

#[derive(Clone)]
enum Message {
    /// Piece from a leader to a follower.
    Piece(Start, Start, Piece),
    /// Answer of a follower to a leader, for a serial.
    Answer(Start, Start, u64, Answer),
    Report(Start, LeaderEpoch, Vec<Start>),
    /// Result of a report.
    Reported(Start, LeaderEpoch),
    Acknowledged(Sequence, u64),
}

/// Machine with one replica. Each fault lasts until the step that its field names.
#[derive(Default)]
struct Host {
    disk: Disk,
    process: Option<Process>,
    boots: u64,
    off: u64,
    paused: u64,
    /// The controller takes it for dead, and it does not see the map.
    cut_from_controller: u64,
    /// Its messages to the other replicas are lost.
    cut_from_replicas: u64,
    slow: u64,
    full: u64,
}

struct World {
    random: SplitMix64,
    began: Instant,
    step: u64,
    hosts: Vec<Host>,
    map: Map,
    /// Messages by the step at which they arrive.
    network: BTreeMap<u64, Vec<Message>>,
    history: History,
    keep_batches: u64,
}

pub(super) const fn start(node: u64, boot: u64) -> Start {
    Start {
        node,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(boot),
    }
}

/// Runs one seed. Returns the counts of its events, or the first violation.
fn run(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    let mut random = SplitMix64::new(seed, 0);
    let replicas = [3, 3, 4, 5][usize::try_from(random.below(4)).unwrap()];
    let mut world = World {
        keep_batches: if random.happens(0.5) { 20 } else { u64::MAX },
        random,
        began: Instant::now(),
        step: 0,
        hosts: (0..replicas).map(|_| Host::default()).collect(),
        map: Map::new((0..replicas).map(|node| start(node, 1)).collect()),
        network: BTreeMap::new(),
        history: History::default(),
    };
    let mut calm_from = None;
    while world.step < FAULTY_STEPS + MAX_RECOVERY_STEPS {
        world
            .advance()
            .map_err(|violation| format!("seed {seed}, step {}: {violation}", world.step))?;
        if world.step >= FAULTY_STEPS
            && world.has_recovered(*calm_from.get_or_insert(world.history.acknowledged()))
        {
            return Ok(world.history.counts);
        }
    }
    Err(format!(
        "seed {seed}: no progress, or no rest, after the faults: {:?}",
        world.map
    ))
}

impl World {
    fn now(&self) -> Instant {
        self.began + STEP * u32::try_from(self.step).unwrap()
    }

    fn advance(&mut self) -> Result<(), String> {
        self.step += 1;
        if self.step < FAULTY_STEPS {
            self.draw_fault();
        }
        (0..self.hosts.len()).for_each(|node| self.boot(node));
        if self.random.happens(0.1) {
            let reached = self
                .hosts
                .iter()
                .filter(|host| host.cut_from_controller.max(host.paused) <= self.step);
            let running = reached
                .filter_map(|host| Some(host.process.as_ref()?.me))
                .collect();
            let choice = self.choose(60);
            self.map.observe(running, choice);
        }
        for message in self.network.remove(&self.step).unwrap_or_default() {
            self.deliver(message)?;
        }
        if let Some(proposal) = self.history.propose(&mut self.random) {
            let node = self.choose(self.hosts.len());
            let now = self.now();
            let leader = self.map.leader.filter(|_| self.random.happens(0.8));
            let node = leader.map_or(node, index);
            let result = self.on(node, |process| process.propose(proposal.clone(), now));
            self.history.proposed(&proposal, result.flatten())?;
        }
        (0..self.hosts.len()).try_for_each(|node| self.work(node))?;
        let promised = self.map.in_sync.iter().chain(&self.map.eligible);
        promised.into_iter().try_for_each(|start| {
            self.history
                .check_has_all(start.node, &self.hosts[index(*start)].disk)
        })
    }

    fn boot(&mut self, node: usize) {
        let now = self.now();
        let host = &mut self.hosts[node];
        host.disk.contents().is_full = self.step < host.full;
        if host.process.is_none() && host.off <= self.step {
            host.boots += 1;
            host.process = Process::start(start(node as u64, host.boots), &host.disk, &self.map, now).ok();
            if host.process.is_none() {
                host.disk.cut_power(&mut self.random);
            }
        }
    }

    /// Lets the process of `node` do its own work.
    fn work(&mut self, node: usize) -> Result<(), String> {
        let now = self.now();
        let keep_batches = self.keep_batches;
        let host = &self.hosts[node];
        let is_cut = self.step < host.cut_from_controller;
        let is_slow = self.step < host.slow;
        if !is_cut && self.random.happens(0.3) {
            let map = self.map.clone();
            self.on(node, |process| process.learn(&map, now));
        }
        if self.random.happens(if is_slow { 0.05 } else { 0.7 }) {
            self.on(node, Process::sync);
        }
        let messages = self.on(node, |process| process.step(now));
        let host = &self.hosts[node];
        if let Some(leading) = host.process.as_ref().and_then(|process| process.leading.as_ref()) {
            self.history
                .read(&host.disk, leading.epoch, leading.core.watermark())?;
        }
        messages
            .into_iter()
            .flatten()
            .for_each(|message| self.send(node, message));
        if self.random.happens(0.01) {
            self.on(node, |process| process.tidy(keep_batches));
        }
        Ok(())
    }

    /// Runs code in a process, if it is awake. A failed write is a power cut.
    fn on<T>(&mut self, node: usize, work: impl FnOnce(&mut Process) -> io::Result<T>) -> Option<T> {
        let host = &mut self.hosts[node];
        let done = work(host.process.as_mut().filter(|_| host.paused <= self.step)?);
        done.inspect_err(|_| self.cut_power(node)).ok()
    }

    fn send(&mut self, from: usize, message: Message) {
        let host = &self.hosts[from];
        let has_faults = self.step < FAULTY_STEPS;
        let is_report = matches!(message, Message::Report(..) | Message::Reported(..));
        let is_lost = self.step < host.cut_from_replicas || (has_faults && self.random.happens(0.01));
        if is_lost && !is_report {
            return;
        }
        let copies = if has_faults && !is_report && self.random.happens(0.02) {
            2
        } else {
            1
        };
        for _ in 0..copies {
            let longest = match () {
                () if has_faults && self.random.happens(0.03) => 150,
                () if self.step < host.slow => 30,
                () => 2,
            };
            let arrival = self.step + 1 + self.random.below(longest);
            self.network.entry(arrival).or_default().push(message.clone());
        }
    }

    fn deliver(&mut self, message: Message) -> Result<(), String> {
        let receiver = match &message {
            Message::Piece(_, to, _) | Message::Answer(_, to, ..) | Message::Reported(to, _) => *to,
            Message::Report(leader, epoch, followers) => {
                self.map.report(*leader, *epoch, followers);
                self.send(index(*leader), Message::Reported(*leader, *epoch));
                return Ok(());
            }
            Message::Acknowledged(sequence, offset) => return self.history.acknowledge(*sequence, *offset),
        };
        let node = index(receiver);
        let now = self.now();
        let map = self.map.clone();
        let host = &self.hosts[node];
        if host.process.as_ref().is_none_or(|process| process.me != receiver) {
            return Ok(());
        }
        if self.step < host.paused {
            self.network.entry(host.paused).or_default().push(message);
            return Ok(());
        }
        match message {
            Message::Piece(leader, _, piece) => {
                let serial = piece.serial;
                self.history.count_piece(&piece, &host.disk);
                if let Some(answer) = self.on(node, |process| process.copy(piece)) {
                    self.send(node, Message::Answer(receiver, leader, serial, answer));
                }
            }
            Message::Answer(from, _, serial, answer) => {
                let process = self.hosts[node].process.as_mut().unwrap();
                process.answered((from, serial), answer, now);
            }
            Message::Reported(_, epoch) => _ = self.on(node, |process| process.reported(epoch, &map, now)),
            Message::Report(..) | Message::Acknowledged(..) => {}
        }
        Ok(())
    }

    /// Whether appends have succeeded since `acknowledged`, all replicas are in sync, and the partition is silent.
    fn has_recovered(&mut self, acknowledged: u64) -> bool {
        let is_whole = self.map.in_sync.len() == self.hosts.len();
        self.history.is_over |= is_whole && self.history.acknowledged() > acknowledged + 20;
        let leader = self
            .map
            .leader
            .and_then(|leader| self.hosts[index(leader)].process.as_ref()?.leading.as_ref());
        let rests =
            leader.is_some_and(|leading| leading.core.is_settled() && leading.core.poll_timeout().is_none());
        is_whole && rests && self.history.is_complete() && self.network.is_empty()
    }

    fn choose(&mut self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).unwrap()
    }
}

fn index(start: Start) -> usize {
    usize::try_from(start.node).unwrap()
}

fn sweep(seeds: std::ops::Range<u64>) {
    let mut counts = BTreeMap::<_, u64>::new();
    let runs = seeds.end - seeds.start;
    for seed in seeds {
        for (event, count) in run(seed).unwrap() {
            *counts.entry(event).or_default() += count;
        }
    }
    println!("{counts:?}");
    for event in faults::NAMES.iter().chain(&history::EVENTS) {
        assert!(
            counts.get(event).is_some_and(|count| *count > runs / 10),
            "too rare: {event}"
        );
    }
}

#[test]
fn no_record_is_lost_doubled_or_reordered() {
    sweep(0..100);
}

#[test]
#[ignore = "takes minutes without optimisation"]
fn no_record_is_lost_doubled_or_reordered_in_10_000_seeds() {
    sweep(0..10_000);
}

#[test]
fn planted_defects_are_found() {
    for defect in ["no-epoch-check", "early-admission", "early-acknowledgement"] {
        PLANTED.set(defect);
        let found = (0..500).find_map(|seed| run(seed).err());
        println!(
            "{defect}: {}",
            found.unwrap_or_else(|| panic!("{defect} was not found"))
        );
    }
}
