//! Dead nodes, cut links, and links that are only bad.

use std::time::Duration;

use cluster_rig::{Rig, link};
use futures_util::future::join_all;
use rivven_cluster::{
    HealthState, NodeId,
    monitoring::ProblemKind,
    transport::{LinkProfile, methods},
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::operator::{NAMED_WITHIN, Operator as _, healthy_cluster, mentions};

methods! {
    FetchKeys = 0x0301, "gossip.keys.fetch", Control, 0 => 0, () => ();
    OfferKeys = 0x0302, "gossip.keys.offer", Control, 0 => 0, () => ();
}

/// Provokes and resolves `member-unreachable`, `election`, `no-quorum`, `partitions-under-replicated`.
#[tokio::test(start_paused = true)]
async fn dead_nodes_are_one_finding() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 1).await;
    rig.kill(1).await;
    rig.until(2, |health| mentions(health, ProblemKind::Election))
        .await;
    rig.until(2, |health| {
        mentions(health, ProblemKind::PartitionsUnderReplicated)
    })
    .await;
    assert_eq!(rig.finds(2, ProblemKind::MemberUnreachable).await.nodes, [1]);
    rig.kill(3).await;
    assert_eq!(rig.finds(2, ProblemKind::NoQuorum).await.nodes, [1, 3]);
    rig.boot(1).await;
    rig.boot(3).await;
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn every_node_names_every_cut_link() {
    // Node 4 is a learner.
    let mut rig = healthy_cluster(3).await;
    rig.boot(4).await;
    rig.healthy().await;
    rig.topic(3, 1).await;
    for (from, to) in [(2, 3), (1, 2), (3, 1), (4, 2)] {
        rig.node(1).transfer_leader(1).await.unwrap();
        rig.network().cut(from, to);
        sleep(NAMED_WITHIN).await;
        let began = Instant::now();
        for health in join_all((1..=4).map(|asked| rig.node(asked).health())).await {
            let [found] = &health.findings[..] else {
                panic!("{from} to {to}: {health:#?}");
            };
            let mut ends: Vec<NodeId> = found.nodes.clone();
            ends.sort_unstable();
            assert_eq!(ends, [from.min(to), from.max(to)], "{}", health.summary);
            assert!(found.title.contains("does not reach"), "{}", health.summary);
            // The learner learns nothing about the voter behind its cut link, and does not count it.
            let has_spare_voter = from == 4 && health.asked != 4;
            assert_eq!(
                health.tolerance.quorum,
                Some(u64::from(has_spare_voter)),
                "{health:#?}"
            );
        }
        assert!(began.elapsed() < Duration::from_secs(1));
        rig.network().heal();
        rig.healthy().await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_lossy_links_raise_no_alarm() {
    let rig = healthy_cluster(3).await;
    rig.topic(3, 2).await;
    // Not both at once: this network loses whole calls, and on a slow link a follower then misses its quorum.
    for (delay_ms, loss) in [(1, 0.05), (75, 0.0)] {
        rig.network().default_link(LinkProfile {
            loss,
            ..link(delay_ms)
        });
        for round in 0..30 {
            let node = rig.node(round % 3 + 1);
            // Unlike QUIC, the simulated network repeats no lost append, so a follower would really stall.
            if loss == 0.0 {
                node.kv().put("k", "v").await.unwrap();
            }
            let health = node.health().await;
            let verdict = (health.state, health.tolerance.failures);
            assert_eq!(
                verdict,
                (HealthState::Healthy, Some(1)),
                "{delay_ms} ms, {loss}: {health:#?}"
            );
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Provokes and resolves `link-too-slow`.
#[tokio::test(start_paused = true)]
async fn round_trips_beyond_the_election_timeout_are_one_finding() {
    let mut rig = healthy_cluster(3).await;
    rig.network().default_link(link(225));
    sleep(NAMED_WITHIN).await;
    assert!(mentions(&rig.node(2).health().await, ProblemKind::LinkTooSlow));
    let found = rig.finds(2, ProblemKind::LinkTooSlow).await;
    assert_eq!(
        (found.state, found.nodes),
        (HealthState::Unhealthy, vec![1, 2, 3])
    );
    for node in 1..=3 {
        rig.config_mut(node).profile = rivven_cluster::Profile::Wan;
        rig.restart(node).await;
    }
    rig.healthy().await;
    rig.node(2).kv().put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_behind_a_slow_link_gives_way_and_counts_for_no_failure() {
    for delay_ms in [160, 400] {
        let rig = healthy_cluster(3).await;
        for other in [2, 3] {
            rig.network().link(1, other, link(delay_ms));
            rig.network().link(other, 1, link(delay_ms));
        }
        sleep(NAMED_WITHIN).await;
        let health = rig.node(2).health().await;
        assert!(mentions(&health, ProblemKind::LinkTooSlow), "{}", health.summary);
        assert_eq!(health.tolerance.failures, Some(0), "{}", health.summary);
        sleep(NAMED_WITHIN).await;
        let began = Instant::now();
        rig.node(2).kv().put("k", "v").await.unwrap();
        assert!(
            began.elapsed() < Duration::from_millis(50),
            "{delay_ms} ms: {:?}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_highest_priority_leads_only_while_its_link_is_fast_enough() {
    let mut rig = Rig::simulated(3);
    rig.config_mut(1).raft.priority = 200;
    for node in 1..=3 {
        rig.config_mut(node).raft.priority_hold_ms = Some(1_000);
        rig.boot(node).await;
    }
    let set_links = |delay_ms| {
        for other in [2, 3] {
            rig.network().link(1, other, link(delay_ms));
            rig.network().link(other, 1, link(delay_ms));
        }
    };
    rig.until(2, |health| health.leader == Some(1)).await;
    set_links(160);
    sleep(NAMED_WITHIN * 3).await;
    let term = rig.node(2).status().term;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(rig.node(2).status().term, term);
    assert_ne!(rig.node(2).status().controller, Some(1));
    set_links(1);
    rig.until(2, |health| health.leader == Some(1)).await;
}

/// Provokes and resolves `gossip-blocked`.
#[tokio::test(start_paused = true)]
async fn gossip_that_is_blocked_later_is_named() {
    let rig = healthy_cluster(3).await;
    rig.network().block_datagrams(3);
    sleep(NAMED_WITHIN).await;
    let health = rig.node(1).health().await;
    assert!(
        mentions(&health, ProblemKind::GossipBlocked),
        "{}",
        health.summary
    );
    assert_eq!(rig.finds(2, ProblemKind::GossipBlocked).await.nodes, [3]);
    let checks = rig.node(1).doctor().await.checks;
    let gossip = checks.iter().find(|check| check.code == "gossip");
    assert!(gossip.is_some_and(|check| check.nodes == [3]), "{checks:#?}");
    rig.network().heal();
    rig.healthy().await;
}

/// Provokes and resolves `gossip-keys-unacknowledged`.
#[tokio::test(start_paused = true)]
async fn a_member_that_takes_no_gossip_keys_is_named() {
    let mut rig = healthy_cluster(3).await;
    rig.node(3).router().unregister::<OfferKeys>();
    for node in [1, 2] {
        rig.node(node).router().unregister::<FetchKeys>();
    }
    rig.node(1).rotate_gossip_keys().await.unwrap();
    rig.finds(2, ProblemKind::GossipKeysUnacknowledged).await;
    rig.restart(3).await;
    rig.healthy().await;
}

/// Each call is two frames here, and three packets over QUIC.
#[tokio::test(start_paused = true)]
async fn an_idle_learner_adds_few_calls() {
    async fn frames_per_second(rig: &Rig) -> u64 {
        let before = rig.network().stats().sent;
        sleep(Duration::from_secs(10)).await;
        (rig.network().stats().sent - before) / 10
    }
    let mut rig = healthy_cluster(3).await;
    let voters = frames_per_second(&rig).await;
    rig.boot(4).await;
    rig.healthy().await;
    let learner = frames_per_second(&rig).await - voters;
    assert!(
        voters < 88 && learner < 44,
        "{voters} frames a second of three voters, {learner} of a learner"
    );
}

/// Waking a thread is most of the CPU time of an idle node. Here all nodes share one, which sleeps whenever time passes.
#[tokio::test(start_paused = true)]
async fn idle_nodes_wake_up_rarely_and_so_do_those_without_a_leader() {
    async fn wake_ups_per_second() -> u64 {
        let sleeps = || Handle::current().metrics().worker_park_count(0);
        let before = sleeps();
        sleep(Duration::from_secs(10)).await;
        (sleeps() - before) / 10
    }
    let mut rig = healthy_cluster(3).await;
    rig.boot(4).await;
    rig.healthy().await;
    let idle = wake_ups_per_second().await;
    for voter in 1..=3 {
        rig.kill(voter).await;
    }
    let alone = wake_ups_per_second().await;
    assert!(
        idle < 300 && alone < 400,
        "{idle} wake-ups a second of four idle nodes, {alone} of a learner without a leader"
    );
}

#[tokio::test(start_paused = true)]
async fn kept_leases_share_their_messages_and_outlive_the_leader() {
    let mut rig = healthy_cluster(3).await;
    rig.node(1).transfer_leader(1).await.unwrap();
    let kv = rig.node(2).kv();
    let mut leases = Vec::new();
    for _ in 0..100 {
        leases.push(kv.grant_lease(Duration::from_secs(6)).await.unwrap());
    }
    let keep = |(number, lease)| {
        let kv = kv.clone();
        Box::pin(async move {
            sleep(Duration::from_millis(20) * number).await;
            kv.keep_alive(lease).await
        })
    };
    let kept = futures_util::future::select_all((0..).zip(leases).map(keep));
    let faults = async {
        sleep(Duration::from_secs(4)).await;
        let before = rig.network().stats().sent;
        sleep(Duration::from_secs(10)).await;
        let frames = (rig.network().stats().sent - before) / 10;
        // Written one by one, 50 renewals a second would take more than 300 frames.
        assert!(frames < 200, "{frames} frames a second");
        rig.kill(1).await;
        sleep(Duration::from_secs(12)).await;
    };
    tokio::select! {
        (error, ..) = kept => panic!("{error}"),
        () = faults => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_thin_link_is_named_although_its_queue_looks_like_a_distance() {
    let rig = healthy_cluster(3).await;
    sleep(Duration::from_secs(2)).await;
    let bandwidth = Some(100_000);
    for follower in [2, 3] {
        rig.network().link(
            follower,
            1,
            LinkProfile {
                bandwidth,
                ..link(160)
            },
        );
    }
    let kv = rig.node(2).kv();
    let writer = async |at: u64| {
        sleep(Duration::from_millis(at * 50)).await;
        // The change of leader interrupts some.
        let _ = kv.put("k", vec![b'v'; 4_000]).await;
    };
    let named = rig.until(2, |health| {
        mentions(health, ProblemKind::BandwidthLow) && health.leader != Some(1)
    });
    let (_, health) = tokio::join!(join_all((0..160).map(writer)), named);
    let summary = &health.summary;
    assert!(
        summary.contains("node 1: its link is much slower than the others"),
        "{summary}"
    );
}
