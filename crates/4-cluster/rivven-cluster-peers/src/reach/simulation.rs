//! Simulated hours of a controller and its failure detector, on a network that loses packets.
//!
//! The real network retransmits lost packets. Here each heartbeat and each call has a single attempt, which is worse.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    time::Duration,
};

use rivven_types::{NodeId, internal::SplitMix64};
use tokio::time::Instant;

use super::{Check, FailureDetector, Finding, PINGS, ProbeResult, Reach, Tally, Timing};

const CONTROLLER: NodeId = 1;
const HEARTBEAT: Duration = Duration::from_millis(50);
const HOUR: Duration = Duration::from_hours(1);
/// Packets lost in percent.
const LOSS: u64 = 5;
/// Duration of each complete loss between two nodes, and the time until the next one starts.
const CUT: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(30));

/// Way in which node 2 is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Killed(Instant),
    Vanished(Instant),
}

impl Fault {
    fn has_happened(self, now: Instant) -> bool {
        match self {
            Self::None => false,
            Self::Killed(at) | Self::Vanished(at) => now >= at,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Heartbeat,
    Checked(NodeId, Finding),
}

struct Simulation {
    voters: NodeId,
    timing: Timing,
    chance: SplitMix64,
    start: Instant,
    fault: Fault,
    heard: BTreeMap<NodeId, Option<Instant>>,
    events: BinaryHeap<Reverse<(Instant, Event)>>,
    checks: u64,
    /// Number of checks in which the controller did not reach the node.
    failed: u64,
}

impl Simulation {
    fn new(voters: NodeId, seed: u64) -> Self {
        let start = Instant::now();
        Self {
            voters,
            timing: Timing::new(HEARTBEAT, &(150..300)),
            chance: SplitMix64(seed),
            start,
            fault: Fault::None,
            heard: (2..=voters).map(|node| (node, Some(start))).collect(),
            events: [Reverse((start, Event::Heartbeat))].into(),
            checks: 0,
            failed: 0,
        }
    }

    /// Whether a packet and its answer arrive. The connection between the controller and each other node in turn loses
    /// everything for a while, in both directions.
    fn round_trip(&mut self, now: Instant, from: NodeId, to: NodeId) -> bool {
        let (cut, pause) = CUT;
        let passed = (now - self.start).as_millis();
        let turn = passed / (cut + pause).as_millis();
        let within = passed % (cut + pause).as_millis();
        let other = 2 + turn % u128::from(self.voters - 1);
        let is_cut = within < cut.as_millis() && from == CONTROLLER && u128::from(to) == other;
        let lost = (0..2).any(|_| self.chance.below(100) < LOSS);
        !(is_cut || lost || to == 2 && self.fault.has_happened(now))
    }

    /// Result of contacting `to`, and its time.
    fn contact(
        &mut self,
        now: Instant,
        from: NodeId,
        to: NodeId,
        time_limit: Duration,
    ) -> (Instant, ProbeResult) {
        let killed = matches!(self.fault, Fault::Killed(_)) && self.fault.has_happened(now) && to == 2;
        let mut at = now;
        for _ in 0..PINGS {
            if self.round_trip(at, from, to) {
                return (at, ProbeResult::Answered);
            }
            at += time_limit / PINGS;
        }
        match killed {
            true => (now + self.timing.refused_timeout, ProbeResult::Refused),
            false => (now + time_limit, ProbeResult::Silent),
        }
    }

    /// Result of a check that starts now, and its time.
    fn check(&mut self, now: Instant, check: Check) -> (Instant, Finding) {
        self.checks += 1;
        let node = check.node;
        let time_limit = check.silent_timeout;
        let (own_at, own) = self.contact(now, CONTROLLER, node, time_limit);
        self.failed += u64::from(own != ProbeResult::Answered);
        let asked = now + self.timing.head_start;
        let mut results = vec![(own_at, None)];
        for voter in (2..=self.voters).filter(|voter| *voter != node) {
            // The request must reach the voter too.
            if self.contact(asked, CONTROLLER, voter, time_limit).1 == ProbeResult::Answered {
                let (at, contact) = self.contact(asked, voter, node, time_limit);
                results.push((at, Some(contact)));
            }
        }
        results.sort_by_key(|(at, _)| *at);
        let mut tally = Tally::new(usize::try_from(self.voters).unwrap());
        let mut last = now;
        for (at, contact) in results {
            let finding = match contact {
                None => tally.add_own(own),
                Some(contact) => tally.add(contact),
            };
            if let Some(finding) = finding {
                return (at, finding);
            }
            last = at;
        }
        (last, Finding::Unreachable)
    }

    /// Runs until `end`. Returns the time and the node of the first loss.
    fn run(&mut self, end: Instant) -> Option<(Instant, NodeId)> {
        let mut detector = FailureDetector::new(self.timing, None);
        while let Some(Reverse((now, event))) = self.events.pop() {
            if now > end {
                return None;
            }
            match event {
                Event::Heartbeat => {
                    for node in 2..=self.voters {
                        if self.round_trip(now, CONTROLLER, node) {
                            self.heard.insert(node, Some(now));
                        }
                    }
                    self.events.push(Reverse((now + HEARTBEAT, Event::Heartbeat)));
                }
                Event::Checked(node, finding) => detector.handle_finding(now, node, finding),
            }
            detector.observe(now, &self.heard);
            while let Some(check) = detector.poll_check(now, |_| false) {
                let (at, finding) = self.check(now, check);
                self.events
                    .push(Reverse((at, Event::Checked(check.node, finding))));
            }
            let lost = detector.reaches(now).into_iter();
            let mut lost = lost.filter(|(_, judgement)| *judgement == Reach::Lost);
            if let Some((node, _)) = lost.next() {
                return Some((now, node));
            }
        }
        None
    }
}

#[test]
fn an_hour_of_packet_loss_and_cut_connections_costs_no_node_its_partitions() {
    for (voters, seed) in [(3, 1), (3, 2), (5, 3), (5, 4)] {
        let mut simulation = Simulation::new(voters, seed);
        let lost = simulation.run(simulation.start + HOUR);
        assert_eq!(lost, None, "{voters} voters, seed {seed}");
        let checks = simulation.checks;
        let failed = simulation.failed;
        assert!(
            checks > 1_000 && failed > 500,
            "only {checks} checks, {failed} failed"
        );
    }
}

#[test]
fn a_killed_process_and_a_vanished_host_are_found_soon_despite_packet_loss() {
    for (limit_ms, fault) in [
        (300, Fault::Killed as fn(Instant) -> Fault),
        (550, Fault::Vanished),
    ] {
        for seed in 0..200 {
            let mut simulation = Simulation::new(3, seed);
            // No connection is cut at that time.
            let at = simulation.start + CUT.0 + Duration::from_millis(1_000 + seed);
            simulation.fault = fault(at);
            let found = simulation.run(at + Duration::from_secs(5));
            let took = found.map(|(found, node)| (found - at, node));
            let limit = Duration::from_millis(limit_ms);
            assert!(
                took.is_some_and(|(took, node)| took <= limit && node == 2),
                "{:?}, seed {seed}: {took:?}",
                simulation.fault
            );
        }
    }
}
