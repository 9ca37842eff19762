//! Lease reads: they save a round trip, and a leader that was replaced never returns stale data.

use std::time::Duration;

use rivven_raft::{
    Consistency, Fabric, RaftBuilder, RaftNode,
    keys::{KvCommand, KvStore},
};
use rivven_transport::LinkProfile;
use tokio::time::{Instant, sleep};

use crate::common::*;

fn builder(fabric: &Fabric, node_id: u64, seed: u64) -> RaftBuilder<KvStore> {
    RaftNode::builder(config(node_id, 3))
        .fabric(fabric)
        .seed(seed * 10 + node_id)
        .state_machine(KvStore::new())
}

/// Measures the time of a read while every frame takes 10 ms.
async fn time_of_read(node: &Node, consistency: Consistency) -> Duration {
    let begin = Instant::now();
    node.read(consistency, KvStore::len).await.unwrap();
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_lease_read_saves_the_round_to_a_quorum_and_only_where_it_is_on() {
    for on in [true, false] {
        let fabric = Fabric::new();
        let nodes = start_three(|id| {
            let builder = builder(&fabric, id, 1);
            if on { builder.lease_reads() } else { builder }
        })
        .await;
        let leader = agreed_leader(&nodes).await;
        put(&nodes[0], "a", "1").await;
        fabric.network().default_link(LinkProfile {
            delay: Duration::from_millis(10),
            ..LinkProfile::default()
        });
        sleep(Duration::from_secs(1)).await;
        let leader = node(&nodes, leader);
        let round = time_of_read(leader, Consistency::Linearizable).await;
        assert!(round >= Duration::from_millis(20), "{round:?}");
        let lease = time_of_read(leader, Consistency::Lease).await;
        assert_eq!(lease < Duration::from_millis(1), on, "{lease:?}");
        // On a follower the read takes one round trip to the leader.
        let follower = nodes
            .iter()
            .find(|node| node.status().node_id != leader.status().node_id);
        let lease = time_of_read(follower.unwrap(), Consistency::Lease).await;
        let round = time_of_read(follower.unwrap(), Consistency::Linearizable).await;
        assert_eq!(lease < round, on, "{lease:?} {round:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_started_votes_only_when_a_lease_from_before_has_run_out() {
    let fabric = Fabric::new();
    let mut nodes = start_three(|id| builder(&fabric, id, 1).lease_reads()).await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    // One follower receives the leader's last heartbeat and then restarts; the other has been isolated for a
    // while.
    isolate(&fabric, others[0], &[leader, others[1]]);
    sleep(Duration::from_secs(1)).await;
    put(node(&nodes, leader), "a", "2").await;
    nodes.retain(|node| node.status().node_id != others[1]);
    isolate(&fabric, leader, &others);
    fabric.network().heal_link(others[0], others[1]);
    fabric.network().heal_link(others[1], others[0]);
    let restarted = Instant::now();
    nodes.push(
        builder(&fabric, others[1], 2)
            .lease_reads()
            .start()
            .await
            .unwrap(),
    );
    // No other node may lead while the old leader may still hold its lease.
    while restarted.elapsed() < Duration::from_millis(120) {
        let leaders = nodes.iter().filter(|node| {
            let status = node.status();
            status.node_id != leader && status.leader == Some(status.node_id)
        });
        assert_eq!(leaders.count(), 0, "{:?}", restarted.elapsed());
        sleep(Duration::from_millis(1)).await;
    }
}

/// Delays the followers' answers to the old leader until they have elected another one. Both answers are for
/// the same entry, and the old leader learns of its commit between the two.
#[tokio::test(start_paused = true)]
async fn an_answer_that_was_long_on_its_way_confirms_no_leader() {
    for consistency in [Consistency::Linearizable, Consistency::Lease] {
        let fabric = Fabric::new();
        let nodes = start_three(|id| builder(&fabric, id, 1).lease_reads()).await;
        let leader = agreed_leader(&nodes).await;
        let old = node(&nodes, leader);
        let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        put(old, "a", "before").await;
        sleep(Duration::from_secs(1)).await;
        for (other, delay) in others.iter().zip([900, 920]) {
            let delay = Duration::from_millis(delay);
            let profile = LinkProfile {
                delay,
                ..LinkProfile::default()
            };
            fabric.network().link(*other, leader, profile);
        }
        let begin = Instant::now();
        let last_word = old.propose(KvCommand::put("b", "1"));
        let others_go_on = async {
            sleep(Duration::from_millis(5)).await;
            for other in &others {
                fabric.network().cut(leader, *other);
            }
            let other = node(&nodes, others[0]);
            while other.status().leader.is_none_or(|now| now == leader) {
                sleep(Duration::from_millis(5)).await;
            }
            put(other, "a", "after").await;
            assert!(
                begin.elapsed() < Duration::from_millis(850),
                "{:?}",
                begin.elapsed()
            );
            let reads = (0..300).map(|number| async move {
                sleep(Duration::from_millis(number * 5)).await;
                let within = Duration::from_millis(200);
                old.read_within(consistency, within, |kv| value(kv, "a")).await
            });
            for read in futures_util::future::join_all(reads).await.into_iter().flatten() {
                assert_eq!(read.value.as_deref(), Some("after"), "{consistency:?}");
            }
        };
        let (done, ()) = tokio::join!(last_word, others_go_on);
        done.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_wait_at_the_same_time_share_their_rounds() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    fabric.network().default_link(LinkProfile {
        delay: Duration::from_millis(5),
        ..LinkProfile::default()
    });
    for node in &nodes {
        let before = fabric.network().stats();
        let reads = (0..200).map(|_| node.read(Consistency::Linearizable, KvStore::len));
        for read in futures_util::future::join_all(reads).await {
            assert_eq!(read.unwrap().value, 1);
        }
        let after = fabric.network().stats();
        let messages = after.sent - before.sent;
        assert!(
            messages < 60,
            "node {} of leader {leader}: {messages}",
            node.status().node_id
        );
    }
}
