//! Links that are cut, or too thin.

use rivven_cluster::{Consistency, NodeStatus, Profile, TopicChange};
use rivven_transport::LinkProfile;
use tokio::time::{sleep, timeout};

use crate::rig::{Kind, PARTITIONS, Rig, link, ms};

#[test]
fn partitions_fail_over_after_the_network_was_away() {
    rivven_sim::run(1, |world| async move {
        let rig = Rig::start(world, 5).await;
        let [controller, other, dies, ..] = rig.roles()[..] else {
            panic!("five nodes")
        };
        let term = rig.node(controller).status().term;
        rig.ids()
            .for_each(|one| rig.ids().for_each(|other| rig.cut(one, other)));
        sleep(ms(4_000)).await;
        // The followers meet last, so that they elect nobody.
        for follower in rig.ids() {
            rig.world.network().heal_link(controller, follower);
            rig.world.network().heal_link(follower, controller);
        }
        sleep(ms(3_000)).await;
        rig.world.network().heal();
        assert_eq!(rig.node(controller).status().term, term);
        rig.host(dies).kill().await;
        rig.within(2_000, "fail-over", || rig.has_given_way(other, dies))
            .await;
    });
}

#[test]
fn a_node_that_is_cut_from_the_controller_gives_way_until_one_leads_that_reaches_it() {
    rivven_sim::run(0..3, |world| async move {
        let rig = Rig::start(world, 3).await;
        let [controller, cut, bridge] = rig.roles()[..] else {
            panic!("three nodes")
        };
        match rig.world.seed() % 3 {
            0 => rig.cut(controller, cut),
            1 => rig.world.network().cut(controller, cut),
            _ => rig.world.network().cut(cut, controller),
        }
        let moved = rig
            .within(3_000, "it gives way", || rig.has_given_way(bridge, cut))
            .await;
        let served = rig
            .within(1_600, "its partitions serve", || rig.all_served(bridge))
            .await;
        assert!(moved + served < ms(4_000));
        rig.within(5_000, "the bridge leads", || {
            rig.node(cut).status().controller == Some(bridge)
        })
        .await;
        rig.node(cut).kv().put("k", "v").await.unwrap();
        let term = rig.node(bridge).status().term;
        rig.within(15_000, "leaders return", || rig.map(bridge).leaders_of(cut) > 0)
            .await;
        rig.throughout(5_000, "leadership rests", || {
            rig.node(bridge).status().term == term
        })
        .await;
        assert!(rig.all_served(bridge));
    });
}

#[test]
fn a_node_gets_nothing_back_while_it_cannot_renew_under_any_controller() {
    rivven_sim::run(1, |world| async move {
        let rig = Rig::start(world, 5).await;
        let [first, second, bridge, cut, fifth] = rig.roles()[..] else {
            panic!("five nodes")
        };
        // Only the bridge reaches the node, and the bridge is no better connected than the controllers.
        rig.world.network().partition(&[cut], &[first, second, fifth]);
        rig.cut(bridge, fifth);
        rig.within(3_000, "it gives way", || rig.has_given_way(second, cut))
            .await;
        let stays = || rig.has_given_way(second, cut);
        rig.throughout(6_000, "under the first controller", stays).await;
        rig.node(first).transfer_leader(second).await.unwrap();
        rig.throughout(6_000, "under the second controller", stays).await;
        assert!(rig.all_served(second));
    });
}

/// Provokes and resolves `lease-not-renewed`.
#[test]
fn a_node_that_falls_behind_on_a_thin_link_gives_way_and_says_why() {
    rivven_sim::run(1, |world| async move {
        let rig = Rig::start(world, 3).await;
        let controller = rig.roles()[0];
        let behind = rig.roles()[1];
        let thin = LinkProfile {
            bandwidth: Some(50_000),
            ..link(2)
        };
        rig.world.network().link(controller, behind, thin);
        rig.node(controller)
            .kv()
            .put("large", vec![7; 1 << 20])
            .await
            .unwrap();
        rig.within(3_000, "it gives way", || rig.has_given_way(controller, behind))
            .await;
        rig.within(2_000, "it says why", || {
            rig.problems(behind).contains(&"lease-not-renewed")
        })
        .await;
        rig.world.network().link(controller, behind, link(2));
        let is_active = || rig.map(controller).node(behind).unwrap().status == NodeStatus::Active;
        rig.within(60_000, "it is back", || {
            is_active() && rig.problems(behind).is_empty()
        })
        .await;
    });
}

#[test]
fn reads_of_a_follower_do_not_wait_for_a_large_write_that_it_forwards() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(world, 3).await;
        let controller = rig.roles()[0];
        let follower = rig.roles()[1];
        let thin = LinkProfile {
            bandwidth: Some(250_000),
            ..link(2)
        };
        rig.world.network().link(follower, controller, thin);
        let kv = rig.node(follower).kv();
        kv.put("small", "v").await.unwrap();
        let read = async {
            sleep(ms(100)).await;
            timeout(ms(500), kv.get("small", Consistency::Linearizable)).await
        };
        let (written, read) = tokio::join!(kv.put("large", vec![7; 1 << 20]), read);
        written.unwrap();
        assert!(matches!(read, Ok(Ok(Some(_)))), "{read:?}");
    });
}

#[test]
fn a_leader_that_is_cut_from_its_replicas_but_not_from_the_controller_gives_way() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(world, 5).await;
        let controller = rig.roles()[0];
        let change = TopicChange {
            settings: [("min-in-sync-replicas".to_owned(), Some("2".to_owned()))].into(),
            ..TopicChange::default()
        };
        rig.node(controller)
            .partitions()
            .change_topic("t", change)
            .await
            .unwrap();
        let map = rig.map(controller);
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
        rig.strand((number, leader), &others).await;
        let is_taken_over = || {
            let map = rig.map(controller);
            map.partition("t", number)
                .unwrap()
                .in_sync()
                .eq(others.iter().copied())
        };
        rig.within(10_000, "the others serve", is_taken_over).await;
        rig.throughout(8_000, "they keep the partition", is_taken_over)
            .await;
    });
}

#[test]
fn a_leader_that_is_too_far_for_its_lease_releases_followers_with_longer_timeouts() {
    rivven_sim::run(0..2, |world| async move {
        let profiles = vec![Profile::Lan, Profile::Wan, Profile::Wan];
        let rig = Rig::with_profiles(world, Kind::Metadata, profiles).await;
        rig.node(1).transfer_leader(1).await.unwrap();
        sleep(ms(1_000)).await;
        for other in [2, 3] {
            rig.world.network().link(1, other, link(800));
            rig.world.network().link(other, 1, link(800));
        }
        let is_replaced = || matches!(rig.node(2).status().controller, Some(2 | 3));
        rig.within(9_000, "another node leads", is_replaced).await;
        rig.node(2).kv().put("k", "v").await.unwrap();
    });
}

#[test]
fn a_leader_whose_quorum_needs_a_hung_disk_releases_a_follower_with_longer_timeouts() {
    rivven_sim::run(0, |world| async move {
        let profiles = [vec![Profile::Local], vec![Profile::Wan; 4]].concat();
        let rig = Rig::with_profiles(world, Kind::Metadata, profiles).await;
        rig.node(1).transfer_leader(1).await.unwrap();
        sleep(ms(1_000)).await;
        rig.host(2).hang_disk();
        rig.world.network().partition(&[1], &[4, 5]);
        // Heartbeats wait for the hung disk once it has an entry to write.
        let write = timeout(ms(200), rig.node(1).kv().put("k", "lost")).await;
        assert!(write.is_err(), "{write:?}");
        let is_replaced = || matches!(rig.node(4).status().controller, Some(3..=5));
        rig.within(15_000, "another node leads", is_replaced).await;
        rig.node(3).kv().put("k", "v").await.unwrap();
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
        let rig = Rig::with_profiles(world, Kind::Metadata, profiles.into()).await;
        rig.node(2).transfer_leader(2).await.unwrap();
        rig.world.network().default_link(link(near_ms));
        for other in [1, 2] {
            rig.world.network().link(3, other, link(far_ms));
            rig.world.network().link(other, 3, link(far_ms));
        }
        sleep(ms(5_000)).await;
        let is_judged_right = || rig.problems(3).contains(&"link-too-slow") == is_far;
        rig.throughout(5_000, "the verdict", is_judged_right).await;
        if is_far {
            assert_eq!(rig.node(2).health().await.tolerance.failures, Some(0));
        }
    });
}
