//! Replicas beside nodes that lack the calls which came after release 0.1.3.

use std::future::ready;

use rivven_cluster::{
    monitoring::StateCondition,
    transport::{Rejection, methods},
};
use rivven_state::prelude::*;

use crate::{
    alarms,
    migrations::counts,
    state_simulation::{Program, StateSimulation, secs},
    states::{Command, Query},
};

// Only the ids and names are those of `rivven-state`.
methods! {
    AskAcknowledged = 0x0706, "state.acknowledged", Control, 128 => 16, () => ();
    Describe = 0x070a, "state.describe", Client, 256 => 16, () => ();
    AskOrigin = 0x070d, "state.origin", Control, 128 => 16, () => ();
}

#[test]
fn a_replica_is_refilled_by_a_node_that_tells_neither_its_types_nor_its_origin() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        sim.host(3).stop().await;
        sim.remove(3, "data").await;
        for node in [1, 2] {
            let router = sim.node(node).router();
            router.unregister::<Describe>();
            router.unregister::<AskOrigin>();
        }
        sim.host(3).boot().await;
        sim.verdict(|_| sim.status(3).condition == StateCondition::Serving)
            .await;
        assert_eq!(sim.handle(3).query(Linearizable, Query::Total).await, Ok(5));
    });
}

/// A node that tells no origin is left out of the comparison before an upgrade. A replica that has converted the image of
/// such a node has data of its own, and must not be left out too.
#[test]
fn a_replica_that_has_converted_the_image_of_such_a_node_is_compared_before_an_upgrade() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let hide_origin = |node| sim.node(node).router().unregister::<AskOrigin>();
        hide_origin(2);
        hide_origin(3);
        sim.alarms(1).propose(alarms::Command::Note).await.unwrap();
        sim.host(1).stop().await;
        sim.remove(1, "data").await;
        sim.deploy(1, Program::AlarmsCountingInUpgrade).await;
        sim.node(1).wait_ready(secs(20)).await.unwrap();

        for node in [2, 3] {
            sim.alarms(node).propose(alarms::Command::Note).await.unwrap();
            sim.deploy(node, Program::AlarmsCountingInUpgrade).await;
            hide_origin(node);
            sim.node(node).wait_ready(secs(20)).await.unwrap();
        }
        sim.await_version(2).await;
        assert_eq!(counts(&sim).await, [[1], [1], [1]]);
    });
}

#[test]
fn a_voter_that_lacks_the_call_may_have_acknowledged_a_command_and_one_that_fails_it_is_silent() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 1).await;
        sim.assert_all_have(1).await;
        let router = sim.node(3).router();
        router.unregister::<AskAcknowledged>();
        sim.handle(1).propose(Command::Poison).await.unwrap_err();
        let advises = |advice: &str| sim.status(1).cause.is_some_and(|cause| cause.contains(advice));
        sim.verdict(|_| advises("node 3 may have acknowledged it and later commands"))
            .await;
        sim.node(1).backup(secs(10)).await.unwrap_err();

        router
            .register::<AskAcknowledged, _, _>(|_, ()| ready(Err(Rejection::new("not-running", "it stops"))));
        sim.verdict(|_| advises("node 3 does not answer")).await;
    });
}
