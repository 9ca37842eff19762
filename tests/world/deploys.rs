//! Drains and shutdowns of nodes that have work.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{
    Check, Cluster, Consistency, HealthState, KvTxn, Outcome, TopicSpec,
    identity::Roles,
    keys::KvOp,
    lifecycle::DrainBlocker,
    membership::{MemberChange, MemberOptions},
    services::{Service, ServiceFuture, ServiceNode, ServiceReport},
    transport::{CallCtx, Rejection, methods},
};
use rivven_sim::{Host, World, run};
use tokio::time::{Instant, sleep};

#[path = "billing.rs"]
mod billing;
#[path = "payments.rs"]
mod payments;

use self::payments::Pay;
use crate::shop::{
    self, Release,
    journal::{Journal, Tally},
    load::Load,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

methods! {
    /// Takes this many seconds.
    Slow = 0x8000, "test.slow", Client, 16 => 0, u32 => (), Roles::ANY;
    Keep = 0x8001, "test.keep", Client, 0 => 0, () => ();
}

async fn restart(host: &Host<Cluster>) {
    let stopped = host.cluster().unwrap();
    host.stop().await;
    assert_eq!(stopped.shutdown().await.warnings, [""; 0], "node {}", host.id());
    drop(stopped);
    host.boot().await;
    host.cluster().unwrap().wait_ready(MINUTE).await.unwrap();
    sleep(SECOND).await;
}

async fn drain(host: &Host<Cluster>) {
    let drained = host.cluster().unwrap().drain(host.id(), MINUTE).await.unwrap();
    assert_eq!(drained.blockers, []);
}

async fn deploy_everything(world: World) {
    let origin = Instant::now();
    let (journal, entries) = Journal::in_memory(Arc::new(move || origin.elapsed()));
    let release = Arc::new(Mutex::new(Release::First));
    let of_nodes = journal.clone();
    let installed = Arc::clone(&release);
    let hosts = world.cluster(4, move |node| {
        let journal = of_nodes.clone();
        let release = *installed.lock().unwrap();
        async move { shop::start(node.config(), &node.dir(), release, journal).await }
    });
    let hosts = hosts.await;
    let first = || hosts[0].cluster().unwrap();
    first()
        .partitions()
        .create_topic(shop::TOPIC, TopicSpec::new(4))
        .await
        .unwrap();
    let client = world.client().await;
    let load = Load::start(&client, journal.clone()).await.unwrap();
    sleep(3 * SECOND).await;
    let began = journal.now();
    for host in &hosts {
        restart(host).await;
    }
    drain(&hosts[0]).await;
    first().resume(1).await.unwrap();
    *release.lock().unwrap() = Release::Second;
    for host in &hosts {
        drain(host).await;
        restart(host).await;
    }
    let removal = MemberChange::Remove { node: 4 };
    first()
        .change_membership(removal, MemberOptions::default())
        .await
        .unwrap();
    hosts[3].stop().await;
    sleep(SECOND).await;
    let ended = journal.now();
    load.finish(&client).await.unwrap();
    let checked = journal.now();
    sleep(SECOND).await;
    let tally = Tally::of(entries.take(), began..ended, checked);
    tally.check(SECOND / 4).unwrap();
}

#[test]
fn no_part_of_an_application_notices_restarts_drains_an_upgrade_or_a_scale_down() {
    run(0, deploy_everything);
}

/// Three nodes that serve [`Slow`].
async fn slow_nodes(world: &World) -> Vec<Cluster> {
    let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
    let nodes = Vec::from_iter(hosts.iter().map(|host| host.cluster().unwrap()));
    for node in &nodes {
        node.router().register::<Slow, _, _>(async |_, seconds| {
            sleep(seconds * SECOND).await;
            Ok(())
        });
    }
    nodes
}

#[test]
fn a_shutdown_finishes_calls_within_its_time_refuses_new_ones_and_names_the_rest() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        nodes[1].lifecycle().set_finish_time(10 * SECOND);
        let _ignored = nodes[1].lifecycle().begin("export");
        let _held = nodes[1].lock("ann@example.org").lock().await.unwrap();
        let client = world.client().await;
        let call = async |after, seconds| {
            sleep(after).await;
            client.call::<Slow>(2, &seconds, CallCtx::timeout(MINUTE)).await
        };
        let shutdown = async {
            sleep(SECOND).await;
            nodes[1].shutdown().await
        };
        let (short, long, late, report) = tokio::join!(
            call(Duration::ZERO, 9),
            call(Duration::ZERO, 50),
            call(2 * SECOND, 0),
            shutdown
        );
        short.unwrap();
        assert_eq!(long.unwrap_err().outcome(), Outcome::Unknown);
        assert_eq!(late.unwrap_err().code(), "shutting-down");
        let [cut, held] = &report.warnings[..] else {
            panic!("{report:?}");
        };
        assert!(
            cut.contains("export, test.slow") && held.contains("ann@example.org"),
            "{report:?}"
        );
    });
}

#[test]
fn a_drain_names_running_work_cuts_none_and_can_be_undone() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let lifecycle = nodes[1].lifecycle();
        let work = lifecycle.begin("export");
        let drained = nodes[0].drain(2, 20 * SECOND).await.unwrap();
        let names = vec!["export".to_owned()];
        assert_eq!(drained.blockers, [DrainBlocker::Work { names }]);
        drop(work);
        assert!(nodes[0].drain(2, SECOND).await.unwrap().is_safe_to_stop());
        let client = world.client().await;
        let call = || client.call::<Slow>(2, &0, CallCtx::timeout(SECOND));
        assert_eq!(call().await.unwrap_err().code(), "shutting-down");
        nodes[0].resume(2).await.unwrap();
        assert!(lifecycle.resumed().await);
        call().await.unwrap();
    });
}

#[test]
fn a_write_can_depend_on_a_lock_whose_name_begins_like_another() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let _other = nodes[0].lock("ann@example.org").lock().await.unwrap();
        let guard = nodes[1].lock("ann").try_lock().await.unwrap().unwrap();
        let txn = KvTxn::new().when(guard.is_held()).then(KvOp::put("cart", "tea"));
        assert!(nodes[1].kv().txn(txn.clone()).await.unwrap().succeeded);
        guard.unlock().await.unwrap();
        assert!(!nodes[1].kv().txn(txn).await.unwrap().succeeded);
    });
}

/// Service that keeps what [`Keep`] brings, until its hand-over.
#[derive(Default)]
struct Keeper {
    kept: Mutex<u32>,
    is_unready: AtomicBool,
}

impl Service for Keeper {
    fn name(&self) -> &'static str {
        "keeper"
    }

    fn start_on(self: Arc<Self>, node: &ServiceNode) -> Result<(), String> {
        node.router().serve(Keep, &self, async |keeper, ()| {
            *keeper.kept.lock().unwrap() += 1;
            Ok(())
        });
        Ok(())
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        let is_ready = !self.is_unready.load(Ordering::Relaxed);
        report.checks.push(Check::new("database", is_ready, "no answer"));
        report
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(async {
            *self.kept.lock().unwrap() = 0;
            sleep(SECOND).await;
            Vec::new()
        })
    }
}

fn add_keeper(node: &Cluster) -> Arc<Keeper> {
    let keeper = Arc::new(Keeper::default());
    node.add_service(keeper.clone()).unwrap();
    keeper
}

#[test]
fn what_other_nodes_bring_during_a_hand_over_is_handed_over_too() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let keeper = add_keeper(&nodes[1]);
        let bring = async {
            while nodes[0]
                .call::<Keep>(2, &(), CallCtx::timeout(SECOND))
                .await
                .is_ok()
            {
                sleep(SECOND / 10).await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            report = nodes[1].shutdown() => assert_eq!(report.warnings, [""; 0]),
            () = bring => {}
        }
        assert_eq!(*keeper.kept.lock().unwrap(), 0);
    });
}

/// Provokes and resolves `node-not-ready`.
#[test]
fn a_node_that_is_not_ready_has_a_finding() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let keepers = Vec::from_iter(nodes.iter().map(add_keeper));
        for (unready, state) in [
            (1, HealthState::Degraded),
            (3, HealthState::Unhealthy),
            (0, HealthState::Healthy),
        ] {
            for (at, keeper) in keepers.iter().enumerate() {
                keeper.is_unready.store(at < unready, Ordering::Relaxed);
            }
            sleep(5 * SECOND).await;
            let health = nodes[2].health().await;
            let named = health
                .findings
                .iter()
                .filter(|finding| finding.code == "node-not-ready" && finding.message.contains("database"));
            assert_eq!(
                (health.state, named.count()),
                (state, unready),
                "{}",
                health.summary
            );
        }
    });
}

#[test]
fn a_loop_pauses_in_a_drain_and_no_step_of_it_is_cut() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let steps = Mutex::new(Vec::new());
        let step = || async {
            steps.lock().unwrap().push("begun".to_owned());
            sleep(3 * SECOND).await;
            steps.lock().unwrap().push("ended".to_owned());
        };
        let operate = async {
            sleep(SECOND).await;
            assert_eq!(nodes[0].drain(2, MINUTE).await.unwrap().blockers, []);
            sleep(10 * SECOND).await;
            assert_eq!(*steps.lock().unwrap(), ["begun", "ended"]);
            nodes[0].resume(2).await.unwrap();
            sleep(SECOND).await;
            nodes[1].shutdown().await
        };
        let ((), report) = tokio::join!(billing::bill(&nodes[1], step), operate);
        assert_eq!(report.warnings, [""; 0]);
        assert_eq!(*steps.lock().unwrap(), ["begun", "ended", "begun", "ended"]);
    });
}

#[test]
fn a_shutdown_waits_for_a_handler_that_runs_on_without_its_caller() {
    run(0, async |world| {
        let nodes = slow_nodes(&world).await;
        let kv = nodes[1].kv();
        nodes[1].router().register::<Pay, _, _>(move |_, card| {
            let kv = kv.clone();
            async move {
                sleep(3 * SECOND).await;
                kv.put(card, "paid").await.map_err(Rejection::maybe_executed)?;
                Ok(())
            }
        });
        let client = world.client().await;
        let call = client
            .call::<Pay>(2, &"card".into(), CallCtx::timeout(SECOND))
            .await;
        assert_eq!(call.unwrap_err().outcome(), Outcome::Unknown);
        world.hosts::<Cluster>()[1].stop().await;
        let paid = client.kv().get("card", Consistency::Linearizable).await;
        assert!(paid.unwrap().is_some());
    });
}

#[test]
fn a_refused_call_makes_its_client_give_up_no_running_one() {
    run(0..3, async |world| {
        let nodes = slow_nodes(&world).await;
        let client = world.client().await;
        let leader = nodes[0].health().await.leader.unwrap();
        let leader = nodes.iter().position(|node| node.node_id() == leader);
        let began = Instant::now();
        let call = async |seconds: u32| {
            client
                .call_any::<Slow>(&seconds, CallCtx::timeout(MINUTE))
                .await
                .unwrap()
        };
        let stop = async {
            sleep(SECOND / 2).await;
            world.hosts::<Cluster>()[leader.unwrap()].stop().await;
        };
        let others = async {
            while began.elapsed() < 3 * SECOND {
                call(0).await;
                sleep(SECOND / 10).await;
            }
        };
        let long = async {
            call(3).await;
            began.elapsed()
        };
        let (took, (), ()) = tokio::join!(long, stop, others);
        assert!(took < 3 * SECOND + SECOND / 4, "it was repeated: {took:?}");
    });
}
