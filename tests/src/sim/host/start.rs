//! Start of a simulated machine's node.

use std::{collections::BTreeMap, time::Duration};

use rivven_raft::{
    NodeDir, NodeId, PeerAddr, RaftConfig, RaftNode,
    keys::KvStore,
    membership::{InstanceId, JoinAs},
};
use rivven_sim::internal::Boot;
use rivven_transport::{LocalIdentity, Router, Transport};
use rivven_types::ClusterId;
use tokio::time::sleep;

use super::{Host, Node};
use crate::sim::{Chance, priority};

/// Cluster id of every simulation.
const CLUSTER: ClusterId = ClusterId::from_bytes([0x51; 16]);

/// Pause between two attempts of a node to announce its priority.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(500);

/// Address of a node in memberships, which the simulated network does not use.
fn addr(id: NodeId) -> Option<PeerAddr> {
    format!("node-{id}:9093").parse().ok()
}

/// Random part of the id of a node's data directory, which differs after each wipe.
fn disk(seed: u64, id: NodeId, wipes: u64) -> [u8; 16] {
    let random = Chance::new(seed, id << 16 | 2).bits();
    (u128::from(random) << 64 | u128::from(wipes)).to_le_bytes()
}

/// Interval at which a node that starts with a full disk checks for space.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) type Started = Result<(Node, Transport), String>;

pub(super) async fn start(host: Host, boot: Boot) -> Started {
    // A full disk delays the start, as it does for `rivven-node`.
    while !host.log().has_room() {
        sleep(ROOM_CHECK_INTERVAL).await;
    }
    let world = host.world();
    let tasks = boot.tasks;
    let wipes = host.state().wipes;
    let dir = NodeDir::open(
        &host.system().dir,
        CLUSTER,
        host.id(),
        disk(world.seed, host.id(), wipes),
    )
    .map_err(|error| error.to_string())?;
    let identity = LocalIdentity {
        cluster: CLUSTER,
        node: host.id(),
        instance: dir.instance(),
        boot_epoch: dir.boot_epoch(),
    };
    let router = Router::new();
    let transport = world
        .network
        .join_in(identity, router.clone(), tasks.clone())
        .map_err(|error| error.to_string())?;
    let founds = world.founders.contains(&host.id()) && wipes == 0;
    let peers = if founds { &world.founders } else { &world.everybody };
    let config = RaftConfig {
        node_id: host.id(),
        peers: peers.iter().copied().filter(|peer| *peer != host.id()).collect(),
        election_timeout_ms: world.election_ms.clone(),
        heartbeat_interval_ms: world.heartbeat_ms,
    };
    let mut builder = RaftNode::builder(config);
    if !founds {
        builder = builder.joining(join_as(host.id()));
    }
    if world.lease_reads {
        builder = builder.lease_reads();
    }
    let node = builder
        .transport(transport.clone(), router)
        .data_dir(dir)
        .simulated_disk(host.log())
        .tasks(tasks.clone())
        .seed(boot.seed)
        .clock_percent(boot.clock_percent)
        .snapshot_every(world.snapshot_every)
        .replace(world.replace)
        .priority_hold(priority::HOLD)
        .state_machine(KvStore::new())
        .start()
        .await
        .map_err(|error| error.to_string())?;
    if founds && !node.status().initialized {
        let founder = |id: &NodeId| {
            let instance = InstanceId::from_random(disk(world.seed, *id, 0));
            Some((*id, (addr(*id)?, instance)))
        };
        let voters: BTreeMap<_, _> = world.founders.iter().filter_map(founder).collect();
        // An earlier start of the founders may have initialized the group.
        let _ = node.initialize_bound(voters).await;
    }
    if let Some(priority) = world.priorities.get(&host.id()) {
        let join = join_as(host.id()).priority(*priority);
        let text = format_args!("node {} is of priority {priority}", host.id());
        world.trace.event(text);
        drop(tasks.spawn(announce(node.clone(), join)));
    }
    Ok((node, transport))
}

fn join_as(id: NodeId) -> JoinAs {
    let join = JoinAs::new();
    match addr(id) {
        Some(addr) => join.addr(addr),
        None => join,
    }
}

/// Announces the node's priority until the group has accepted it. Ends with the process.
async fn announce(node: Node, join: JoinAs) {
    while node.announce(join.clone()).await.is_err() {
        sleep(ANNOUNCE_PAUSE).await;
    }
}
