//! Old copies of the files of a state, in a data directory that is otherwise current.

use rivven_cluster::{HealthState, NodeId, Outcome};
use rivven_sim::Volume;
use rivven_state::prelude::*;

use crate::{
    state_simulation::{Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

/// Runs `script` in the data directory of a node, which it stops first.
async fn shell(sim: &StateSimulation, node: NodeId, script: &str) {
    sim.host(node).stop().await;
    let mut shell = std::process::Command::new("sh");
    let run = |dir| async move { shell.args(["-ec", script]).current_dir(dir).status() };
    assert!(
        sim.host(node)
            .offline(Volume::DataDir, run)
            .await
            .unwrap()
            .success()
    );
}

async fn assert_refuses(sim: &StateSimulation, node: NodeId) {
    assert_eq!(
        sim.handle(node)
            .propose(Command::Add(1))
            .await
            .unwrap_err()
            .outcome(),
        Outcome::NotDone
    );
    sim.handle(node)
        .query(Linearizable, Query::Total)
        .await
        .unwrap_err();
}

#[test]
fn the_only_replica_stops_until_the_newest_copy_is_back() {
    rivven_sim::run(seeds(1), |world| async move {
        let sim = StateSimulation::start(&world, 1, Program::of(&world)).await;
        sim.add(1, 1).await;
        shell(&sim, 1, "cp -r states old").await;
        sim.host(1).boot().await;
        sim.add(1, 1).await;
        tokio::time::sleep(secs(6)).await;
        shell(&sim, 1, "mv states new; cp -r old states").await;
        sim.host(1).boot().await;
        sim.finding("state-behind", &[1], "it is an old copy, from before its start")
            .await;
        assert_refuses(&sim, 1).await;
        // Like a copy that was made while the node ran.
        shell(&sim, 1, "rm -r state-starts").await;
        sim.host(1).boot().await;
        let health = sim
            .finding(
                "state-stopped",
                &[1],
                "ends at command 1, but it has had command 2",
            )
            .await;
        assert_eq!(health.state, HealthState::Unhealthy);
        assert_refuses(&sim, 1).await;
        shell(&sim, 1, "rm -r states state-starts; mv new states").await;
        sim.host(1).boot().await;
        sim.assert_all_have(2).await;
    });
}

#[test]
fn an_old_copy_and_a_node_that_was_away_do_not_outvote_the_intact_one() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        sim.add(1, 1).await;
        shell(&sim, 2, "cp -r states old").await;
        sim.host(2).boot().await;
        sim.assert_all_have(1).await;
        sim.host(3).stop().await;
        sim.add(1, 10).await;
        sim.host(1).kill().await;
        shell(&sim, 2, "rm -r states; mv old states").await;
        for node in [2, 3] {
            sim.host(node).boot().await;
        }
        assert_refuses(&sim, 3).await;
        sim.host(1).boot().await;
        sim.assert_all_have(11).await;
    });
}
