//! Failures and repairs against a map that lags.

use std::assert_matches;

use rivven_partition::{PartitionState, TopicId};

use super::*;
use crate::duty::machine::tests::cluster;

const KEY: PartitionKey = (TopicId(0), 0);

fn reconcile(conditions: &mut Conditions, state: &PartitionState) -> Vec<ReplicaCommand> {
    let me = state.map().node(1).unwrap().registration.start();
    conditions.reconcile(state.map(), me, 0).0
}

fn repair(conditions: &mut Conditions) {
    conditions.repair(KEY, conditions.failed()[&KEY].serial);
}

#[test]
fn a_failure_ends_only_after_the_map_has_shown_it_and_its_repair() {
    let (mut state, _) = cluster(1);
    let mut conditions = Conditions::default();
    let before = conditions.flags(KEY);
    conditions.fail(KEY, FailureCause::Panic, "");
    let lost = reconcile(&mut conditions, &state);
    // The lost proposal could still take effect, and let a successor start while this process acts again.
    repair(&mut conditions);
    assert_eq!(reconcile(&mut conditions, &state), lost);
    for _ in ["fail", "repaired"] {
        assert!(conditions.flags(KEY).has_failed());
        let command = reconcile(&mut conditions, &state).remove(0);
        state.apply_replicas(state.generation() + 1, command).unwrap();
    }
    assert_eq!(reconcile(&mut conditions, &state), []);
    assert!(conditions.is_idle() && before.has_failed() && !conditions.flags(KEY).has_failed());
}

#[test]
fn a_report_of_the_program_outlasts_a_later_panic_and_an_earlier_repair() {
    let (state, _) = cluster(1);
    let mut conditions = Conditions::default();
    conditions.fail(KEY, FailureCause::Reported, "damaged");
    let serial = conditions.failed()[&KEY].serial;
    conditions.fail(KEY, FailureCause::Panic, "no file");
    conditions.fail((TopicId(9), 0), FailureCause::Reported, "not held");
    conditions.repair(KEY, serial);
    reconcile(&mut conditions, &state);
    let failed = conditions.failed().values();
    let failed: Vec<_> = failed.map(|failed| (failed.cause, &*failed.reason)).collect();
    assert_eq!(failed, [(FailureCause::Reported, "damaged")]);
}

#[test]
fn a_replica_is_suspended_from_level_10_on_until_its_data_is_in_doubt() {
    let (mut state, _) = cluster(1);
    let mut conditions = Conditions::default();
    conditions.fail(KEY, FailureCause::Suspended, "");
    let commands = reconcile(&mut conditions, &state);
    assert_matches!(commands[..], [ReplicaCommand::Fail { .. }]);
    let level_10 = rivven_partition::PartitionCommand::RequireMajorities;
    state.apply(state.generation() + 1, level_10).unwrap();
    // The replica is then the last one with all data.
    for node in [2, 3] {
        let command = ReplicaCommand::Fail {
            start: state.map().node(node).unwrap().registration.start(),
            at_ms: 0,
            replicas: vec![(
                KEY.0,
                KEY.1,
                state.map().partition_of(KEY.0, KEY.1).unwrap().leader_epoch(),
            )],
        };
        state.apply_replicas(state.generation() + 1, command).unwrap();
    }
    let mut is_suspended = |conditions: &mut Conditions| {
        for command in reconcile(conditions, &state) {
            state.apply_replicas(state.generation() + 1, command).unwrap();
        }
        state
            .map()
            .partition_of(KEY.0, KEY.1)
            .unwrap()
            .suspended()
            .eq([1])
    };
    assert!(is_suspended(&mut conditions));
    conditions.give_up_data(KEY, conditions.failed()[&KEY].serial);
    conditions.fail(KEY, FailureCause::Hang, "");
    assert!(!is_suspended(&mut conditions));
}
