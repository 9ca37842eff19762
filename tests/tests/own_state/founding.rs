//! One node creates the first data of a state, and the other nodes copy it.

use rivven_cluster::{Cluster, monitoring::StateCondition};
use rivven_sim::{Image, Node, Volume};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    rig::{NAME, Program, Rig, secs},
    states::{Command, FIRST, Query, Sum},
};

#[test]
fn all_replicas_begin_with_the_initial_value_of_one_node() {
    rivven_sim::run(0, |world| async move {
        let start = |node: Node| {
            let mut initial = Sum::<FIRST>::default();
            initial.apply(Command::Add(node.id()));
            Cluster::builder(node.config()).state(NAME, initial).start()
        };
        world.cluster(3, start).await;
        let mut totals = Vec::new();
        for host in world.hosts::<Cluster>() {
            let sum = host.cluster().unwrap().state::<Sum<FIRST>>(NAME).unwrap();
            totals.push(sum.query(Linearizable, Query::Total).await.unwrap());
        }
        assert!(
            matches!(totals[..], [1, 1, 1] | [2, 2, 2] | [3, 3, 3]),
            "{totals:?}"
        );
    });
}

#[test]
fn a_founder_keeps_its_group_and_its_data_while_it_waits_for_a_majority() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::Without).await;
        rig.deploy(1, Program::First).await;
        // After this time, a voter would have replaced the group of a silent founder.
        sleep(secs(15)).await;
        let waiting = rig.status(1);
        assert_eq!(waiting.condition, StateCondition::Founding);
        assert_eq!(waiting.leader, Some(1));
        assert_eq!(waiting.set_aside, None);
        for node in [2, 3] {
            rig.deploy(node, Program::First).await;
        }
        rig.assert_all_have(0).await;
    });
}

#[test]
fn after_a_restore_the_voters_wait_for_the_node_that_has_the_backup() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::First).await;
        rig.add(1, 7).await;
        let backup = rig.backup(1).await;
        rig.deploy(3, Program::Without).await;
        for host in world.hosts::<Cluster>() {
            host.kill().await;
            host.replace(Volume::DataDir, &Image::default()).await;
        }
        rig.restore(3, backup).await;
        rig.verdict(|_| rig.node(1).status().voters.len() == 3).await;
        for _ in 0..4 {
            sleep(secs(1)).await;
            for node in [1, 2] {
                let status = rig.status(node);
                assert_eq!(status.condition, StateCondition::Founding, "{status:?}");
            }
        }
        rig.deploy(3, Program::First).await;
        rig.assert_all_have(7).await;
    });
}
