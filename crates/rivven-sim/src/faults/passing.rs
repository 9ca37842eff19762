//! Faults that end by themselves: those of the whole cluster, and actions of operators and clients.

use std::time::Duration;

use rivven_cluster::MAX_VALUE_BYTES;
use rivven_transport::LinkProfile;
use rivven_types::NodeId;
use tokio::time::sleep;

use super::kind::{Fault, announce};
use crate::{World, keys::LARGE_KEY, machine::Machine, rng::Chance, world::CALM};

/// Causes a fault that cannot [last](Fault::can_last), and returns when it is over.
pub(crate) async fn pass(
    world: &World,
    fault: Fault,
    machine: &Machine,
    time: Duration,
    chance: &mut Chance,
) {
    announce(world, fault, machine);
    let machines = world.machines();
    match fault {
        Fault::TornWrite => {
            machine.log().cut_power_after(1 + chance.below(20));
            sleep(time).await;
            restart(world, std::slice::from_ref(machine), time).await;
        }
        Fault::Blackout => restart(world, &machines, time).await,
        Fault::Loss => {
            let loss = LinkProfile {
                delay: chance.millis(0, 20),
                jitter: chance.millis(0, 30),
                loss: 0.1,
                reorder: 0.1,
                ..CALM
            };
            world.network().default_link(loss);
            sleep(time).await;
            world.network().default_link(CALM);
        }
        Fault::Drain if chance.percent(50) => {
            for drained in [true, false] {
                drain(&machines, machine.id(), drained).await;
                sleep(time).await;
            }
        }
        Fault::Drain => empty(&machines, machine.id(), time).await,
        Fault::Join => world.join().await,
        Fault::Outage => {
            let ids: Vec<_> = machines.iter().map(Machine::id).collect();
            for (at, id) in ids.iter().enumerate() {
                world.network().partition(&[*id], ids.split_at(at).0);
            }
            sleep(time).await;
            world.network().heal();
        }
        Fault::LargeValue => {
            if let Some(cluster) = machine.cluster() {
                // Other faults may prevent the write.
                let _ = cluster.kv().put(LARGE_KEY, vec![b'x'; MAX_VALUE_BYTES]).await;
            }
        }
        lasting => world.violation(format_args!("{lasting:?} does not end by itself")),
    }
}

async fn restart(world: &World, machines: &[Machine], time: Duration) {
    for machine in machines {
        machine.kill().await;
    }
    sleep(time).await;
    for machine in machines {
        world.boot_soon(machine);
    }
}

/// Moves all leaders away from a node, or lets it lead again. Does nothing if no node accepts the command.
async fn drain(machines: &[Machine], node: NodeId, drained: bool) {
    for cluster in machines.iter().filter_map(Machine::cluster) {
        let done = match drained {
            true => cluster.drain(node, Duration::ZERO).await.map(drop),
            false => cluster.resume(node).await,
        };
        if done.is_ok() {
            break;
        }
    }
}

/// Takes all partitions from a node for some time. Does nothing if no node accepts the command.
async fn empty(machines: &[Machine], node: NodeId, time: Duration) {
    for weight in [Some(0), None] {
        for cluster in machines.iter().filter_map(Machine::cluster) {
            if cluster.partitions().set_weight(node, weight).await.is_ok() {
                break;
            }
        }
        sleep(time).await;
    }
}
