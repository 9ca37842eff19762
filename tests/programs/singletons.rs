//! Singletons whose jobs fail, and writes that a run guards.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod manual;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use rivven_cluster::{Cluster, SingletonRun};
use rivven_sim::run;
use tokio::{sync::mpsc, time::sleep};

use crate::shards::findings;

const SECOND: Duration = Duration::from_secs(1);

/// Provokes and resolves `singleton-failing`.
#[test]
fn a_job_that_keeps_failing_backs_off_and_is_a_finding_until_it_runs() {
    run(0, async |world| {
        world.allow_panics("as planned");
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        let nodes = Vec::from_iter(hosts.iter().map(|host| host.cluster().unwrap()));
        let is_broken = Arc::new(AtomicBool::new(true));
        let starts = Arc::new(AtomicU32::new(0));
        for node in &nodes {
            let is_broken = Arc::clone(&is_broken);
            let starts = Arc::clone(&starts);
            let offered = node.singleton("billing", async move |run| {
                match (is_broken.load(Relaxed), starts.fetch_add(1, Relaxed) % 2) {
                    (true, 0) => panic!("as planned"),
                    (true, _) => return Err("the bank is away".into()),
                    (false, _) => run.cancelled().await,
                }
                Ok(())
            });
            offered.unwrap();
        }
        sleep(25 * SECOND).await;
        // Each node starts it after 0, 1, 3, 7 and 15 s.
        assert_eq!(starts.load(Relaxed), 15);
        assert_eq!(findings(&nodes[0], "singleton-failing").await, 3);
        is_broken.store(false, Relaxed);
        sleep(25 * SECOND).await;
        assert_eq!(findings(&nodes[0], "singleton-failing").await, 0);
    });
}

#[test]
fn a_run_that_has_ended_cannot_write() {
    run(0, async |world| {
        let hosts = world.cluster(1, |node| Cluster::start(node.config())).await;
        let node = hosts[0].cluster().unwrap();
        let (begun, mut runs) = mpsc::unbounded_channel();
        let job = async move |run: SingletonRun| {
            begun.send(run.clone()).unwrap();
            run.cancelled().await;
        };
        let singleton = node.singleton("planner", job).unwrap();
        let run = runs.recv().await.unwrap();
        let plan = run.key::<u64>("plan").only_if(run.is_held());
        plan.put(&1).await.unwrap();
        singleton.stop().await;
        assert_eq!(plan.put(&2).await.unwrap_err().code(), "guard-failed");
        assert_eq!(plan.get().await.unwrap(), Some(1));
    });
}

#[test]
fn the_job_of_the_manual_counts_on_when_its_node_dies() {
    run(0, async |world| {
        let hosts = world.cluster(3, async |node| {
            let cluster = Cluster::start(node.config()).await?;
            manual::offer(&cluster, SECOND).map(|()| cluster)
        });
        let hosts = hosts.await;
        let client = world.client().await;
        let mut before = None;
        for host in &hosts {
            host.kill().await;
            sleep(8 * SECOND).await;
            let invoices = client.key::<u64>("invoices").get().await.unwrap();
            assert!(invoices > before, "{invoices:?}, {before:?}");
            before = invoices;
            world.settle().await;
        }
    });
}
