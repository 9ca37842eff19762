//! Nodes that serve, but worse than the others, and loads that are too high for all.

use std::{
    assert_matches,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use futures_util::future::join_all;
use rivven_cluster::{
    ClusterHealth, HealthState,
    membership::{MemberChange, MemberOptions},
    topics::NodeStatus,
};
use rivven_transport::LinkProfile;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::fitness_simulation::{FitnessSimulation, Kind, link, ms};

/// Runs `check` while `fault` goes on.
async fn during<T>(fault: impl Future, check: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        result = check => result,
        _ = fault => panic!("the fault has ended first"),
    }
}

/// Writes `bytes` every `interval_ms` through `nodes` in turn for a minute, whatever the results. Counts the writes
/// that fail.
async fn load(
    sim: &FitnessSimulation,
    nodes: &[NodeId],
    (bytes, interval_ms): (usize, u64),
    failed: &AtomicU32,
) {
    let write = async |(number, node): (u64, &NodeId)| {
        sleep(ms(number * interval_ms)).await;
        let written = sim.node(*node).kv().put("bulk", vec![7; bytes]).await;
        failed.fetch_add(written.is_err().into(), Relaxed);
    };
    join_all((0..60_000 / interval_ms).zip(nodes.iter().cycle()).map(write)).await;
}

fn thin(bytes_per_second: u64) -> LinkProfile {
    LinkProfile {
        bandwidth: Some(bytes_per_second),
        ..link(2)
    }
}

/// Waits until `asked` has a finding with `code` about `node`, or none if `code` is empty.
async fn says(
    sim: &FitnessSimulation,
    asked: NodeId,
    (code, node): (&str, NodeId),
    limit_ms: u64,
) -> ClusterHealth {
    let begun = Instant::now();
    loop {
        let health = sim.node(asked).health().await;
        let mut findings = health.findings.iter();
        if findings.any(|found| found.code == code && found.nodes.contains(&node))
            || (code.is_empty() && health.state == HealthState::Healthy)
        {
            return health;
        }
        assert!(begun.elapsed() < ms(limit_ms), "`{code}`: {health:#?}");
        sleep(ms(250)).await;
    }
}

/// Checks that `sick` soon leads nothing, and is the only node that `well` blames.
async fn gives_way(sim: &FitnessSimulation, (sick, well): (NodeId, NodeId), code: &str) {
    let begun = Instant::now();
    let limit_ms = if code == "link-flapping" { 30_000 } else { 10_000 };
    says(sim, well, (code, sick), limit_ms).await;
    sim.within(limit_ms, "it leads nothing", || {
        let is_replaced = sim
            .node(well)
            .status()
            .controller
            .is_some_and(|node| node != sick);
        is_replaced && sim.map(well).leaders_of(sick) == 0
    })
    .await;
    assert!(begun.elapsed() < ms(limit_ms));
    sim.within(3_000, "all is served", || sim.all_served(well)).await;
    // A new controller observes the fault anew.
    let health = says(sim, well, (code, sick), 3_000).await;
    let first = (
        health.state,
        &*health.findings[0].code,
        &*health.findings[0].nodes,
    );
    assert_eq!(first, (HealthState::Degraded, code, &[sick][..]), "{health:#?}");
    let others = || sim.ids().filter(|node| *node != sick);
    sim.throughout(5_000, "the others keep their partitions", || {
        others().all(|node| sim.map(well).leaders_of(node) > 0) && sim.map(well).leaders_of(sick) == 0
    })
    .await;
}

/// Checks that the finding ends with its cause, and for one seed that leaders return later.
async fn returns(sim: &FitnessSimulation, (sick, well): (NodeId, NodeId)) {
    says(sim, well, ("", sick), 5_000).await;
    if sim.world.seed() == 1 {
        sim.within(60_000, "leaders return", || sim.map(well).leaders_of(sick) > 0)
            .await;
    }
}

/// The controller for even seeds, else a follower; and another node.
fn sick_and_well(sim: &FitnessSimulation) -> (NodeId, NodeId) {
    let roles = sim.roles();
    (roles[usize::from(sim.world.seed() % 2 == 1)], roles[2])
}

/// Provokes and resolves `disk-slow`.
#[test]
fn a_node_with_a_slow_disk_gives_way_and_stays_in_sync() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let (sick, well) = sick_and_well(&sim);
        sim.host(sick).slow_disk(ms(280));
        gives_way(&sim, (sick, well), "disk-slow").await;
        assert_eq!(sim.map(well).node(sick).unwrap().status, NodeStatus::Active);
        sim.host(sick).heal_disk();
        returns(&sim, (sick, well)).await;
    });
}

/// Provokes and resolves `process-starved`.
#[test]
fn a_starved_node_gives_way() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let (sick, well) = sick_and_well(&sim);
        let starve = async {
            loop {
                sim.host(sick).pause();
                sleep(ms(160)).await;
                sim.host(sick).resume();
                sleep(ms(10)).await;
            }
        };
        during(starve, gives_way(&sim, (sick, well), "process-starved")).await;
        sim.host(sick).resume();
        returns(&sim, (sick, well)).await;
    });
}

#[test]
fn a_load_that_starves_every_leader_moves_the_leadership_only_once() {
    rivven_sim::run(1, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let begun = Instant::now();
        let mut leaders = vec![sim.roles()[0]];
        while begun.elapsed() < ms(20_000) {
            let leader = sim.roles()[0];
            leaders.push(leader);
            sim.host(leader).pause();
            sleep(ms(160)).await;
            sim.host(leader).resume();
            sleep(ms(10)).await;
        }
        leaders.dedup();
        assert_eq!(leaders.len(), 2, "{leaders:?}");
    });
}

/// Provokes and resolves `link-flapping`.
#[test]
fn a_node_whose_link_flaps_gives_way() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let (sick, well) = sick_and_well(&sim);
        let flap = async {
            loop {
                sim.ids().for_each(|other| sim.cut(sick, other));
                sleep(ms(500)).await;
                sim.world.network().heal();
                sleep(ms(700)).await;
            }
        };
        during(flap, gives_way(&sim, (sick, well), "link-flapping")).await;
        sim.world.network().heal();
        returns(&sim, (sick, well)).await;
    });
}

#[test]
fn a_follower_whose_link_flaps_is_named_while_the_leaders_link_is_full() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let sick = roles[2];
        let failed = AtomicU32::new(0);
        sim.world.network().default_link(thin(125_000));
        let flap = async {
            loop {
                sim.ids().for_each(|other| sim.cut(sick, other));
                sleep(ms(700)).await;
                sim.world.network().heal();
                sleep(ms(700)).await;
            }
        };
        let check = async {
            says(&sim, roles[1], ("link-full", roles[0]), 20_000).await;
            let named = says(&sim, roles[1], ("link-flapping", sick), 12_000);
            assert_eq!(during(flap, named).await.tolerance.failures, Some(0));
        };
        during(load(&sim, &roles[..1], (50_000, 100), &failed), check).await;
    });
}

#[test]
fn a_leader_that_loses_most_answers_gives_way_and_no_follower_is_blamed() {
    rivven_sim::run(0..4, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let roles = sim.roles();
        let begun = Instant::now();
        for other in &roles[1..] {
            let lossy = LinkProfile { loss: 0.6, ..link(2) };
            sim.world.network().link(*other, roles[0], lossy);
        }
        while sim
            .node(roles[1])
            .status()
            .controller
            .is_none_or(|node| node == roles[0])
        {
            let health = sim.node(roles[1]).health().await;
            let mut flapping = health
                .findings
                .iter()
                .filter(|found| found.code == "link-flapping");
            assert!(flapping.all(|found| found.nodes == roles[..1]), "{health:#?}");
            assert!(begun.elapsed() < ms(15_000), "it still leads");
            sleep(ms(250)).await;
        }
    });
}

/// Provokes and resolves `bandwidth-low`.
#[test]
fn a_node_whose_link_is_too_thin_for_the_load_gives_way_and_writes_succeed_again() {
    rivven_sim::run(0..3, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let (sick, well) = sick_and_well(&sim);
        let network = sim.world.network();
        let others: Vec<NodeId> = sim.ids().filter(|node| *node != sick).collect();
        let shape = |profile| {
            for other in &others {
                network.link(*other, sick, profile);
                // The third leader only receives slowly.
                if sim.world.seed() % 3 < 2 {
                    network.link(sick, *other, profile);
                }
            }
        };
        shape(thin(125_000));
        let failed = AtomicU32::new(0);
        let check = async {
            gives_way(&sim, (sick, well), "bandwidth-low").await;
            failed.store(0, Relaxed);
            sleep(ms(5_000)).await;
            assert_eq!(failed.load(Relaxed), 0);
        };
        during(load(&sim, &others, (100_000, 250), &failed), check).await;
        shape(link(2));
        returns(&sim, (sick, well)).await;
    });
}

/// Provokes and resolves `link-full`.
#[test]
fn a_load_beyond_equal_links_is_named_moves_nothing_and_lets_small_writes_pass() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let before = sim.epochs();
        let failed = AtomicU32::new(0);
        sim.world.network().default_link(thin(125_000));
        let check = async {
            sleep(ms(15_000)).await;
            let health = says(&sim, roles[1], ("link-full", roles[0]), 1_000).await;
            assert_eq!(health.findings[0].effects[0].code, "writes-slow", "{health:#?}");
            assert_eq!(health.state, HealthState::Degraded);
            for node in &roles {
                let kv = sim.node(*node).kv().with_timeout(ms(3_000));
                kv.put("small", "v").await.unwrap();
            }
        };
        during(load(&sim, &roles[1..], (50_000, 100), &failed), check).await;
        says(&sim, roles[1], ("", 0), 5_000).await;
        assert_eq!((sim.epochs(), sim.roles()), (before, roles));
    });
}

#[test]
fn bulk_writers_on_the_leader_leave_a_share_of_its_full_link_to_others() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let failed = [0, 0].map(AtomicU32::new);
        sim.world.network().default_link(thin(125_000));
        let write = |at: usize| load(&sim, &roles[at..=at], (50_000, 250), &failed[at]);
        tokio::join!(write(0), write(1));
        let written = failed.map(|failed| 240 - failed.into_inner());
        assert!(written.iter().all(|count| *count >= 30), "{written:?}");
    });
}

/// Provokes and resolves `requests-failing`.
#[test]
fn forwarded_writes_that_fail_make_the_cluster_unhealthy() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let failed = AtomicU32::new(0);
        sim.world.network().link(roles[1], roles[0], thin(30_000));
        let check = says(&sim, roles[2], ("requests-failing", roles[1]), 20_000);
        let health = during(load(&sim, &roles[1..2], (3_500, 25), &failed), check).await;
        assert_eq!(health.state, HealthState::Unhealthy);
        assert!(failed.load(Relaxed) > 0);
        sim.world.network().link(roles[1], roles[0], link(2));
        says(&sim, roles[2], ("", 0), 5_000).await;
    });
}

#[test]
fn an_import_is_slowed_to_the_pace_of_the_slower_follower() {
    rivven_sim::run(0..2, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let before = sim.epochs();
        let written = AtomicU32::new(0);
        sim.world.network().default_link(thin(1_500_000));
        sim.world.network().link(roles[0], roles[1], thin(1_000_000));
        let import = async |_| {
            loop {
                let kv = sim.node(roles[0]).kv();
                kv.put("bulk", vec![7; 200_000]).await.unwrap();
                written.fetch_add(1, Relaxed);
            }
        };
        let check = async {
            sim.throughout(15_000, "all is served", || sim.all_served(1))
                .await;
            assert!(written.load(Relaxed) >= 50, "{} of 75", written.load(Relaxed));
            assert_eq!(sim.epochs(), before);
            let begun = Instant::now();
            sim.node(roles[2]).transfer_leader(roles[1]).await.unwrap();
            assert!(begun.elapsed() < ms(1_500));
        };
        during(join_all((0..16).map(import)), check).await;
    });
}

#[test]
fn leases_adapt_to_disks_that_are_all_slow_and_no_election_is_claimed() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let before = sim.epochs();
        let failed = AtomicU32::new(0);
        sim.ids().for_each(|node| sim.host(node).slow_disk(ms(600)));
        let verdicts = async {
            loop {
                let health = sim.node(roles[1]).health().await;
                let found: Vec<_> = health
                    .findings
                    .iter()
                    .filter(|found| found.state > HealthState::Healthy)
                    .collect();
                assert_matches!(found[..], [only] if only.code == "disk-slow" && only.nodes.len() == 3,
                    "{health:#?}");
                sleep(ms(300)).await;
            }
        };
        let check = async {
            sleep(ms(15_000)).await;
            during(
                verdicts,
                sim.throughout(10_000, "all is served", || sim.all_served(1)),
            )
            .await;
        };
        during(load(&sim, &roles, (1, 100), &failed), check).await;
        assert_eq!(
            (sim.epochs(), sim.roles(), failed.load(Relaxed)),
            (before, roles, 0)
        );
        sim.ids().for_each(|node| sim.host(node).heal_disk());
        sim.within(10_000, "the lease is short again", || {
            sim.map(1).leader_lease_ms() <= 2_000
        })
        .await;
    });
}

#[test]
fn a_member_hands_over_before_it_is_removed() {
    rivven_sim::run(0..2, |world| async move {
        let sim =
            FitnessSimulation::with_profiles(world, Kind::Data, vec![rivven_cluster::Profile::Lan; 4]).await;
        let (leaves, well) = sick_and_well(&sim);
        let mut served = Instant::now();
        let mut longest = ms(0);
        let measure = async {
            loop {
                sleep(ms(10)).await;
                longest = longest.max(served.elapsed());
                served = if sim.all_served(well) {
                    Instant::now()
                } else {
                    served
                };
            }
        };
        let remove = async {
            let node = sim.node(well);
            let change = MemberChange::Remove { node: leaves };
            node.change_membership(change, MemberOptions::default())
                .await
                .unwrap();
            sleep(ms(2_000)).await;
        };
        during(measure, remove).await;
        assert_eq!(sim.map(well).leaders_of(leaves), 0);
        assert!(
            longest < ms(500),
            "a successor has waited for a lease: {longest:?}"
        );
    });
}

/// Longer round trips look like a queue, so every node measures its link. If a node counted the echoes of the others as
/// its traffic, it would find its link full, and ask the others to measure again.
#[test]
fn measurements_of_links_do_not_cause_further_measurements() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let roles = sim.roles();
        let network = sim.world.network();
        let failed = AtomicU32::new(0);
        let frames_in_10_s = async || {
            let before = network.stats().sent;
            sleep(ms(10_000)).await;
            network.stats().sent - before
        };
        let check = async {
            let before = frames_in_10_s().await;
            network.default_link(LinkProfile {
                bandwidth: Some(300_000),
                ..link(20)
            });
            // By then, the pause between two measurements of a node has reached its maximum.
            sleep(ms(20_000)).await;
            let later = frames_in_10_s().await;
            assert!(later <= before, "{later} frames, and {before} before");
        };
        during(load(&sim, &roles, (10_000, 250), &failed), check).await;
    });
}

/// A write waits for the sync in progress and for its own. It takes longer if the leader gives up its append requests.
#[test]
fn a_write_takes_at_most_two_syncs_if_all_syncs_take_over_a_second() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let roles = sim.roles();
        sim.ids().for_each(|node| sim.host(node).slow_disk(ms(1_200)));
        let write = async |(number, node): (u64, &NodeId)| {
            sleep(ms(number * 250)).await;
            let begun = Instant::now();
            sim.node(*node).kv().put("small", "v").await.unwrap();
            begun.elapsed()
        };
        let times = join_all((0..40).zip(roles.iter().cycle()).map(write)).await;
        assert!(times.iter().all(|time| *time < ms(2_600)), "{times:?}");
    });
}
