//! Old copies of the files of a state, in a data directory that is otherwise current.

use rivven_cluster::{HealthState, NodeId, Outcome};
use rivven_sim::Volume;
use rivven_state::prelude::*;

use crate::{
    rig::{Program, Rig, secs, seeds},
    states::{Command, Query},
};

/// Runs `script` in the data directory of a node, which it stops first.
async fn shell(rig: &Rig, node: NodeId, script: &str) {
    rig.host(node).stop().await;
    let mut shell = std::process::Command::new("sh");
    let run = |dir| async move { shell.args(["-ec", script]).current_dir(dir).status() };
    assert!(
        rig.host(node)
            .offline(Volume::DataDir, run)
            .await
            .unwrap()
            .success()
    );
}

async fn assert_refuses(rig: &Rig, node: NodeId) {
    assert_eq!(
        rig.handle(node)
            .propose(Command::Add(1))
            .await
            .unwrap_err()
            .outcome(),
        Outcome::NotDone
    );
    rig.handle(node)
        .query(Linearizable, Query::Total)
        .await
        .unwrap_err();
}

#[test]
fn the_only_replica_stops_until_the_newest_copy_is_back() {
    rivven_sim::run(seeds(1), |world| async move {
        let rig = Rig::start(&world, 1, Program::of(&world)).await;
        rig.add(1, 1).await;
        shell(&rig, 1, "cp -r states old").await;
        rig.host(1).boot().await;
        rig.add(1, 1).await;
        tokio::time::sleep(secs(6)).await;
        shell(&rig, 1, "mv states new; cp -r old states").await;
        rig.host(1).boot().await;
        rig.finding("state-behind", &[1], "it is an old copy, from before its start")
            .await;
        assert_refuses(&rig, 1).await;
        // Like a copy that was made while the node ran.
        shell(&rig, 1, "rm -r state-starts").await;
        rig.host(1).boot().await;
        let health = rig
            .finding(
                "state-stopped",
                &[1],
                "ends at command 1, but it has had command 2",
            )
            .await;
        assert_eq!(health.state, HealthState::Unhealthy);
        assert_refuses(&rig, 1).await;
        shell(&rig, 1, "rm -r states state-starts; mv new states").await;
        rig.host(1).boot().await;
        rig.assert_all_have(2).await;
    });
}

#[test]
fn an_old_copy_and_a_node_that_was_away_do_not_outvote_the_intact_one() {
    rivven_sim::run(seeds(0), |world| async move {
        let rig = Rig::start(&world, 3, Program::of(&world)).await;
        rig.add(1, 1).await;
        shell(&rig, 2, "cp -r states old").await;
        rig.host(2).boot().await;
        rig.assert_all_have(1).await;
        rig.host(3).stop().await;
        rig.add(1, 10).await;
        rig.host(1).kill().await;
        shell(&rig, 2, "rm -r states; mv old states").await;
        for node in [2, 3] {
            rig.host(node).boot().await;
        }
        assert_refuses(&rig, 3).await;
        rig.host(1).boot().await;
        rig.assert_all_have(11).await;
    });
}
