//! Advice about skipping a command, if a voter cannot say what it has acknowledged.

use std::future::ready;

use rivven_cluster::transport::{Rejection, methods};

use crate::{
    state_simulation::{Program, StateSimulation, secs},
    states::Command,
};

// Only the id and the name are those of `rivven-state`.
methods! {
    AskAcknowledged = 0x0706, "state.acknowledged", Control, 128 => 16, () => ();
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
