//! Disks that hang.

use rivven_cluster::{HealthState, topics::NodeStatus};
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::fitness_simulation::{FitnessSimulation, ms};

/// Lets the disks of `sick` hang, and checks that everything leaves them within 5 s. `well` is another node.
async fn hang(sim: &FitnessSimulation, sick: &[NodeId], well: NodeId) {
    sick.iter().for_each(|node| sim.host(*node).hang_disk());
    let is_elsewhere = |node: Option<NodeId>| node.is_some_and(|node| !sick.contains(&node));
    let is_unready = |node| {
        sim.node(node)
            .readiness()
            .iter()
            .any(|check| check.name == "disk" && !check.ok)
    };
    sim.within(5_000, "everything has moved", || {
        sick.iter()
            .all(|node| sim.has_given_way(well, *node) && is_unready(*node))
            && is_elsewhere(sim.node(well).status().controller)
            && is_elsewhere(sim.job())
            && sim.all_served(well)
    })
    .await;
    sim.node(well).kv().put("k", "v").await.unwrap();
}

/// Provokes and resolves `disk-hung`.
#[test]
fn everything_leaves_a_node_whose_disk_hangs_and_returns_ever_later() {
    rivven_sim::run(0..3, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        let sick = [roles[0], roles[1], sim.job().unwrap()][usize::try_from(sim.world.seed() % 3).unwrap()];
        let well = sick % 3 + 1;
        let mut delays = Vec::new();
        for _ in 0..2 {
            hang(&sim, &[sick], well).await;
            for asked in [well, sick] {
                let health = sim.node(asked).health().await;
                let found = health.findings.iter().find(|finding| finding.code == "disk-hung");
                assert!(
                    found.is_some_and(|finding| finding.nodes == [sick]),
                    "{health:#?}"
                );
                assert_ne!(health.state, HealthState::Healthy);
            }
            sim.host(sick).heal_disk();
            delays.push(
                sim.within(30_000, "leaders return", || sim.map(well).leaders_of(sick) > 0)
                    .await,
            );
            assert_eq!(sim.problems(sick), [""; 0]);
            sleep(ms(3_000)).await;
        }
        assert!(
            delays[0] >= ms(5_000) && delays[1] >= delays[0] + ms(3_000),
            "{delays:?}"
        );
    });
}

#[test]
fn two_of_five_disks_hang_and_no_drain_or_transfer_gives_their_nodes_anything() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 5).await;
        let roles = sim.roles();
        let sick = [roles[0], roles[1]];
        let well = roles[2];
        hang(&sim, &sick, well).await;
        let node = sim.node(well);
        let drained = node.status().controller.unwrap();
        let plan = node
            .partitions()
            .plan(&rivven_cluster::topics::PlanOptions::default())
            .await
            .unwrap();
        let operate = async {
            node.partitions().start_rebalance(&plan).await.unwrap();
            let status = node.drain(drained, ms(4_000)).await.unwrap();
            assert_eq!(status.status, NodeStatus::Draining);
            assert!(!status.is_safe_to_stop(), "the quorum needs it: {status:?}");
        };
        let stays_away = sim.throughout(8_000, "the sick nodes get nothing", || {
            let controller = node.status().controller;
            sick.iter()
                .all(|sick| sim.has_given_way(well, *sick) && controller != Some(*sick))
        });
        tokio::join!(operate, stays_away);
        assert_ne!(node.status().controller, Some(drained));
    });
}

#[test]
fn a_leader_whose_disk_hangs_is_not_awaited_to_release() {
    rivven_sim::run(0, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let well = sim.roles()[0];
        let sick = sim.roles()[1];
        sim.host(sick).hang_disk();
        sleep(ms(500)).await;
        sim.node(well).drain(sick, ms(0)).await.unwrap();
        sim.within(4_500, "its partitions serve", || {
            sim.has_given_way(well, sick) && sim.all_served(well)
        })
        .await;
    });
}

#[test]
fn partitions_fail_over_while_the_quorum_needs_a_slow_disk() {
    rivven_sim::run(1, |world| async move {
        let sim = FitnessSimulation::start(world, 3).await;
        let roles = sim.roles();
        sim.host(roles[1]).slow_disk(ms(1_000));
        let node = sim.node(roles[0]);
        // Overlapping writes keep the disk busy, whatever their outcome.
        let writer = async |delay_ms| {
            sleep(ms(delay_ms)).await;
            loop {
                let _ = node.kv().put("k", "v").await;
                sleep(ms(100)).await;
            }
        };
        let write = async { tokio::join!(writer(0), writer(200), writer(400), writer(600)) };
        let fail_over = async {
            sleep(ms(2_000)).await;
            sim.host(roles[2]).kill().await;
            let leads_nothing = || sim.map(roles[0]).leaders_of(roles[2]) == 0;
            sim.within(10_000, "the dead node leads nothing", leads_nothing)
                .await;
        };
        tokio::select! {
            biased;
            () = fail_over => {}
            _ = write => {}
        }
    });
}
