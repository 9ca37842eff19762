//! Shards on whole clusters, with faults.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

#[expect(dead_code, reason = "its `main`")]
#[path = "../../crates/rivven-cluster/examples/carts.rs"]
mod carts;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{
    Cluster, HealthState, NodeId, StartError, TopicSpec,
    identity::Roles,
    shards::{OwnerMethod, Shard, ShardOwner},
    transport::{CallCtx, methods},
};
use rivven_sim::{Faults, Host, World, run};
use rivven_state::BoxError;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const SHARDS: u32 = 6;

methods! {
    /// Takes a key and a number of milliseconds to wait. Returns the owner and its token.
    Ask = 0x8000, "test.ask", Client, 64 => 32, (String, u64) => (NodeId, u64), Roles::ANY;
}

methods! {
    /// Takes a key. Its owner waits, and then asks the owners of all other keys.
    AskOthers = 0x8001, "test.ask-others", Client, 64 => 0, String => ();
}

impl OwnerMethod for AskOthers {
    fn key(key: &String) -> impl AsRef<[u8]> {
        key
    }
}

impl OwnerMethod for Ask {
    fn key((key, _): &Self::Request) -> impl AsRef<[u8]> {
        key
    }
}

/// Observer of all owners.
#[derive(Clone, Default)]
struct Owners {
    latest: Arc<Mutex<BTreeMap<u32, Shard>>>,
    losses: Arc<Mutex<u32>>,
    fails_first_shard: Arc<AtomicBool>,
}

impl ShardOwner for Owners {
    type Data = Shard;

    async fn gain(&self, shard: Shard) -> Result<Shard, BoxError> {
        if shard.number() == 0 && self.fails_first_shard.load(Ordering::Relaxed) {
            return Err("the store is away".into());
        }
        // A node that was paused since its check may come late.
        if shard.check().is_ok()
            && let Some(earlier) = self.latest.lock().unwrap().insert(shard.number(), shard.clone())
        {
            assert!(
                earlier.token() < shard.token() && earlier.check().is_err(),
                "two owners: {earlier:?}, {shard:?}"
            );
        }
        Ok(shard)
    }

    async fn lose(&self, _: Arc<Shard>) {
        *self.losses.lock().unwrap() += 1;
    }
}

async fn start(world: &World, owners: &Owners) -> Vec<Host<Cluster>> {
    let owners = owners.clone();
    let hosts = world.cluster(3, move |node| {
        let owners = owners.clone();
        async move {
            let cluster = Cluster::start(node.config()).await?;
            let id = node.id();
            cluster
                .shards("asks", SHARDS, owners)?
                .serve(Ask, move |shard, (_, wait_ms)| async move {
                    sleep(Duration::from_millis(wait_ms)).await;
                    Ok((id, shard.token()))
                })?;
            Ok::<_, StartError>(cluster)
        }
    });
    hosts.await
}

/// Owners of 24 keys, which reach all shards.
async fn ask_all(node: &Cluster, wait_ms: u64) -> Vec<(NodeId, u64)> {
    let ask = async |key: u32| {
        let ctx = CallCtx::timeout(30 * SECOND);
        node.call_owner::<Ask>("asks", &(key.to_string(), wait_ms), ctx)
            .await
            .unwrap()
    };
    join_all((0..24).map(ask)).await
}

#[test]
fn no_shard_has_two_owners_under_any_fault() {
    run(0..3, async |world| {
        let owners = Owners::default();
        let hosts = start(&world, &owners).await;
        ask_all(&hosts[0].cluster().unwrap(), 0).await;
        world
            .faults(Faults::everything().every(SECOND))
            .during(15 * SECOND)
            .await;
        ask_all(&hosts[0].cluster().unwrap(), 0).await;
        assert_eq!(owners.latest.lock().unwrap().len(), SHARDS as usize);
    });
}

#[test]
fn a_move_waits_for_running_calls_and_callers_follow_it() {
    run(0, async |world| {
        let owners = Owners::default();
        let hosts = start(&world, &owners).await;
        let node = hosts[0].cluster().unwrap();
        sleep(20 * SECOND).await;
        let before = ask_all(&node, 0).await;
        assert!(before.iter().any(|(owner, _)| *owner == 2));
        let losses = *owners.losses.lock().unwrap();
        let began = Instant::now();
        let after = async |time, wait_ms| {
            sleep(time).await;
            ask_all(&node, wait_ms).await
        };
        let shutdown = async {
            sleep(SECOND).await;
            hosts[1].cluster().unwrap().shutdown().await
        };
        let (running, later, report) =
            tokio::join!(after(Duration::ZERO, 3_000), after(2 * SECOND, 0), shutdown);
        assert_eq!((running, report.warnings), (before.clone(), vec![]));
        assert!(began.elapsed() < 4 * SECOND);
        for (before, later) in before.iter().zip(&later) {
            assert!(if before.0 == 2 {
                later.0 != 2 && later.1 > before.1
            } else {
                later == before
            });
        }
        assert_eq!(*owners.losses.lock().unwrap() - losses, SHARDS / 3);
    });
}

/// Provokes and resolves `shards-not-served`.
#[test]
fn a_failed_gain_another_count_and_the_name_of_a_topic_are_reported() {
    run(0, async |world| {
        let owners = Owners::default();
        owners.fails_first_shard.store(true, Ordering::Relaxed);
        let hosts = start(&world, &owners).await;
        let [one, two] = [0, 1].map(|at| hosts[at].cluster().unwrap());
        one.partitions()
            .create_topic("orders", TopicSpec::new(1))
            .await
            .unwrap();
        let serve = |node: &Cluster, name, count| node.shards(name, count, async |_| Ok(())).map(drop);
        serve(&one, "orders", 1).unwrap();
        serve(&one, "few", 2).unwrap();
        assert_eq!(serve(&one, "few", 2).unwrap_err().code(), "service-invalid");
        sleep(SECOND).await;
        let as_topic = two.partitions().ensure_topic("few", TopicSpec::new(2)).await;
        assert_eq!(as_topic.unwrap_err().code(), "topic-exists");
        serve(&two, "few", 3).unwrap();
        sleep(5 * SECOND).await;
        let health = one.health().await;
        let findings = health
            .findings
            .iter()
            .filter(|finding| finding.code == "shards-not-served");
        let messages = Vec::from_iter(findings.map(|finding| finding.message.as_str())).join("\n");
        for cause in ["the store is away", "a topic has this name", "has 2 shards"] {
            assert!(messages.contains(cause), "{messages}");
        }
        owners.fails_first_shard.store(false, Ordering::Relaxed);
        drop((one, two));
        for host in &hosts[..2] {
            host.stop().await;
            host.boot().await;
            sleep(5 * SECOND).await;
        }
        world.settle().await;
        let one = hosts[0].cluster().unwrap();
        one.partitions().delete_topic("few").await.unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(
            hosts[0].cluster().unwrap().health().await.state,
            HealthState::Healthy
        );
    });
}

#[test]
fn a_cart_survives_its_owner_and_the_example_stays_within_60_lines() {
    run(0, async |world| {
        let hosts = world.cluster(3, async |node| {
            let cluster = Cluster::start(node.config()).await?;
            carts::serve(&cluster).map(|()| cluster)
        });
        let hosts = hosts.await;
        let client = world.client().await;
        let add = async |item: &str| {
            let owner = client.owner("carts", "ann").with_timeout(30 * SECOND);
            owner.call(&carts::Add { item: item.into() }).await.unwrap()
        };
        for host in &hosts {
            add("tea;").await;
            host.kill().await;
            sleep(5 * SECOND).await;
            add("").await;
            host.boot().await;
            world.settle().await;
        }
        assert_eq!(add("").await, "tea;tea;tea;");
    });
    let example = include_str!("../../crates/rivven-cluster/examples/carts.rs");
    assert!(example.lines().count() <= 60);
}

#[test]
fn shards_that_call_one_another_move_without_waiting_for_each_other() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| async move {
            let cluster = Cluster::start(node.config()).await?;
            let shards = cluster.shards("asks", SHARDS, |_| async { Ok(()) })?;
            shards.serve(Ask, |_, _| async { Ok((0, 0)) })?;
            let weak = cluster.downgrade();
            shards.serve(AskOthers, move |_, _| {
                let node = weak.upgrade().unwrap();
                async move {
                    sleep(SECOND).await;
                    ask_all(&node, 0).await;
                    Ok(())
                }
            })?;
            Ok::<_, StartError>(cluster)
        });
        let hosts = hosts.await;
        let node = hosts[0].cluster().unwrap();
        sleep(20 * SECOND).await;
        let began = Instant::now();
        let ask = async |key: u32| {
            let ctx = CallCtx::timeout(30 * SECOND);
            node.call_owner::<AskOthers>("asks", &key.to_string(), ctx)
                .await
                .unwrap();
        };
        let stop = async {
            sleep(SECOND / 2).await;
            hosts[1].cluster().unwrap().shutdown().await
        };
        let (_, report) = tokio::join!(join_all((0..24).map(ask)), stop);
        assert_eq!(report.warnings, [""; 0]);
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn a_method_has_one_set_and_a_set_without_servers_or_with_a_hung_gain_is_reported() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        let nodes = Vec::from_iter(hosts.iter().map(|host| host.cluster().unwrap()));
        let hung = nodes[1].shards("hung", 2, |_| async {
            std::future::pending::<()>().await;
            Ok(())
        });
        hung.unwrap().serve(Ask, |_, _| async { Ok((0, 0)) }).unwrap();
        let other = nodes[1].shards("other", 2, |_| async { Ok(()) }).unwrap();
        let error = other.serve(Ask, |_, _| async { Ok((0, 0)) }).unwrap_err();
        assert_eq!(error.code(), "service-invalid");
        assert!(error.to_string().contains("in the set hung"), "{error}");
        sleep(20 * SECOND).await;
        let findings = format!("{:?}", nodes[0].health().await.findings);
        assert!(findings.contains("`gain` has not returned"), "{findings}");

        hosts[1].stop().await;
        sleep(20 * SECOND).await;
        let findings = format!("{:?}", nodes[0].health().await.findings);
        assert!(findings.contains("no node serves the shards hung"), "{findings}");
        let ctx = CallCtx::timeout(SECOND);
        let error = nodes[0]
            .call_owner::<Ask>("hung", &("key".into(), 0), ctx)
            .await
            .unwrap_err();
        assert_eq!(error.code(), "leaderless", "{error}");
        assert!(error.to_string().contains("no node serves a set"), "{error}");
    });
}
