//! Shards of a program that fails, waits or is deployed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod moves;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{
    Cluster, NodeId, StartError,
    hashring::key_partition,
    identity::Roles,
    shards::{OwnerMethod, Shard},
    transport::{CallCtx, Rejection, methods},
};
use rivven_sim::{Host, World, run};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const SET: &str = "set";

methods! {
    /// Returns the owner of a key.
    Who = 0x8100, "test.who", Client, 64 => 16, String => NodeId, Roles::ANY;
    /// Divides 60 by a number.
    Divide = 0x8101, "test.divide", Client, 64 => 16, (String, u64) => u64, Roles::ANY;
}

impl OwnerMethod for Who {
    fn key(key: &String) -> impl AsRef<[u8]> {
        key
    }
}

impl OwnerMethod for Divide {
    fn key((key, _): &Self::Request) -> impl AsRef<[u8]> {
        key
    }
}

/// Fault of the program on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Fails,
    Panics,
    Hangs,
    WrongCount,
    FailsFirstShard,
}

/// Three nodes that serve a set, and the faults that their programs have.
struct Rig {
    hosts: Vec<Host<Cluster>>,
    faults: Arc<Mutex<BTreeMap<NodeId, Fault>>>,
    count: u32,
}

impl Rig {
    async fn start(world: &World, count: u32, fault: Option<Fault>) -> Self {
        world.allow_panics("as planned");
        let faults: BTreeMap<_, _> = (1..=3).filter_map(|id| Some((id, fault?))).collect();
        let faults = Arc::new(Mutex::new(faults));
        let of_nodes = Arc::clone(&faults);
        let hosts = world.cluster(3, move |node| {
            let faults = Arc::clone(&of_nodes);
            async move {
                let cluster = Cluster::start(node.config()).await?;
                serve(&cluster, count, faults).map(|()| cluster)
            }
        });
        let hosts = hosts.await;
        sleep(10 * SECOND).await;
        Self { hosts, faults, count }
    }

    fn node(&self, at: usize) -> Cluster {
        self.hosts[at].cluster().unwrap()
    }

    fn set_fault(&self, at: usize, fault: Option<Fault>) {
        let id = self.hosts[at].id();
        let mut faults = self.faults.lock().unwrap();
        faults.remove(&id);
        faults.extend(fault.map(|fault| (id, fault)));
    }

    async fn is_safe_to_stop(&self, at: usize) -> bool {
        let drained = self.node(at).drain(self.hosts[at].id(), 10 * SECOND).await;
        drained.unwrap().is_safe_to_stop()
    }

    /// Restarts a node with a release that has `fault`. Returns whether it is ready at any moment `within` that time.
    async fn deploy(&self, at: usize, fault: Option<Fault>, within: Duration) -> bool {
        self.hosts[at].stop().await;
        self.set_fault(at, fault);
        self.hosts[at].boot().await;
        while self.hosts[at].cluster().is_none() {
            sleep(SECOND / 100).await;
        }
        self.node(at).wait_ready(within).await.is_ok()
    }

    fn ready_nodes(&self) -> usize {
        let is_ready = |at: &usize| self.node(*at).readiness().iter().all(|check| check.ok);
        (0..3).filter(is_ready).count()
    }

    /// Node that answers for each shard.
    async fn owners(&self) -> Vec<Option<NodeId>> {
        owners(&self.node(2), self.count).await
    }

    /// Epoch of each shard, which rises with each move.
    fn epochs(&self) -> Vec<u64> {
        let map = self.node(2).partitions().assignments();
        let shards = map.topic(SET).unwrap().partitions();
        shards.map(|shard| shard.leader_epoch().0).collect()
    }
}

fn serve(node: &Cluster, count: u32, faults: Arc<Mutex<BTreeMap<NodeId, Fault>>>) -> Result<(), StartError> {
    let id = node.node_id();
    let is_miscounted = faults.lock().unwrap().get(&id) == Some(&Fault::WrongCount);
    let gain = async move |shard: Shard| {
        let fault = faults.lock().unwrap().get(&id).copied();
        match fault {
            Some(Fault::Fails) => Err("the database refuses the password".into()),
            Some(Fault::FailsFirstShard) if shard.number() == 0 => Err("a row is damaged".into()),
            Some(Fault::Panics) => panic!("as planned"),
            Some(Fault::Hangs) => pending().await,
            _ => Ok(()),
        }
    };
    let shards = node.shards(SET, count + u32::from(is_miscounted), gain)?;
    shards.serve(Who, move |_, _| async move { Ok(id) })
}

/// A key of the shard `number`.
fn key_of(number: u32, count: u32) -> String {
    let mut keys = (0..1_000).map(|key| key.to_string());
    keys.find(|key| key_partition(key.as_bytes(), count) == number)
        .unwrap()
}

async fn owners(node: &Cluster, count: u32) -> Vec<Option<NodeId>> {
    let ask = async |number| {
        let key = key_of(number, count);
        node.call_owner::<Who>(SET, &key, CallCtx::timeout(3 * SECOND))
            .await
            .ok()
    };
    join_all((0..count).map(ask)).await
}

/// Number of the findings with `code`.
pub(crate) async fn findings(node: &Cluster, code: &str) -> usize {
    let findings = node.health().await.findings;
    findings.iter().filter(|finding| finding.code == code).count()
}

#[test]
fn a_broken_release_is_never_ready_and_its_shards_go_back() {
    run(0, async |world| {
        let rig = Rig::start(&world, 6, None).await;
        for fault in [Fault::Fails, Fault::Panics, Fault::WrongCount, Fault::Hangs] {
            let within = if fault == Fault::Hangs { 25 } else { 10 };
            assert!(!rig.deploy(0, Some(fault), within * SECOND).await, "{fault:?}");
            let owners = rig.owners().await;
            let works = |owner: &Option<NodeId>| matches!(owner, Some(2 | 3));
            assert!(owners.iter().all(works), "{fault:?}: {owners:?}");
            assert_eq!(rig.ready_nodes(), 2, "{fault:?}");
            assert_eq!(findings(&rig.node(2), "shards-not-served").await, 1, "{fault:?}");
        }
        assert!(rig.deploy(0, None, 10 * SECOND).await);
    });
}

#[test]
fn a_broken_node_is_no_successor_even_for_a_single_shard_and_recovers_by_itself() {
    run(0, async |world| {
        let rig = Rig::start(&world, 1, None).await;
        for at in [0, 1] {
            assert!(!rig.deploy(at, Some(Fault::Fails), 8 * SECOND).await);
        }
        assert!(!rig.is_safe_to_stop(2).await);
        let node = rig.node(2);
        assert_eq!(node.partitions().leader(SET, 0).unwrap().node, 3);
        node.resume(3).await.unwrap();
        rig.set_fault(0, None);
        rig.node(0).wait_ready(60 * SECOND).await.unwrap();
        assert!(rig.is_safe_to_stop(2).await);
    });
}

#[test]
fn a_poisoned_shard_comes_to_rest_and_does_not_block_the_deploy_of_its_cure() {
    run(0, async |world| {
        let rig = Rig::start(&world, 6, Some(Fault::FailsFirstShard)).await;
        sleep(10 * SECOND).await;
        let epochs = rig.epochs();
        sleep(20 * SECOND).await;
        assert_eq!((rig.epochs(), rig.ready_nodes()), (epochs, 3));
        assert_eq!(rig.owners().await.iter().flatten().count(), 5);
        for at in 0..3 {
            assert!(rig.is_safe_to_stop(at).await, "{at}");
            assert!(rig.deploy(at, None, 10 * SECOND).await, "{at}");
            sleep(3 * SECOND).await;
            assert_eq!(rig.ready_nodes(), 3, "{at}");
        }
        assert_eq!(rig.owners().await.iter().flatten().count(), 6);
        assert_eq!(findings(&rig.node(0), "shards-not-served").await, 0);
    });
}

#[test]
fn an_outage_for_all_takes_no_node_out_of_service_and_its_findings_end_with_it() {
    run(0, async |world| {
        let rig = Rig::start(&world, 12, None).await;
        (0..3).for_each(|at| rig.set_fault(at, Some(Fault::Fails)));
        assert!(rig.deploy(0, Some(Fault::Fails), 30 * SECOND).await);
        sleep(10 * SECOND).await;
        let epochs = rig.epochs();
        sleep(15 * SECOND).await;
        assert_eq!((rig.epochs(), rig.ready_nodes()), (epochs, 3));
        assert!(rig.owners().await.iter().flatten().count() >= 5);
        (0..3).for_each(|at| rig.set_fault(at, None));
        sleep(45 * SECOND).await;
        assert_eq!(rig.owners().await.iter().flatten().count(), 12);
        assert_eq!(findings(&rig.node(0), "shards-not-served").await, 0);
    });
}

#[test]
fn nodes_without_a_weight_share_the_shards_and_can_be_drained() {
    run(0, async |world| {
        let hosts = world.cluster(4, async |node| {
            let mut config = node.config();
            config.weight = if node.id() == 1 { 100 } else { 0 };
            let cluster = Cluster::start(config).await?;
            if node.id() > 1 {
                serve(&cluster, 6, Arc::default())?;
            }
            Ok::<_, StartError>(cluster)
        });
        let hosts = hosts.await;
        let node = hosts[0].cluster().unwrap();
        let counts = async || {
            let owners = owners(&node, 6).await;
            [2, 3, 4].map(|id| owners.iter().filter(|owner| **owner == Some(id)).count())
        };
        sleep(10 * SECOND).await;
        assert_eq!(counts().await, [2, 2, 2]);
        assert!(node.drain(2, 10 * SECOND).await.unwrap().is_safe_to_stop());
        assert_eq!(counts().await, [0, 3, 3]);
    });
}

/// Provokes and resolves `handler-failing`.
#[test]
fn a_panic_resets_its_shard_and_handlers_that_keep_failing_are_findings() {
    run(0, async |world| {
        world.allow_panics("divide by zero");
        let hosts = world.cluster(1, |node| Cluster::start(node.config())).await;
        let node = hosts[0].cluster().unwrap();
        let shards = node.shards(SET, 1, async |_| Ok(Mutex::new(60))).unwrap();
        let divide = async |number: Arc<Mutex<u64>>, (_, by): (String, u64)| Ok(*number.lock().unwrap() / by);
        shards.serve(Divide, divide).unwrap();
        let call = async |by| {
            let ctx = CallCtx::timeout(10 * SECOND);
            node.call_owner::<Divide>(SET, &(String::new(), by), ctx)
                .await
                .ok()
        };
        for _ in 0..3 {
            assert_eq!(findings(&node, "handler-failing").await, 0);
            assert_eq!((call(0).await, call(2).await), (None, Some(30)));
            sleep(2 * SECOND).await;
        }
        assert_eq!(findings(&node, "handler-failing").await, 1);
        sleep(35 * SECOND).await;
        assert_eq!(findings(&node, "handler-failing").await, 0);

        let fails = Arc::new(AtomicBool::new(true));
        node.router()
            .serve(Who, &fails, async |fails: Arc<AtomicBool>, _| {
                match fails.load(Ordering::Relaxed) {
                    true => Err(Rejection::new("no-database", "the database is away")),
                    false => Ok(1),
                }
            });
        let ask = async || {
            node.call::<Who>(1, &String::new(), CallCtx::timeout(SECOND))
                .await
        };
        for _ in 0..12 {
            assert_eq!(ask().await.unwrap_err().code(), "no-database");
            sleep(SECOND).await;
        }
        assert_eq!(findings(&node, "handler-failing").await, 1);
        fails.store(false, Ordering::Relaxed);
        ask().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(findings(&node, "handler-failing").await, 0);

        let taken = shards.serve(Who, async |_, _| Ok(1));
        assert_eq!(taken.unwrap_err().code(), "service-invalid");
    });
}
