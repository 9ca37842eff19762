//! Seeded model: the cores of the coordinator and the workers and the real store of keys, under faults.
//!
//! A failure names its seed; `check(seed)` repeats it.

mod coordinators;
mod exhaustive;
mod workers;

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::{KvTxn, TopicId, keys::KvStore};
use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

use self::{coordinators::Run, workers::Process};
use crate::{
    planted::PLANTED,
    types::{PartitionId, Subscription},
    wire::{Answer, Request},
};

const GROUP: &str = "model";
const TOPICS: [&str; 2] = ["a", "b"];
const SHARDS: u32 = 5;

/// Times are true milliseconds.
const TICK: u64 = 40;
const SESSION: u64 = 1_000;
const FAULTS_UNTIL: u64 = 6_000;
const SETTLES_WITHIN: u64 = 10_000;

/// Broken property.
type Violation = String;

/// Clock that runs up to a tenth fast or slow.
#[derive(Clone, Copy)]
struct Clock {
    start: Instant,
    percent: u64,
}

impl Clock {
    fn at(self, now: u64) -> Instant {
        self.start + Duration::from_micros(now * 10 * self.percent)
    }
}

/// Process and number of a call.
type Call = (usize, u64);

#[derive(Clone)]
enum Message {
    Request(Call, Request),
    Answer(Call, Answer),
    /// Write of a coordinator, which reaches the store.
    Write(usize, KvTxn),
    /// Revision of that write, which reaches the coordinator.
    Written(usize, u64),
    Commit(PartitionId, u64, KvTxn),
}

struct World {
    now: u64,
    chance: SplitMix64,
    start: Instant,
    has_faults: bool,
    /// Messages by time of arrival and number.
    network: BTreeMap<(u64, u64), Message>,
    sent: u64,
    store: KvStore,
    topics: [(TopicId, u32); 2],
    /// Subscriptions of the seats for workers, in turn.
    subscriptions: Vec<Subscription>,
    runs: Vec<Run>,
    processes: Vec<Process>,
    /// Seats that should have a process.
    seats: std::ops::Range<usize>,
    /// Highest token of each partition that a program has seen, and its process.
    newest: BTreeMap<PartitionId, (u64, usize)>,
    commits: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let subscriptions = match seed % 3 {
            0 => vec![Subscription::shards(SHARDS)],
            1 => vec![Subscription::topics(TOPICS)],
            _ => vec![Subscription::topics(TOPICS), Subscription::topics(["a"])],
        };
        let mut chance = SplitMix64::new(seed, 0);
        Self {
            now: 0,
            seats: 0..2 + usize::try_from(chance.below(3)).unwrap(),
            chance,
            start: Instant::now(),
            has_faults: true,
            network: BTreeMap::new(),
            sent: 0,
            store: KvStore::new(),
            topics: [(TopicId(0), 2), (TopicId(1), 1)],
            subscriptions,
            runs: Vec::new(),
            processes: Vec::new(),
            newest: BTreeMap::new(),
            commits: 0,
        }
    }

    /// Whether a fault with a chance of one in `cases` happens.
    fn fault(&mut self, cases: u64) -> bool {
        self.has_faults && self.chance.below(cases) == 0
    }

    fn clock(&mut self) -> Clock {
        let start = self.start;
        let percent = 90 + 10 * self.chance.below(3);
        Clock { start, percent }
    }

    /// Sends a message that may be delayed and duplicated.
    fn post(&mut self, message: Message) {
        if self.fault(12) {
            let delay = self.chance.below(2 * SESSION);
            self.post_in(delay, message.clone());
        }
        let delay = match () {
            () if self.fault(25) => self.chance.below(SESSION),
            () if self.fault(4) => self.chance.below(3 * TICK),
            () => 0,
        };
        self.post_in(delay, message);
    }

    /// Sends a message that may also be lost.
    fn send(&mut self, message: Message) {
        if !self.fault(12) {
            self.post(message);
        }
    }

    fn post_in(&mut self, delay: u64, message: Message) {
        self.sent += 1;
        self.network.insert((self.now + delay, self.sent), message);
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.now += TICK;
        self.disturb_coordinators();
        self.disturb_workers();
        if self.fault(50) {
            self.topics[usize::from(self.chance.happens(0.5))].1 += 1;
        }
        if self.fault(300) {
            self.topics[1] = (TopicId(self.now), 2);
        }
        self.step_coordinators();
        for process in 0..self.processes.len() {
            self.step_worker(process)?;
        }
        let limit = self.sent + 2_000;
        while let Some(next) = self.network.first_entry().filter(|next| next.key().0 <= self.now) {
            if self.sent > limit {
                return Err(format!("messages without end at {} ms", self.now));
            }
            match next.remove() {
                Message::Request(call, request) => self.deliver_request(call, request),
                Message::Answer(call, answer) => self.deliver_answer(call, answer)?,
                Message::Write(run, txn) => self.apply_write(run, txn),
                Message::Written(run, revision) => self.deliver_written(run, revision),
                Message::Commit(partition, token, txn) => self.apply_commit(partition, token, txn)?,
            }
        }
        Ok(())
    }

    /// Runs until each partition is worked on and the shares are even. Returns the claims.
    fn settle(&mut self, after: &str) -> Result<BTreeMap<PartitionId, (u64, usize)>, Violation> {
        let deadline = self.now + SETTLES_WITHIN;
        while self.now < deadline {
            self.tick()?;
            if let Some(claims) = self.settled_claims().filter(|_| self.network.is_empty()) {
                return Ok(claims);
            }
        }
        Err(format!("no progress after {after}"))
    }

    /// Cuts `process` off at the end of one coordinator, lets the second hear it, and cuts it off from the third. The
    /// third must not rely on the timers of the first. Random faults rarely take this order.
    fn cut_around_coordinators(&mut self, process: usize) -> Result<(), Violation> {
        self.cut(process, SESSION * 2 / 5);
        self.pass(SESSION * 2 / 5)?;
        self.end_coordinator(0);
        self.pass(SESSION * 3 / 5)?;
        self.cut(process, SESSION);
        self.end_coordinator(0);
        self.pass(SESSION)?;
        self.settle("cuts around three coordinators").map(drop)
    }

    fn pass(&mut self, time: u64) -> Result<(), Violation> {
        (0..time / TICK).try_for_each(|_| self.tick())
    }

    fn partitions(&self) -> Vec<PartitionId> {
        if self.subscriptions[0] == Subscription::shards(SHARDS) {
            return (0..SHARDS).map(PartitionId::shard).collect();
        }
        let of = |(id, count): (TopicId, u32)| (0..count).map(move |number| PartitionId::of(id, number));
        self.topics.into_iter().flat_map(of).collect()
    }
}

/// Runs one seed, and returns the number of successful commits.
fn check(seed: u64) -> Result<u64, Violation> {
    let mut world = World::new(seed);
    while world.now < FAULTS_UNTIL {
        world.tick()?;
    }
    world.has_faults = false;
    // Ghosts, which delayed joins have created, end within a session, and pauses within two.
    world.pass(2 * SESSION)?;
    let before = world.settle("the faults")?;
    if world.subscriptions.len() > 1 {
        return Ok(world.commits);
    }

    // A claim that has paused has another token.
    world.end_coordinator(TICK);
    world.seats.end += 1;
    let joined = world.settle("a join")?;
    let newcomer = world.processes.len() - 1;
    let is_needless =
        |(partition, claim): &(_, &(u64, usize))| before[*partition] != **claim && claim.1 != newcomer;
    if let Some((partition, _)) = joined.iter().find(is_needless) {
        return Err(format!("needless pause of {partition:?} at a join"));
    }
    let leaver = world.retire_first_seat();
    let left = world.settle("a leave")?;
    let needless = joined
        .iter()
        .find(|(partition, claim)| left[partition] != **claim && claim.1 != leaver);
    if let Some((partition, _)) = needless {
        return Err(format!("needless pause of {partition:?} at a leave"));
    }
    let (_, owner) = *left.values().next().unwrap();
    world.cut_around_coordinators(owner)?;
    Ok(world.commits)
}

fn check_all(seeds: std::ops::Range<u64>) {
    let count = seeds.end - seeds.start;
    let commits =
        seeds.map(|seed| check(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    assert!(commits.sum::<u64>() > 10 * count, "the workers hardly commit");
}

#[test]
fn no_seed_breaks_a_guarantee() {
    check_all(0..300);
}

#[test]
#[ignore = "takes minutes without optimisation"]
fn none_of_ten_thousand_seeds_breaks_a_guarantee() {
    check_all(0..10_000);
}

#[test]
fn planted_defects_are_found() {
    for (defect, expected) in [
        ("group-no-revocation", "two owners"),
        ("group-early-confirmation", "two owners"),
        ("group-short-session", "two owners"),
        ("group-outdated-timers", "two owners"),
        ("group-eager-successor", "two owners"),
        ("group-delayed-join", "two owners"),
        ("group-counts-from-answer", "two owners"),
        ("group-no-drift-margin", "two owners"),
        ("group-early-answer", "two owners"),
        ("group-unfenced-write", "stale commit"),
        ("group-unfenced-commit", "stale commit"),
        ("group-old-token", "stale commit"),
        ("group-not-sticky", "needless pause"),
    ] {
        PLANTED.set(defect);
        let is_found = |seed: &u64| check(*seed).is_err_and(|violation| violation.starts_with(expected));
        let seed = (0..1_000).find(is_found);
        println!("{defect}: seed {seed:?}");
        assert!(seed.is_some(), "{defect} is not found");
    }
}
