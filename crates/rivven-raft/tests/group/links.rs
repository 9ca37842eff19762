//! Long, thin and partly cut links: the group is slow, but it serves.

use std::time::Duration;

use rivven_raft::{
    Consistency, Fabric, NodeId, RaftBuilder, RaftConfig, RaftNode,
    keys::{KvCommand, KvStore},
    sessions::ProposeOptions,
};
use rivven_transport::LinkProfile;
use tokio::time::{Instant, sleep};

use crate::common::*;

/// Start of the election timeout and heartbeat interval in ms, as in the profiles of a cluster.
type Profile = (u64, u64);
const LOCAL: Profile = (150, 50);
const LAN: Profile = (500, 100);
const WAN: Profile = (2_000, 400);

fn builder(
    fabric: &Fabric,
    (node_id, voters): (NodeId, u64),
    (min, heartbeat): Profile,
) -> RaftBuilder<KvStore> {
    let config = RaftConfig {
        election_timeout_ms: min..2 * min,
        heartbeat_interval_ms: heartbeat,
        ..config(node_id, voters)
    };
    let builder = RaftNode::builder(config).fabric(fabric).seed(node_id);
    builder.state_machine(KvStore::new())
}

async fn start_group(fabric: &Fabric, voters: u64, profile: Profile) -> (Vec<Node>, NodeId) {
    let mut nodes = Vec::new();
    for id in 1..=voters {
        nodes.push(builder(fabric, (id, voters), profile).start().await.unwrap());
    }
    let leader = agreed_leader(&nodes).await;
    put(node(&nodes, leader), "a", "0").await;
    (nodes, leader)
}

fn link(round_trip_ms: u64, bandwidth: Option<u64>) -> LinkProfile {
    LinkProfile {
        delay: Duration::from_millis(round_trip_ms / 2),
        bandwidth,
        ..LinkProfile::default()
    }
}

fn others(voters: u64, leader: NodeId) -> Vec<NodeId> {
    (1..=voters).filter(|id| *id != leader).collect()
}

#[tokio::test(start_paused = true)]
async fn round_trips_longer_than_the_heartbeat_interval_allow_elections_writes_and_reads() {
    for (profile, round_trip_ms) in [(LOCAL, 80), (LAN, 150), (LAN, 300), (WAN, 600)] {
        let fabric = Fabric::new();
        fabric.network().default_link(link(round_trip_ms, None));
        let (mut nodes, leader) = start_group(&fabric, 3, profile).await;
        let term = nodes[0].status().term;
        for number in 0..6 {
            let value = number.to_string();
            put(&nodes[number % 3], "a", &value).await;
            assert_eq!(get(&nodes[(number + 1) % 3], "a").await, Some(value));
            sleep(Duration::from_millis(37 * number as u64)).await;
        }
        assert_eq!(nodes[0].status().term, term, "{profile:?} at {round_trip_ms} ms");
        isolate(&fabric, leader, &[1, 2, 3]);
        nodes.retain(|node| node.status().node_id != leader);
        until("another leader", async || {
            nodes[0].status().leader.is_some_and(|new| new != leader)
        })
        .await;
        put(&nodes[0], "a", "last").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_command_crosses_a_thin_link_once_and_the_leader_stays() {
    let fabric = Fabric::new();
    let (nodes, leader) = start_group(&fabric, 3, LAN).await;
    let term = nodes[0].status().term;
    fabric.network().default_link(link(20, Some(20_000)));
    let large = KvCommand::put("large", vec![7; 100_000]);
    let within = ProposeOptions::within(Duration::from_secs(6));
    node(&nodes, leader).propose_with(large, within).await.unwrap();
    put(&nodes[0], "a", "1").await;
    assert_eq!(nodes[0].status().term, term);
}

#[tokio::test(start_paused = true)]
async fn a_follower_catches_up_at_the_rate_of_its_link_also_under_a_new_leader() {
    const RATE: u64 = 50_000;
    for new_leader in [false, true] {
        let fabric = Fabric::new();
        let (nodes, leader) = start_group(&fabric, 3, LAN).await;
        let [behind, other] = others(3, leader).try_into().unwrap();
        let value = "v".repeat(8_000);
        for number in 0..130 {
            if number == 100 {
                isolate(&fabric, behind, &[1, 2, 3]);
            }
            put(node(&nodes, leader), "a", &value).await;
        }
        if new_leader {
            node(&nodes, leader).transfer_leader(other).await.unwrap();
        }
        fabric.network().default_link(link(60, Some(RATE)));
        fabric.network().heal();
        let begun = Instant::now();
        let last = node(&nodes, leader).status().last_log_index;
        while node(&nodes, behind).status().last_log_index < last {
            // Transmitting the missing 240 kB takes 4.8 s. The rest allows for the retry after the cut, and the search.
            assert!(
                begun.elapsed() < Duration::from_millis(7_000),
                "new leader: {new_leader}"
            );
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_releases_its_followers() {
    // Either the leader reaches one follower, which the majority needs; or it reaches all and hears none.
    for deaf in [false, true] {
        let fabric = Fabric::new();
        let (nodes, leader) = start_group(&fabric, 5, LAN).await;
        let [held, two, three, dead] = others(5, leader).try_into().unwrap();
        node(&nodes, dead).kill().await;
        if deaf {
            for follower in [held, two, three] {
                fabric.network().cut(follower, leader);
            }
        } else {
            isolate(&fabric, leader, &[two, three]);
        }
        let begun = Instant::now();
        let is_replaced = async || {
            node(&nodes, held)
                .status()
                .leader
                .is_some_and(|new| new != leader)
        };
        until("another leader", is_replaced).await;
        put(node(&nodes, held), "a", "1").await;
        assert!(
            begun.elapsed() < Duration::from_secs(3),
            "deaf: {deaf}, {:?}",
            begun.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_read_relies_on_the_leases_of_the_followers_and_not_on_that_of_the_leader() {
    for followers_grant in [true, false] {
        let fabric = Fabric::new();
        let nodes = start_three(|id| match id {
            1 => builder(&fabric, (id, 3), (2_000, 50)).lease_reads(),
            _ if followers_grant => builder(&fabric, (id, 3), LOCAL).lease_reads(),
            _ => builder(&fabric, (id, 3), LOCAL),
        })
        .await;
        sleep(Duration::from_secs(3)).await;
        nodes[0].transfer_leader(1).await.unwrap();
        put(&nodes[0], "a", "old").await;
        sleep(Duration::from_secs(1)).await;
        isolate(&fabric, 1, &[2, 3]);
        let read =
            || nodes[0].read_within(Consistency::Lease, Duration::from_millis(10), |kv| value(kv, "a"));
        assert_eq!(read().await.is_ok(), followers_grant);
        until("another leader", async || {
            nodes[1].status().leader.is_some_and(|new| new != 1)
        })
        .await;
        put(&nodes[1], "a", "new").await;
        assert!(read().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_that_arrive_during_a_round_share_the_next_and_wait_only_briefly() {
    let fabric = Fabric::new();
    let (nodes, leader) = start_group(&fabric, 3, LAN).await;
    let write_each_ms = async |round_trip_ms| {
        fabric.network().default_link(link(round_trip_ms, None));
        let write = async |ms| {
            sleep(Duration::from_millis(ms)).await;
            let begun = Instant::now();
            put(node(&nodes, leader), "a", "1").await;
            begun.elapsed().as_millis()
        };
        let before = fabric.network().stats().sent;
        let times = futures_util::future::join_all((0..200).map(write)).await;
        (
            fabric.network().stats().sent - before,
            times.into_iter().max().unwrap(),
        )
    };
    // A round for each proposal would take 800 messages.
    let (sent, _) = write_each_ms(6).await;
    assert!(sent < 400, "{sent}");
    let (_, longest_ms) = write_each_ms(30).await;
    assert!(longest_ms < 45, "{longest_ms}");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_loses_its_connection_to_the_leader_counts_as_interrupted() {
    let fabric = Fabric::new();
    fabric.network().default_link(link(20, None));
    let (nodes, leader) = start_group(&fabric, 3, LAN).await;
    let follower = node(&nodes, others(3, leader)[0]);
    let cut = async {
        sleep(Duration::from_millis(15)).await;
        fabric.network().cut(leader, follower.status().node_id);
    };
    let (written, ()) = tokio::join!(follower.propose(KvCommand::put("a", "1")), cut);
    let writes = follower.outcomes().writes;
    assert_eq!((writes.interrupted, writes.failed), (1, 1), "{written:?}");
}
