//! Elections: when a leader is replaced, how fast, and when it is not.

use std::time::Duration;

use rivven_raft::{
    Fabric, Outcome, RaftConfig, RaftNode, Role,
    keys::{KvCommand, KvStore},
    sessions::ProposeOptions,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::common::*;

/// Measures the time from killing or isolating the leader until another node has committed a write.
async fn time_without_a_leader(lease_reads: bool, killed: bool) -> Duration {
    let fabric = Fabric::new();
    let mut nodes = start_three(|id| {
        let builder = in_memory(&fabric, id, 3);
        if lease_reads {
            builder.lease_reads()
        } else {
            builder
        }
    })
    .await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    sleep(Duration::from_secs(10)).await;
    let begin = Instant::now();
    if killed {
        node(&nodes, leader).kill().await;
    } else {
        isolate(&fabric, leader, &[1, 2, 3]);
    }
    nodes.retain(|node| node.status().node_id != leader);
    put(&nodes[0], "a", "2").await;
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_leaders_process_is_noticed_long_before_the_election_timeout() {
    let noticed = time_without_a_leader(false, true).await;
    assert!(noticed <= Duration::from_millis(100), "{noticed:?}");
}

#[tokio::test(start_paused = true)]
async fn silence_alone_is_not_taken_for_the_end_of_a_process() {
    let noticed = time_without_a_leader(false, false).await;
    assert!(noticed >= Duration::from_millis(100), "{noticed:?}");
    assert!(noticed <= Duration::from_millis(600), "{noticed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_not_cut_short_by_a_hint() {
    let noticed = time_without_a_leader(true, true).await;
    assert!(noticed >= Duration::from_millis(100), "{noticed:?}");
}

/// Kills the leader and measures the time until another node has committed a write.
async fn time_to_replace(nodes: &mut Vec<Node>) -> Duration {
    let leader = agreed_leader(nodes).await;
    let begin = Instant::now();
    node(nodes, leader).kill().await;
    nodes.retain(|node| node.status().node_id != leader);
    put(&nodes[0], "a", "1").await;
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_refused_connection_at_a_single_voter_causes_no_election() {
    let fabric = Fabric::new();
    let mut nodes = group(&fabric, 5).await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    sleep(Duration::from_secs(10)).await;
    // The other voters do not see the closed port, only that the leader is silent.
    let deaf: Vec<u64> = (1..=5).filter(|id| *id != leader).skip(1).collect();
    isolate(&fabric, leader, &deaf);
    let noticed = time_to_replace(&mut nodes).await;
    assert!(noticed >= Duration::from_millis(100), "{noticed:?}");
}

#[tokio::test(start_paused = true)]
async fn elections_by_hints_have_pauses_between_them() {
    let fabric = Fabric::new();
    let mut nodes = group(&fabric, 7).await;
    put(&nodes[0], "a", "1").await;
    sleep(Duration::from_secs(10)).await;
    let first = time_to_replace(&mut nodes).await;
    assert!(first <= Duration::from_millis(100), "{first:?}");
    // A host that wrongly refuses connections must not cause election after election.
    let at_once = time_to_replace(&mut nodes).await;
    assert!(at_once >= Duration::from_millis(100), "{at_once:?}");
    sleep(Duration::from_secs(6)).await;
    let later = time_to_replace(&mut nodes).await;
    assert!(later <= Duration::from_millis(100), "{later:?}");
}

#[tokio::test(start_paused = true)]
async fn the_death_of_a_follower_causes_no_election() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let term = nodes[0].status().term;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    node(&nodes, follower).kill().await;
    sleep(Duration::from_secs(20)).await;
    put(node(&nodes, leader), "a", "1").await;
    assert_eq!(node(&nodes, leader).status().term, term);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_refuses_proposals_once_its_lease_has_run_out() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    isolate(&fabric, leader, &[1, 2, 3]);
    sleep(Duration::from_millis(300)).await;
    let before = node(&nodes, leader).status().last_log_index;
    let options = ProposeOptions::within(Duration::from_millis(500));
    let refused = node(&nodes, leader)
        .propose_with(KvCommand::put("a", "1"), options)
        .await;
    let refused = refused.unwrap_err();
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("no-leader", Outcome::NotDone)
    );
    assert_eq!(
        node(&nodes, leader).status().last_log_index,
        before,
        "nothing is written"
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_lost_its_quorum_does_not_say_that_it_leads() {
    let mut replaced = 0;
    let seeds = rounds(2, 10);
    for seed in 0..seeds {
        println!("seed {seed}");
        let fabric = Fabric::new();
        let nodes = start_three(|id| in_memory(&fabric, id, 3).seed(seed * 10 + id)).await;
        let leader = agreed_leader(&nodes).await;
        let old = node(&nodes, leader);
        put(old, "a", "1").await;
        let mut watch = old.watch();
        isolate(&fabric, leader, &[1, 2, 3]);
        let cut = Instant::now();
        let told = async {
            while watch.changed().await.leader.is_some() {}
            cut.elapsed()
        };
        let never_two = async {
            while cut.elapsed() < Duration::from_secs(2) {
                let leads = |node: &&Node| node.status().role == Role::Leader;
                assert!(nodes.iter().filter(leads).count() <= 1, "{:?}", cut.elapsed());
                sleep(Duration::from_millis(1)).await;
            }
        };
        let (told, ()) = tokio::join!(told, never_two);
        // Later than one lost heartbeat, but before another node can become leader.
        let expected = Duration::from_millis(100)..=Duration::from_millis(180);
        assert!(expected.contains(&told), "{told:?}");
        let status = old.status();
        assert_eq!((status.leader, status.role), (None, Role::Follower));
        let waited = old.wait_for_leader(Duration::from_millis(100)).await;
        assert_eq!(waited.unwrap_err().code(), "no-leader");
        fabric.network().heal();
        replaced += u64::from(agreed_leader(&nodes).await != leader);
    }
    assert!(replaced + 1 >= seeds, "only {replaced} leaders were replaced");
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_quorum_comes_back_in_time_says_so() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let old = node(&nodes, leader);
    let term = old.status().term;
    // Messages to the leader are lost. The others still follow it, but it cannot confirm its quorum.
    for other in (1..=3).filter(|id| *id != leader) {
        fabric.network().cut(other, leader);
    }
    sleep(Duration::from_millis(500)).await;
    assert_eq!(old.status().leader, None);
    fabric.network().heal();
    assert_eq!(agreed_leader(&nodes).await, leader);
    assert_eq!(old.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn a_single_node_remains_leader() {
    let fabric = Fabric::new();
    let node = start(&fabric, 1, 1).await;
    node.wait_for_leader(WAIT).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(node.status().role, Role::Leader);
}

/// Runs on real threads, on which the task of a core may run later than the tasks that read its metrics.
#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn the_terms_before_a_restart_do_not_delay_the_next_election() {
    let restart_often = || async {
        let root = tempfile::tempdir().unwrap();
        for restarts in 0..rounds(20, 60) {
            // A single voter elects itself at once, unless it pauses for a part of the election timeout.
            let config = RaftConfig {
                election_timeout_ms: 150_000..300_000,
                ..config(1, 1)
            };
            let builder = RaftNode::builder(config).fabric(&Fabric::new());
            let builder = builder.data_dir(open(root.path(), 1));
            let node = builder.state_machine(KvStore::new()).start().await.unwrap();
            assert!(node.status().term >= restarts, "{:?}", node.status());
            node.wait_for_leader(WAIT).await.unwrap();
            node.shutdown().await;
        }
    };
    let nodes: JoinSet<()> = (0..8).map(|_| restart_often()).collect();
    nodes.join_all().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_waits_for_a_target_that_lags() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let target = (1..=3).find(|id| *id != leader).unwrap();
    isolate(&fabric, target, &[1, 2, 3]);
    for i in 0..500 {
        put(node(&nodes, leader), "k", &i.to_string()).await;
    }
    let leading = node(&nodes, leader);
    let term = node(&nodes, leader).status().term;
    let heals = async {
        sleep(Duration::from_secs(1)).await;
        // No other node can write meanwhile, so the leader must keep its lease during the transfer.
        put(leading, "k", "meanwhile").await;
        assert_eq!(leading.status().term, term);
        fabric.network().heal();
    };
    let (moved, ()) = tokio::join!(leading.transfer_leader(target), heals);
    moved.unwrap();
    assert_eq!(agreed_leader(&nodes).await, target);
    assert_eq!(get(&nodes[0], "k").await.as_deref(), Some("meanwhile"));
}

#[tokio::test(start_paused = true)]
async fn a_target_that_never_catches_up_leaves_the_leader_in_place() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let target = (1..=3).find(|id| *id != leader).unwrap();
    isolate(&fabric, target, &[1, 2, 3]);
    put(node(&nodes, leader), "k", "1").await;
    let failed = node(&nodes, leader).transfer_leader(target).await.unwrap_err();
    assert_eq!(failed.code(), "transfer-timeout");
    put(node(&nodes, leader), "k", "2").await;
    assert_eq!(node(&nodes, leader).status().leader, Some(leader));
}
