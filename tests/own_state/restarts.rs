//! Planned restarts, as the callers of a state notice them.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use rivven_cluster::{NodeId, Profile};
use rivven_sim::World;
use rivven_state::prelude::*;
use tokio::time::{Instant, sleep};

use crate::{
    state_simulation::{Handle, NAME, Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

/// Longest time that a command may take during a planned restart.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Proposes one command after the other until `is_over` is set. Returns their number and the longest time of one.
async fn propose_until(handle: &Handle, is_over: &AtomicBool) -> (u64, Duration) {
    let mut count = 0;
    let mut longest = Duration::ZERO;
    while !is_over.load(Relaxed) {
        let began = Instant::now();
        handle.propose(Command::Add(1)).await.unwrap();
        longest = longest.max(began.elapsed());
        count += 1;
        sleep(Duration::from_millis(5)).await;
    }
    (count, longest)
}

async fn restart(sim: &StateSimulation, node: NodeId, drains_first: bool) {
    sleep(Duration::from_millis(50)).await;
    if drains_first {
        let status = sim.node(node).drain(node, secs(10)).await.unwrap();
        assert!(status.is_safe_to_stop(), "{status:?}");
    }
    sim.host(node).stop().await;
    sleep(Duration::from_millis(300)).await;
    sim.host(node).boot().await;
    sim.node(node).wait_ready(secs(20)).await.unwrap();
}

async fn roll(world: World) {
    world.set_profile(Profile::default());
    let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
    let remote: Handle = world.client().await.state(NAME).unwrap();
    let mut total = remote.propose(Command::Add(1)).await.unwrap().answer;
    let mut pauses = Vec::new();
    for (role, drains_first) in [(0, false), (1, false), (0, true)] {
        sim.assert_all_have(total).await;
        let node = sim.roles()[role];
        let local = sim.handle(node % 3 + 1);
        let is_over = AtomicBool::new(false);
        let restarted = async {
            restart(&sim, node, drains_first).await;
            is_over.store(true, Relaxed);
        };
        let ((), of_client, of_node) = tokio::join!(
            biased;
            restarted,
            propose_until(&remote, &is_over),
            propose_until(&local, &is_over)
        );
        for (count, longest) in [of_client, of_node] {
            total += count;
            pauses.push(longest);
        }
    }
    sim.assert_all_have(total).await;
    assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE), "{pauses:?}");
}

#[test]
fn commands_of_clients_and_of_other_nodes_hardly_pause_in_a_planned_restart() {
    rivven_sim::run(seeds(0), roll);
}

#[test]
fn a_waiting_call_moves_to_another_node_before_its_node_stops() {
    rivven_sim::run(seeds(1), async |world| {
        world.set_profile(Profile::default());
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        sim.assert_all_have(0).await;
        let [leader, other, _] = sim.roles();
        let remote: Handle = world.client().await.state(NAME).unwrap();
        let mut watch = remote.watch(Query::Total);
        watch.next().await.unwrap();
        let stopped = async {
            sleep(MAX_PAUSE).await;
            sim.host(leader).stop().await;
        };
        let changed = async {
            sleep(MAX_PAUSE * 3).await;
            sim.add(other, 1).await;
            Instant::now()
        };
        let seen = async {
            assert_eq!(watch.next().await.unwrap().answer, 1);
            Instant::now()
        };
        let ((), changed, seen) = tokio::join!(biased; stopped, changed, seen);
        assert!(seen < changed + MAX_PAUSE, "{:?}", seen - changed);
    });
}
