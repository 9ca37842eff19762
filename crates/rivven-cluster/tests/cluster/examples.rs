//! The examples, run as tests. `cargo xtask ci` runs `counter`, which starts processes of its own.

#[path = "../../examples/calls.rs"]
mod calls;
#[path = "../../examples/lock.rs"]
mod lock;
#[path = "../../examples/broker/main.rs"]
mod replicated_log;
#[path = "../../examples/singleton.rs"]
mod singleton;

use rivven_cluster::{LeaderEpoch, TopicId};

#[test]
fn a_broker_loses_no_acknowledged_record_with_its_leader() {
    replicated_log::main().unwrap();
}

#[test]
fn calls_reach_the_other_node() {
    calls::main().unwrap();
}

#[test]
fn a_lock_lets_one_program_write_at_a_time() {
    lock::main().unwrap();
}

#[test]
fn a_singleton_moves_when_its_node_dies() {
    singleton::main().unwrap();
}

#[tokio::test]
async fn a_follower_of_the_broker_catches_up_in_pieces_and_drops_only_what_diverges() {
    let dir = tempfile::tempdir().unwrap();
    let logs = replicated_log::broker::Broker::new(dir.path().into()).logs;
    let key = |partition| (TopicId(0), partition);
    let (mut leader, mut follower) = (logs.lock(key(0)).await.unwrap(), logs.lock(key(1)).await.unwrap());
    let records = |text: &str, count| vec![text.repeat(100_000); count];
    for log in [&mut leader, &mut follower] {
        log.write(LeaderEpoch(1), 0, records("a", 4)).unwrap();
    }
    follower.write(LeaderEpoch(2), 4, records("b", 2)).unwrap();
    leader.write(LeaderEpoch(3), 4, records("c", 7)).unwrap();
    let mut sent = Vec::new();
    let mut reached = follower.copy(LeaderEpoch(3), leader.end(), Vec::new()).unwrap();
    while reached != leader.end() && sent.len() < 10 {
        let after = leader.common(reached);
        sent.push(leader.piece(after).len());
        reached = follower.copy(LeaderEpoch(3), after, leader.piece(after)).unwrap();
    }
    assert_eq!(sent, [3, 3, 1]);
    assert!(follower.records == leader.records && follower.is_replaced(LeaderEpoch(2)));
    drop(follower);
    logs.reopen(key(1), true).await.unwrap();
    std::fs::write(dir.path().join("0-1"), []).unwrap();
    assert!(
        logs.reopen(key(1), true).await.is_err(),
        "the last copy has lost records"
    );
}
