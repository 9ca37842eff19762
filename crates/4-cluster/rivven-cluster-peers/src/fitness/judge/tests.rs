//! Tests of the verdicts on the fitness of nodes.

use Node::*;
use rivven_types::{BootEpoch, InstanceId, internal::SplitMix64};

use super::{Fitness::*, *};
use crate::fitness::renewals::REHEARSALS;

impl SelfReport {
    /// Report of a node without any fault.
    const FIT: Self = Self {
        writing: Duration::ZERO,
        slowest: Duration::ZERO,
        renewed: Some(Duration::ZERO),
    };
}

const STEP: Duration = Duration::from_millis(100);

/// Condition of a node, which begins after one healthy second.
#[derive(Clone, Copy, Debug)]
enum Node {
    Well,
    /// Does not answer.
    Silent,
    /// Answers, but renews nothing.
    Lapsed,
    /// Its disk finishes no write.
    Hung,
    /// Every write takes so many milliseconds.
    Slow(u64),
}

impl Node {
    fn report(self, since: Duration) -> Option<SelfReport> {
        let disk = |writing, slowest| SelfReport {
            writing,
            slowest,
            ..SelfReport::FIT
        };
        match self {
            _ if since.is_zero() => Some(SelfReport::FIT),
            Well => Some(SelfReport::FIT),
            Silent => None,
            Lapsed => Some(SelfReport {
                renewed: Some(since),
                ..SelfReport::FIT
            }),
            Hung => Some(disk(since, since)),
            Slow(ms) => {
                let writing = Duration::from_millis(u64::try_from(since.as_millis()).unwrap() % ms);
                Some(disk(writing, since.min(Duration::from_millis(ms))))
            }
        }
    }
}

fn start(node: NodeId, boot: u64) -> Start {
    let instance = InstanceId::from_random([0; 16]);
    let boot_epoch = BootEpoch(boot);
    Start {
        node,
        instance,
        boot_epoch,
    }
}

/// Judge on node 1 of these voters with the default profile, `ms` after their conditions began.
fn judge(nodes: &[Node], ms: u64) -> Judge {
    let limits = Limits::new(1_250, 1_250);
    let first = Instant::now();
    let began = first + Duration::from_secs(1);
    let starts: Vec<Start> = (1..).zip(nodes).map(|(id, _)| start(id, 1)).collect();
    let mut judge = Judge::new(1, limits, first);
    let mut now = first;
    while now <= began + Duration::from_millis(ms) {
        let since = now.saturating_duration_since(began);
        let voters = starts.iter().map(|start| start.node).collect();
        judge.observe(now, limits, &starts, voters, nodes[0].report(since).unwrap());
        for (id, node) in (1..).zip(nodes).skip(1) {
            if let Some(report) = node.report(since) {
                judge.handle_report(id, Exchange::instant(now), report);
            }
        }
        now += STEP;
    }
    judge
}

#[track_caller]
fn check(nodes: &[Node], ms: u64, expected: &[Fitness]) {
    let verdicts: Vec<Fitness> = judge(nodes, ms).verdicts().into_values().collect();
    assert_eq!(verdicts, expected, "{nodes:?} after {ms} ms");
}

#[test]
fn a_node_without_renewals_is_suspect_after_a_lease_and_unfit_after_one_and_a_half() {
    for sick in [Silent, Lapsed] {
        check(&[Well, sick, Well], 1_200, &[Fit, Fit, Fit]);
        check(&[Well, sick, Well], 1_800, &[Fit, Suspect, Fit]);
        check(&[Well, sick, Well], 1_900, &[Fit, LeaseLapsed, Fit]);
    }
    check(&[Well, Silent, Lapsed], 1_900, &[Fit, LeaseLapsed, LeaseLapsed]);
}

#[test]
fn only_a_node_without_a_sign_of_failure_is_asked_less_often() {
    for (node, ms, can_wait) in [
        (Well, 1_000, true),
        (Silent, 300, false),
        (Lapsed, 700, false),
        (Hung, 300, false),
        (Slow(200), 1_000, false),
    ] {
        assert_eq!(judge(&[Well, node, Well], ms).can_wait(2), can_wait, "{node:?}");
    }
}

#[test]
fn a_lapse_that_the_controller_or_most_voters_share_counts_against_nobody() {
    check(&[Lapsed, Lapsed, Silent], 9_000, &[Unknown, Unknown, Unknown]);
    check(&[Well, Lapsed, Lapsed], 9_000, &[Fit, Suspect, Suspect]);
}

#[test]
fn another_controller_is_sought_sooner_if_most_voters_cannot_renew() {
    let cut_off = |nodes: &[Node], ms| judge(nodes, ms).cut_off(|_| false).collect::<Vec<_>>();
    assert_eq!(cut_off(&[Well, Lapsed, Lapsed], 1_900), [2, 3]);
    assert_eq!(cut_off(&[Well, Silent, Well], 3_700), [0; 0]);
    assert_eq!(cut_off(&[Well, Silent, Well], 3_800), [2]);
}

#[test]
fn no_other_controller_is_sought_for_a_node_that_catches_up() {
    let judge = judge(&[Well, Lapsed, Silent, Lapsed, Well], 9_000);
    assert_eq!(judge.cut_off(|node| node != 4).collect::<Vec<_>>(), [3, 4]);
}

#[test]
fn a_disk_counts_against_its_node_only_if_those_of_most_voters_are_much_faster() {
    check(&[Well, Hung, Well], 700, &[Fit, Fit, Fit]);
    check(&[Well, Hung, Well], 1_400, &[Fit, Suspect, Fit]);
    check(&[Well, Hung, Well], 1_500, &[Fit, DiskHung, Fit]);
    check(&[Well, Slow(2_000), Well], 4_100, &[Fit, Suspect, Fit]);
    check(
        &[Hung, Well, Hung, Well, Well],
        1_500,
        &[DiskHung, Fit, DiskHung, Fit, Fit],
    );
    check(&[Hung, Hung, Hung], 60_000, &[Fit, Fit, Fit]);
    check(&[Slow(2_000), Slow(3_000), Slow(5_000)], 9_900, &[Fit, Fit, Fit]);
    check(&[Slow(2_000), Slow(2_000), Hung], 8_000, &[Fit, Fit, DiskHung]);
}

#[test]
fn only_voters_that_answer_and_write_may_take_over() {
    assert_eq!(
        judge(&[Hung, Lapsed, Hung, Silent, Well], 2_000).successors(),
        [5, 2]
    );
}

#[test]
fn neither_a_new_process_nor_a_controller_that_was_suspended_inherits_a_lapse() {
    for (boot, pause) in [(2, STEP), (1, Duration::from_secs(5))] {
        let mut judge = judge(&[Well, Silent], 5_000);
        let starts = [start(1, 1), start(2, boot)];
        judge.observe(
            judge.now + pause,
            judge.limits,
            &starts,
            [1, 2].into(),
            SelfReport::FIT,
        );
        assert_eq!(judge.verdicts()[&starts[1]], Unknown, "start {boot}");
    }
}

#[test]
fn reports_have_a_fixed_encoding() {
    let report = SelfReport {
        writing: Duration::from_secs(1),
        slowest: Duration::from_secs(2),
        renewed: Some(Duration::from_nanos(3)),
    };
    assert_eq!(postcard::to_vec(&report).unwrap(), [1, 0, 2, 0, 1, 0, 3]);
}

/// Each call has a single attempt, which is worse than on the real network.
#[test]
fn an_hour_at_5_percent_loss_makes_no_node_unfit() {
    let limits = Limits::new(1_250, 1_250);
    let begun = Instant::now();
    let starts = [1, 2, 3].map(|node| start(node, 1));
    let mut chance = SplitMix64(29);
    let mut is_answered = || (0..2).all(|_| chance.below(100) >= 5);
    let mut judge = Judge::new(1, limits, begun);
    let mut renewed = [begun; 2];
    let mut lost = 0;
    let step = limits.interval();
    assert_eq!(step, limits.renewal / REHEARSALS, "one step for both");
    for now in (0..19_200).map(|steps| begun + step * steps) {
        judge.observe(now, limits, &starts, [1, 2, 3].into(), SelfReport::FIT);
        let verdicts = judge.verdicts();
        assert!(
            verdicts.values().all(|verdict| *verdict != LeaseLapsed),
            "after {:?}",
            now - begun
        );
        for (node, renewed) in (2..).zip(&mut renewed) {
            if is_answered() {
                let renewed = Some(now - *renewed);
                judge.handle_report(
                    node,
                    Exchange::instant(now),
                    SelfReport {
                        renewed,
                        ..SelfReport::FIT
                    },
                );
            } else {
                lost += 1;
            }
            if now - *renewed > step && is_answered() {
                *renewed = now;
            }
        }
    }
    assert!(lost > 3_000, "only {lost} reports were lost");
}
