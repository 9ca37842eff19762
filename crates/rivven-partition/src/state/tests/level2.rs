//! Effects that begin with level 2 of the feature `rivven`, and the snapshot format that stores them.

use super::*;
use crate::{
    InSyncReport, LEADER_LEASE_MS, MAX_LEADER_LEASE_MS, SettingError, Start,
    node::level2::{LeaderLease, Level2},
};

fn begin(state: &mut PartitionState) {
    let minimum_ms = 375;
    let settled = None;
    apply(state, PartitionCommand::SetLeaderLease { minimum_ms, settled });
}

fn configure(topic: Option<TopicId>, key: &str, value: &str) -> PartitionCommand {
    let changes = [(key.to_owned(), Some(value.to_owned()))].into();
    PartitionCommand::Configure { topic, changes }
}

fn start(state: &PartitionState, node: NodeId) -> Start {
    state.map().node(node).unwrap().registration.start()
}

/// Report of the leader, node 1, about partition 0.
fn report(state: &PartitionState, in_sync: &[NodeId]) -> PartitionCommand {
    let partition = state.map().partition("orders", 0).unwrap();
    let leader = start(state, 1);
    PartitionCommand::ReportInSync {
        leader,
        starts: in_sync.iter().map(|node| start(state, *node)).collect(),
        reports: vec![InSyncReport {
            topic: TopicId(0),
            partition: 0,
            leader_epoch: partition.leader_epoch(),
            partition_epoch: partition.partition_epoch(),
            in_sync: in_sync.to_vec(),
        }],
    }
}

fn eligible(state: &PartitionState) -> Vec<NodeId> {
    state.map().partition("orders", 0).unwrap().eligible().collect()
}

/// State with two in-sync replicas required, before level 2.
fn two_required() -> PartitionState {
    let mut state = one_partition();
    apply(&mut state, configure(None, "in-sync", "reported"));
    apply(
        &mut state,
        configure(Some(TopicId(0)), "min-in-sync-replicas", "2"),
    );
    state
}

#[test]
fn before_level_2_commands_have_the_effects_of_earlier_releases() {
    let mut state = two_required();
    let error = refused(&mut state, configure(None, "leader-lease-ms", "5000"));
    let key = "leader-lease-ms".to_owned();
    assert_eq!(error, SettingError::UnknownKey { key }.into());
    let claim = PartitionCommand::KeepsMinimum(start(&state, 1));
    apply(&mut state, claim);
    let alone = report(&state, &[1]);
    apply(&mut state, alone);
    assert_eq!(eligible(&state), []);
    assert_eq!(state.map().leader_lease_ms(), LEADER_LEASE_MS);
    assert_eq!(state.map().longest_leader_lease_ms(), LEADER_LEASE_MS);
    // Version 0 lacks the absent lease and the three empty lists of conditions.
    let bytes = postcard::to_vec(&state).unwrap();
    let mut first = bytes.strip_suffix(&[0; 4]).unwrap().to_vec();
    first[0] = 0;
    assert_eq!(postcard::from_bytes::<PartitionState>(&first).unwrap(), state);
}

#[test]
fn replicas_are_eligible_until_the_minimum_is_reached_again() {
    let mut state = two_required();
    begin(&mut state);
    let check = |state: &mut PartitionState, in_sync: &[NodeId], expected: &[NodeId]| {
        let command = report(state, in_sync);
        apply(state, command);
        assert_eq!(eligible(state), expected, "{in_sync:?}");
    };
    check(&mut state, &[1], &[]);
    check(&mut state, &[1, 2, 3], &[]);
    let claim = PartitionCommand::KeepsMinimum(start(&state, 1));
    apply(&mut state, claim);
    check(&mut state, &[1, 2], &[]);
    check(&mut state, &[1], &[2]);
    check(&mut state, &[1, 3], &[]);
    check(&mut state, &[1], &[3]);
    // With a lower minimum, the leader acknowledges without them.
    apply(
        &mut state,
        configure(Some(TopicId(0)), "min-in-sync-replicas", "1"),
    );
    apply(
        &mut state,
        configure(Some(TopicId(0)), "min-in-sync-replicas", "2"),
    );
    assert_eq!(eligible(&state), []);
}

#[test]
fn a_snapshot_contains_the_lease_and_eligible_replicas() {
    let mut state = two_required();
    begin(&mut state);
    let claim = PartitionCommand::KeepsMinimum(start(&state, 1));
    apply(&mut state, claim);
    let alone = report(&state, &[1]);
    apply(&mut state, alone);
    let bytes = postcard::to_vec(&state).unwrap();
    let restored: PartitionState = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(restored, state);
    assert_eq!(eligible(&restored), [2, 3]);
    let lease = LeaderLease {
        minimum_ms: 375,
        longest_ms: LEADER_LEASE_MS,
        changed: restored.map().leader_lease().unwrap().changed,
    };
    assert_eq!(restored.map().leader_lease(), Some(lease));
    assert_eq!(bytes[0], 2, "format version");
    // One node that keeps the minimum: its id, then its start. One partition: topic 0, number 0, replicas 2 and 3.
    // No conditions.
    let kept = postcard::to_vec(&start(&state, 1)).unwrap();
    let end = [&[1, 1], &kept[..], &[1, 0, 0, 0b110], &[0; 3]].concat();
    assert!(bytes.ends_with(&end), "{bytes:?}");
    // Version 1 lacks the conditions, and the byte that announces the lease.
    let mut earlier = bytes[..bytes.len() - 3].to_vec();
    let tail_len = postcard::to_vec(state.map.level2.as_ref().unwrap())
        .unwrap()
        .len()
        + 4;
    assert_eq!(earlier.remove(earlier.len() - tail_len - 1), 1);
    earlier[0] = 1;
    assert_eq!(postcard::from_bytes::<PartitionState>(&earlier).unwrap(), state);
    for len in 0..bytes.len() {
        assert!(
            postcard::from_bytes::<PartitionState>(&bytes[..len]).is_err(),
            "cut at {len}"
        );
    }
}

#[test]
fn a_snapshot_with_a_damaged_lease_is_refused() {
    let mut state = two_required();
    begin(&mut state);
    let claim = PartitionCommand::KeepsMinimum(start(&state, 1));
    apply(&mut state, claim);
    let is_read = |edit: fn(&mut Level2)| {
        let mut edited = state.clone();
        edit(Arc::make_mut(edited.map.level2.as_mut().unwrap()));
        let bytes = postcard::to_vec(&edited).unwrap();
        postcard::from_bytes::<PartitionState>(&bytes).is_ok()
    };
    assert!(is_read(|level2| level2.lease.longest_ms = level2.lease.minimum_ms));
    // A successor would not wait for the end of the current lease.
    assert!(!is_read(
        |level2| level2.lease.longest_ms = level2.lease.minimum_ms - 1
    ));
    assert!(!is_read(
        |level2| level2.lease.longest_ms = MAX_LEADER_LEASE_MS + 1
    ));
    assert!(!is_read(|level2| level2.lease.minimum_ms = 0));
    assert!(!is_read(|level2| level2.lease.changed = u64::MAX));
    assert!(!is_read(|level2| level2
        .keeps_minimum
        .get_mut(&1)
        .unwrap()
        .node = 2));
}
