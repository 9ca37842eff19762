//! Faults and loads for which nothing moves.

use rivven_cluster::{Profile, transport::methods};
use rivven_sim::World;
use rivven_transport::CallCtx;
use tokio::time::sleep;

use crate::fitness_simulation::{FitnessSimulation, Kind, link, ms};

#[test]
fn nothing_moves_for_stalls_of_200_ms() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let before = (sim.epochs(), sim.job(), sim.node(1).status().term);
        for host in sim.ids().map(|id| sim.host(id)) {
            for _ in 0..2 {
                host.hang_disk();
                sleep(ms(200)).await;
                host.heal_disk();
                sleep(ms(130)).await;
                host.pause();
                sleep(ms(200)).await;
                host.resume();
                sim.throughout(500, "all is served", || sim.all_served(1)).await;
            }
        }
        assert_eq!((sim.epochs(), sim.job(), sim.node(1).status().term), before);
    });
}

#[test]
fn nothing_moves_when_all_disks_are_slow_or_hang() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let before = sim.epochs();
        for sync_ms in [Some(300), Some(2_000), None] {
            for host in sim.ids().map(|id| sim.host(id)) {
                sync_ms.map_or_else(|| host.hang_disk(), |sync_ms| host.slow_disk(ms(sync_ms)));
            }
            sleep(ms(8_000)).await;
            sim.ids().for_each(|id| sim.host(id).heal_disk());
            sleep(ms(6_000)).await;
            assert_eq!(sim.epochs(), before, "syncs of {sync_ms:?} ms");
            assert!(sim.all_served(1));
        }
    });
}

/// Checks that leases hold at this round trip under each controller, and that a dead node is still found.
async fn distant(world: World, profiles: [Profile; 3], round_trip_ms: u64) {
    let sim = FitnessSimulation::with_profiles(world, Kind::Data, profiles.into()).await;
    let before = sim.epochs();
    sim.world.network().default_link(link(round_trip_ms));
    for controller in sim.ids() {
        sim.node(controller).transfer_leader(controller).await.unwrap();
        sleep(ms(2_000)).await;
        sim.throughout(5_000, "all is served", || sim.all_served(1)).await;
    }
    assert_eq!(sim.epochs(), before);
    sim.host(1).kill().await;
    sim.within(15_000, "fail-over", || {
        sim.has_given_way(2, 1) && sim.all_served(2) && sim.job().is_some()
    })
    .await;
}

#[test]
fn leases_hold_on_the_longest_links_of_each_profile_and_between_profiles() {
    use Profile::{Lan, Local, Wan};
    rivven_sim::run(0..4, |world| {
        let cases = [
            ([Lan; 3], 150),
            ([Local; 3], 50),
            ([Wan; 3], 300),
            ([Local, Wan, Lan], 50),
        ];
        let (profiles, round_trip_ms) = cases[usize::try_from(world.seed() % 4).unwrap()];
        distant(world, profiles, round_trip_ms)
    });
}

methods! {
    /// Call of a program that is answered late.
    Fetch = 0x8000, "fetch", Client, 16 => 16, () => ();
    /// The same in the class of heartbeats.
    UrgentFetch = 0x8001, "urgent-fetch", Control, 16 => 16, () => ();
}

#[test]
fn calls_of_the_program_starve_no_lease_no_singleton_and_no_write() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let before = (sim.epochs(), sim.job(), sim.node(1).status().term);
        for node in sim.ids().map(|id| sim.node(id)) {
            node.router().serve(Fetch, &(), |(), ()| std::future::pending());
            node.router()
                .serve(UrgentFetch, &(), |(), ()| std::future::pending());
        }
        let mut calls = tokio::task::JoinSet::new();
        let pairs = sim
            .ids()
            .flat_map(|from| [(from, from % 3 + 1), (from % 3 + 1, from)]);
        for (from, to) in pairs.flat_map(|pair| [pair; 300]) {
            let node = sim.node(from);
            let ctx = CallCtx::timeout(ms(60_000));
            calls.spawn(async move {
                tokio::join!(
                    node.call::<Fetch>(to, &(), ctx),
                    node.call::<UrgentFetch>(to, &(), ctx)
                )
            });
        }
        sim.throughout(6_000, "all is served", || sim.all_served(1)).await;
        for id in sim.ids() {
            sim.node(id).kv().put("k", "v").await.unwrap();
        }
        assert!(calls.try_join_next().is_none(), "the calls are still open");
        assert_eq!((sim.epochs(), sim.job(), sim.node(1).status().term), before);
    });
}
