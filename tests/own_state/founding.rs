//! One node creates the first data of a state, and the other nodes copy it.

use std::assert_matches;

use rivven_cluster::{
    Cluster,
    monitoring::{HealthFinding, StateCondition},
};
use rivven_sim::{Image, Node, Volume};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    state_simulation::{NAME, Program, StateSimulation, secs},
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
        assert_matches!(totals[..], [1, 1, 1] | [2, 2, 2] | [3, 3, 3]);
    });
}

#[test]
fn a_founder_keeps_its_group_and_its_data_while_it_waits_for_a_majority() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Without).await;
        sim.deploy(1, Program::First).await;
        // After this time, a voter would have replaced the group of a silent founder.
        sleep(secs(15)).await;
        let waiting = sim.status(1);
        assert_eq!(waiting.condition, StateCondition::Founding);
        assert_eq!(waiting.leader, Some(1));
        assert_eq!(waiting.set_aside, None);
        for node in [2, 3] {
            sim.deploy(node, Program::First).await;
        }
        sim.assert_all_have(0).await;
    });
}

#[test]
fn after_a_restore_the_voters_wait_for_the_node_that_has_the_backup() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 7).await;
        let backup = sim.backup(1).await;
        sim.deploy(3, Program::Without).await;
        for host in world.hosts::<Cluster>() {
            host.kill().await;
            host.replace(Volume::DataDir, &Image::default()).await;
        }
        sim.restore(3, backup).await;
        sim.verdict(|_| sim.node(1).status().voters.len() == 3).await;
        for _ in 0..4 {
            sleep(secs(1)).await;
            for node in [1, 2] {
                let status = sim.status(node);
                assert_eq!(status.condition, StateCondition::Founding, "{status:?}");
            }
        }
        sim.deploy(3, Program::First).await;
        sim.assert_all_have(7).await;
    });
}

#[test]
fn a_backup_of_a_later_version_waits_for_a_program_of_that_version() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Second).await;
        sim.add(1, 7).await;
        let backup = sim.backup(1).await;
        sim.crash_into(Program::First).await;
        for host in world.hosts::<Cluster>() {
            host.kill().await;
            host.replace(Volume::DataDir, &Image::default()).await;
        }
        sim.restore(3, backup).await;
        let cause = "its backup needs version 2, and this program has 1";
        let names_cause = |finding: &HealthFinding| finding.message.contains(cause);
        sim.verdict(|health| health.findings.iter().any(names_cause))
            .await;

        sim.crash_into(Program::Second).await;
        sim.assert_all_have(7).await;
    });
}
