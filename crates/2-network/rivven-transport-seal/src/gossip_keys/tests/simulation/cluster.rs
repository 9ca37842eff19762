//! Five simulated nodes with real keyrings, rotations, sealers and openers, over the in-process network.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_transport_rpc::{LinkProfile, MemoryNetwork, Router, TaskGroup, Transport};
use rivven_types::{
    NodeId,
    internal::{SplitMix64, lock},
};
use tokio::time::{Instant, sleep};

use super::{
    super::local,
    Fault,
    checker::Checker,
    world::{EVERYBODY, World, pair},
};
use crate::{
    datagram::{DatagramOpener, DatagramSealer, KeyRing, OpenError},
    gossip_keys::{CallerMembership, KeyDemand, KeyRingStore, KeyRotation, RotationInput, RotationPolicy},
};

/// Interval between rounds of a controller. Longer than any node needs to catch up by itself, so that
/// controllers do not hide nodes that fail to.
const ROUND_EVERY: Duration = Duration::from_secs(10);

/// Longest pause between a confirmation and the step that follows, so a confirmation may be outdated.
const LONGEST_PAUSE: Duration = Duration::from_millis(300);

const HASTY: RotationPolicy = RotationPolicy {
    interval: Duration::from_secs(8),
    grace: Duration::from_secs(2),
    urgent_wait: Duration::from_secs(5),
};

struct Node {
    keyring: Arc<KeyRingStore>,
    transport: Transport,
    tasks: TaskGroup,
    sealer: DatagramSealer,
    opener: DatagramOpener,
}

pub(super) struct Cluster {
    network: MemoryNetwork,
    world: Arc<Mutex<World>>,
    nodes: BTreeMap<NodeId, Node>,
    disks: BTreeMap<NodeId, KeyRing>,
    boots: u64,
    start: Instant,
    fault: Fault,
    pub(super) checker: Checker,
}

impl Cluster {
    pub(super) fn new(seed: u64, first: Option<&KeyRing>, fault: Fault) -> Self {
        let disks = first.map(|ring| EVERYBODY.map(|node| (node, ring.clone())).collect());
        let network = MemoryNetwork::seeded(seed);
        network.default_link(LinkProfile {
            delay: Duration::from_millis(40),
            jitter: Duration::from_millis(80),
            ..LinkProfile::default()
        });
        let mut cluster = Self {
            network,
            world: Arc::new(Mutex::new(World::new())),
            nodes: BTreeMap::new(),
            disks: disks.unwrap_or_default(),
            boots: 0,
            start: Instant::now(),
            fault,
            checker: Checker::new(),
        };
        cluster.start_all();
        cluster
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        lock(&self.world)
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Epoch of the key that `node` seals under, or would seal under after a restart.
    pub(super) fn epoch(&self, node: NodeId) -> u64 {
        let held = self.nodes.get(&node).and_then(|node| node.keyring.held());
        let kept = self.disks.get(&node);
        held.as_deref().or(kept).map_or(0, |ring| ring.current().epoch())
    }

    pub(super) fn boot(&mut self, node: NodeId) {
        if self.is_up(node) {
            return;
        }
        self.boots += 1;
        let tasks = TaskGroup::current();
        let keyring = KeyRingStore::holding(self.disks.get(&node).cloned(), None, tasks.clone());
        let router = Router::new();
        keyring.serve(&router, |_| CallerMembership {
            belongs: true,
            removals: u64::MAX,
        });
        let identity = local(node, self.boots);
        let transport = self.network.join(identity.clone(), router).unwrap();
        let peers = || EVERYBODY.collect();
        tasks.spawn(Arc::clone(&keyring).follow(transport.clone(), peers, false));
        let booted = Node {
            sealer: DatagramSealer::new(keyring.keys(), &identity),
            opener: DatagramOpener::new(keyring.keys(), identity.cluster),
            keyring,
            transport,
            tasks,
        };
        self.nodes.insert(node, booted);
        let mut world = self.world();
        world.up.insert(node);
        world.settle();
    }

    pub(super) fn start_all(&mut self) {
        for node in EVERYBODY {
            self.boot(node);
        }
    }

    pub(super) async fn crash(&mut self, node: NodeId) {
        let Some(crashed) = self.nodes.remove(&node) else {
            return;
        };
        crashed.tasks.abort();
        crashed.transport.shutdown(Duration::ZERO).await;
        let held = crashed
            .keyring
            .held()
            .filter(|_| self.fault != Fault::KeepNothing);
        if let Some(held) = held {
            self.disks.insert(node, (*held).clone());
        }
        self.checker.forget(node);
        let mut world = self.world();
        world.up.remove(&node);
        world.settle();
    }

    pub(super) fn cut(&self, one: NodeId, other: NodeId) {
        if one != other {
            self.network.partition(&[one], &[other]);
            let mut world = self.world();
            world.cuts.insert(pair(one, other));
            world.settle();
        }
    }

    pub(super) fn split(&self, side: &[NodeId]) {
        let rest: Vec<NodeId> = EVERYBODY.filter(|node| !side.contains(node)).collect();
        for (one, other) in side.iter().flat_map(|one| rest.iter().map(move |it| (*one, *it))) {
            self.cut(one, other);
        }
    }

    /// Ends every cut of one node, or of all nodes.
    pub(super) fn heal(&self, node: Option<NodeId>) {
        let mut world = self.world();
        let healed = |(one, other): &(NodeId, NodeId)| node.is_none_or(|node| *one == node || *other == node);
        for (one, other) in world.cuts.iter().filter(|cut| healed(cut)) {
            self.network.heal_link(*one, *other);
            self.network.heal_link(*other, *one);
        }
        world.cuts.retain(|cut| !healed(cut));
        world.settle();
    }

    /// Runs `node` as the controller of `term` until controllers are disabled. It does not learn of other
    /// controllers.
    pub(super) fn run_controller(&self, node: NodeId, term: u64, seed: u64) {
        let Some(at) = self.nodes.get(&node) else { return };
        let keyring = Arc::clone(&at.keyring);
        let transport = at.transport.clone();
        let world = Arc::clone(&self.world);
        let start = self.start;
        let fault = self.fault;
        at.tasks.spawn(async move {
            let mut rotation = KeyRotation::new();
            let random = Mutex::new(SplitMix64::new(seed, term));
            while lock(&world).has_controller {
                let heard = lock(&world).heard_by(node);
                let input = RotationInput {
                    term,
                    now_ms: u64::try_from(start.elapsed().as_millis()).unwrap(),
                    members: EVERYBODY.map(|node| (node, heard.contains(&node))).collect(),
                    demand: KeyDemand::default(),
                    policy: HASTY,
                };
                let confirm = || async {
                    let leads = lock(&world).leads(node, term);
                    let pause = random.lock().unwrap().up_to(LONGEST_PAUSE);
                    sleep(pause).await;
                    leads
                };
                rotation.round(&keyring, &transport, &input, confirm).await;
                if fault == Fault::ActivateByMajority {
                    // [`plan`](crate::gossip_keys::plan) treats members that have not acknowledged as dead.
                    let mut majority = input.clone();
                    for silent in rotation.waiting_for(&keyring, &input) {
                        majority.members.insert(silent, false);
                    }
                    rotation.round(&keyring, &transport, &majority, confirm).await;
                }
                sleep(ROUND_EVERY).await;
            }
        });
    }

    /// Lets every node send a datagram to every reachable node.
    pub(super) fn gossip(&mut self) -> Result<(), String> {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for from in &ids {
            let mut sealed = Vec::new();
            let sender = self.nodes.get_mut(from).unwrap();
            if sender.sealer.seal(b"news", &mut sealed).is_err() {
                continue;
            }
            let theirs = sender.keyring.keys().ring().unwrap();
            self.checker.sees_ring(*from, &theirs)?;
            for to in ids.iter().filter(|to| *to != from) {
                let world = lock(&self.world);
                if !world.linked(*from, *to) {
                    continue;
                }
                let receiver = self.nodes.get_mut(to).unwrap();
                let opened = receiver.opener.open(&sealed, &mut Vec::new());
                let ours = receiver.keyring.keys().ring();
                match opened {
                    Ok(_) => {}
                    Err(OpenError::UnknownKey(_) | OpenError::NotAuthentic) => {
                        if self.fault != Fault::NeverFetch {
                            receiver.keyring.keys().report_missing();
                        }
                    }
                    Err(error) => return Err(format!("{from} to {to}: {error}")),
                }
                let heard = self.checker.hears(&world, (*from, *to), opened.is_ok());
                heard.map_err(|broken| format!("{broken}: {theirs:?} against {ours:?}"))?;
            }
        }
        Ok(())
    }

    pub(super) fn stop(&self) {
        for node in self.nodes.values() {
            node.tasks.abort();
        }
    }
}
