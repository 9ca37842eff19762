//! Faults that end by themselves: those of the whole cluster, and actions of operators and clients.

use std::time::Duration;

use rivven_cluster::keys::MAX_VALUE_BYTES;
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::{
    Fault, World,
    keys::LARGE_KEY,
    machine::Machine,
    model::{announce, inflict},
    rng::Chance,
};

/// Causes a fault that cannot [last](Fault::can_last), and returns when it is over.
pub(crate) async fn pass(
    world: &World,
    fault: Fault,
    machine: &Machine,
    time: Duration,
    chance: &mut Chance,
) {
    if !matches!(fault, Fault::Drain | Fault::Join | Fault::LargeValue) {
        return inflict(&world.site(), fault, machine, time, chance).await;
    }
    announce(world.trace(), fault, machine.id());
    let machines = world.machines();
    match fault {
        Fault::Drain if chance.percent(50) => {
            for drained in [true, false] {
                drain(&machines, machine.id(), drained).await;
                sleep(time).await;
            }
        }
        Fault::Drain => empty(&machines, machine.id(), time).await,
        Fault::Join => world.join().await,
        _ => {
            if let Some(cluster) = machine.cluster() {
                // Other faults may prevent the write.
                let _ = cluster.kv().put(LARGE_KEY, vec![b'x'; MAX_VALUE_BYTES]).await;
            }
        }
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
