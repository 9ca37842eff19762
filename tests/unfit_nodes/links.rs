//! Links that are cut, or too thin.

use std::assert_matches;

use rivven_cluster::{
    Consistency, Profile,
    topics::{NodeStatus, TopicChange},
};
use rivven_transport::LinkProfile;
use tokio::time::{sleep, timeout};

use crate::fitness_simulation::{FitnessSimulation, Kind, PARTITIONS, link, ms};

#[test]
fn partitions_fail_over_after_the_network_was_away() {
    rivven_sim::run(1, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let [controller, other, dies, ..] = sim.roles()[..] else {
            panic!("five nodes")
        };
        let term = sim.node(controller).status().term;
        sim.ids()
            .for_each(|one| sim.ids().for_each(|other| sim.cut(one, other)));
        sleep(ms(4_000)).await;
        // The followers meet last, so that they elect nobody.
        for follower in sim.ids() {
            sim.world.network().heal_link(controller, follower);
            sim.world.network().heal_link(follower, controller);
        }
        sleep(ms(3_000)).await;
        sim.world.network().heal();
        assert_eq!(sim.node(controller).status().term, term);
        sim.host(dies).kill().await;
        sim.within(2_000, "fail-over", || sim.has_given_way(other, dies))
            .await;
    });
}

#[test]
fn a_node_that_is_cut_from_the_controller_gives_way_until_one_leads_that_reaches_it() {
    rivven_sim::run(0..3, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let [controller, cut, bridge] = sim.roles()[..] else {
            panic!("three nodes")
        };
        match sim.world.seed() % 3 {
            0 => sim.cut(controller, cut),
            1 => sim.world.network().cut(controller, cut),
            _ => sim.world.network().cut(cut, controller),
        }
        let moved = sim
            .within(3_000, "it gives way", || sim.has_given_way(bridge, cut))
            .await;
        let served = sim
            .within(1_600, "its partitions serve", || sim.all_served(bridge))
            .await;
        assert!(moved + served < ms(4_000));
        sim.within(5_000, "the bridge leads", || {
            sim.node(cut).status().controller == Some(bridge)
        })
        .await;
        sim.node(cut).kv().put("k", "v").await.unwrap();
        let term = sim.node(bridge).status().term;
        sim.within(15_000, "leaders return", || sim.map(bridge).leaders_of(cut) > 0)
            .await;
        sim.throughout(5_000, "leadership rests", || {
            sim.node(bridge).status().term == term
        })
        .await;
        assert!(sim.all_served(bridge));
    });
}

#[test]
fn a_node_gets_nothing_back_while_it_cannot_renew_under_any_controller() {
    rivven_sim::run(1, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let [first, second, bridge, cut, fifth] = sim.roles()[..] else {
            panic!("five nodes")
        };
        // Only the bridge reaches the node, and the bridge is no better connected than the controllers.
        sim.world.network().partition(&[cut], &[first, second, fifth]);
        sim.cut(bridge, fifth);
        sim.within(3_000, "it gives way", || sim.has_given_way(second, cut))
            .await;
        let stays = || sim.has_given_way(second, cut);
        sim.throughout(6_000, "under the first controller", stays).await;
        sim.node(first).transfer_leader(second).await.unwrap();
        sim.throughout(6_000, "under the second controller", stays).await;
        assert!(sim.all_served(second));
    });
}

/// Provokes and resolves `lease-not-renewed`.
#[test]
fn a_node_that_falls_behind_on_a_thin_link_gives_way_and_says_why() {
    rivven_sim::run(1, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let controller = sim.roles()[0];
        let behind = sim.roles()[1];
        let thin = LinkProfile {
            bandwidth: Some(50_000),
            ..link(2)
        };
        sim.world.network().link(controller, behind, thin);
        sim.node(controller)
            .kv()
            .put("large", vec![7; 1 << 20])
            .await
            .unwrap();
        sim.within(3_000, "it gives way", || sim.has_given_way(controller, behind))
            .await;
        sim.within(2_000, "it says why", || {
            sim.problems(behind)
                .iter()
                .any(|code| code == "lease-not-renewed")
        })
        .await;
        sim.world.network().link(controller, behind, link(2));
        let is_active = || sim.map(controller).node(behind).unwrap().status == NodeStatus::Active;
        sim.within(60_000, "it is back", || {
            is_active() && sim.problems(behind).is_empty()
        })
        .await;
    });
}

#[test]
fn reads_of_a_follower_do_not_wait_for_a_large_write_that_it_forwards() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let controller = sim.roles()[0];
        let follower = sim.roles()[1];
        let thin = LinkProfile {
            bandwidth: Some(250_000),
            ..link(2)
        };
        sim.world.network().link(follower, controller, thin);
        let kv = sim.node(follower).kv();
        kv.put("small", "v").await.unwrap();
        let read = async {
            sleep(ms(100)).await;
            timeout(ms(500), kv.get("small", Consistency::Linearizable)).await
        };
        let (written, read) = tokio::join!(kv.put("large", vec![7; 1 << 20]), read);
        written.unwrap();
        assert_matches!(read, Ok(Ok(Some(_))));
    });
}

#[test]
fn a_leader_that_is_cut_from_its_replicas_but_not_from_the_controller_gives_way() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let controller = sim.roles()[0];
        let change = TopicChange {
            settings: [("min-in-sync-replicas".to_owned(), Some("2".to_owned()))].into(),
            ..TopicChange::default()
        };
        sim.node(controller)
            .partitions()
            .change_topic("t", change)
            .await
            .unwrap();
        let map = sim.map(controller);
        let is_apart = |number: &u32| {
            map.partition("t", *number)
                .unwrap()
                .replicas()
                .all(|node| node != controller)
        };
        let number = (0..PARTITIONS).find(is_apart).unwrap();
        let partition = map.partition("t", number).unwrap();
        let leader = partition.leader().unwrap();
        let others: Vec<_> = partition.replicas().filter(|node| *node != leader).collect();
        sim.strand((number, leader), &others).await;
        let is_taken_over = || {
            let map = sim.map(controller);
            map.partition("t", number)
                .unwrap()
                .in_sync()
                .eq(others.iter().copied())
        };
        sim.within(10_000, "the others serve", is_taken_over).await;
        sim.throughout(8_000, "they keep the partition", is_taken_over)
            .await;
    });
}

#[test]
fn a_leader_that_is_too_far_for_its_lease_releases_followers_with_longer_timeouts() {
    rivven_sim::run(0..2, |world| async move {
        let profiles = vec![Profile::Lan, Profile::Wan, Profile::Wan];
        let sim = FitnessSimulation::with_profiles(world, Kind::Metadata, profiles).await;
        sim.node(1).transfer_leader(1).await.unwrap();
        sleep(ms(1_000)).await;
        for other in [2, 3] {
            sim.world.network().link(1, other, link(800));
            sim.world.network().link(other, 1, link(800));
        }
        let is_replaced = || matches!(sim.node(2).status().controller, Some(2 | 3));
        sim.within(9_000, "another node leads", is_replaced).await;
        sim.node(2).kv().put("k", "v").await.unwrap();
    });
}

#[test]
fn all_nodes_stay_ready_while_the_leader_is_as_far_as_its_profile_allows() {
    rivven_sim::run(0..2, |world| async move {
        let round_trip_ms = if world.seed() % 2 == 0 { 830 } else { 1_100 };
        let sim = FitnessSimulation::with_profiles(world, Kind::Metadata, vec![Profile::Wan; 3]).await;
        sim.node(1).transfer_leader(1).await.unwrap();
        sleep(ms(1_000)).await;
        for other in [2, 3] {
            sim.world.network().link(1, other, link(round_trip_ms));
            sim.world.network().link(other, 1, link(round_trip_ms));
        }
        sim.throughout(30_000, "all are ready", || sim.ids().all(|id| sim.is_ready(id)))
            .await;
        assert_eq!(sim.node(2).status().controller, Some(1));
        sim.node(2).kv().put("k", "v").await.unwrap();
    });
}

#[test]
fn followers_with_long_timeouts_stay_ready_during_an_election_but_not_without_a_quorum() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::with_profiles(world, Kind::Metadata, vec![Profile::Wan; 3]).await;
        let [leader, one, other] = sim.roles()[..] else {
            panic!("three nodes")
        };
        sim.world.network().partition(&[leader], &[one, other]);
        sim.throughout(8_000, "both are ready", || {
            sim.is_ready(one) && sim.is_ready(other)
        })
        .await;
        assert!(!sim.is_ready(leader));
        sim.cut(one, other);
        sim.within(7_000, "none is ready", || {
            !sim.is_ready(one) && !sim.is_ready(other)
        })
        .await;
    });
}

#[test]
fn a_leader_whose_quorum_needs_a_hung_disk_releases_a_follower_with_longer_timeouts() {
    rivven_sim::run(0, |world| async move {
        let profiles = [vec![Profile::Local], vec![Profile::Wan; 4]].concat();
        let sim = FitnessSimulation::with_profiles(world, Kind::Metadata, profiles).await;
        sim.node(1).transfer_leader(1).await.unwrap();
        sleep(ms(1_000)).await;
        sim.host(2).hang_disk();
        sim.world.network().partition(&[1], &[4, 5]);
        // Heartbeats wait for the hung disk once it has an entry to write.
        let write = timeout(ms(200), sim.node(1).kv().put("k", "lost")).await;
        assert!(write.is_err(), "{write:?}");
        let is_replaced = || matches!(sim.node(4).status().controller, Some(3..=5));
        sim.within(15_000, "another node leads", is_replaced).await;
        sim.node(3).kv().put("k", "v").await.unwrap();
    });
}

#[test]
fn a_voter_is_too_far_by_the_shortest_timeouts_that_can_win_an_election() {
    use Profile::{Lan, Local, Wan};
    rivven_sim::run(0..3, |world| async move {
        let cases = [
            ([Lan, Lan, Wan], (2, 800), true),
            ([Wan, Wan, Wan], (2, 800), false),
            // Node 1 is itself too far to lead.
            ([Local, Lan, Lan], (150, 150), false),
        ];
        let (profiles, (near_ms, far_ms), is_far) = cases[usize::try_from(world.seed() % 3).unwrap()];
        let sim = FitnessSimulation::with_profiles(world, Kind::Metadata, profiles.into()).await;
        sim.node(2).transfer_leader(2).await.unwrap();
        sim.world.network().default_link(link(near_ms));
        for other in [1, 2] {
            sim.world.network().link(3, other, link(far_ms));
            sim.world.network().link(other, 3, link(far_ms));
        }
        sleep(ms(5_000)).await;
        let is_judged_right = || sim.problems(3).iter().any(|code| code == "link-too-slow") == is_far;
        sim.throughout(5_000, "the verdict", is_judged_right).await;
        if is_far {
            assert_eq!(sim.node(2).health().await.tolerance.failures, Some(0));
        }
    });
}
