//! Jobs that run once in the cluster, wherever its nodes die, drain or stop.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{Cluster, NodeId, SingletonRun};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::common::{TIMEOUT, new_rig, ready};

/// Runs of one job on all nodes.
struct Runs {
    begun: mpsc::UnboundedSender<(NodeId, SingletonRun)>,
    /// Highest token of a run that was valid.
    highest: Arc<AtomicU64>,
}

impl Runs {
    /// Offers the job on `node`. It checks all the time that no later run was valid before.
    fn offer(&self, node: &Cluster) {
        let begun = self.begun.clone();
        let highest = Arc::clone(&self.highest);
        let id = node.node_id();
        let job = move |run: SingletonRun| {
            let begun = begun.clone();
            let highest = Arc::clone(&highest);
            async move {
                begun.send((id, run.clone())).unwrap();
                let check = async {
                    loop {
                        let before = highest.load(Ordering::SeqCst);
                        if run.check().is_ok() {
                            assert!(before <= run.token(), "two runs at once");
                            highest.fetch_max(run.token(), Ordering::SeqCst);
                        }
                        sleep(Duration::from_millis(1)).await;
                    }
                };
                tokio::select! {
                    () = run.cancelled() => {}
                    () = check => {}
                }
            }
        };
        node.singleton("billing", job).unwrap();
    }
}

/// Next run, which must have a higher token than `last`.
async fn next(
    runs: &mut mpsc::UnboundedReceiver<(NodeId, SingletonRun)>,
    last: &SingletonRun,
) -> (usize, SingletonRun) {
    let (node, run) = timeout(TIMEOUT, runs.recv()).await.expect("not in time").unwrap();
    assert!(run.token() > last.token());
    assert_eq!(last.check().unwrap_err().code(), "lock-lost");
    (usize::try_from(node).unwrap() - 1, run)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_runs_once_and_moves_when_its_node_drains_stops_or_dies() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let (begun, mut runs) = mpsc::unbounded_channel();
    let highest = Arc::default();
    let job = Runs { begun, highest };
    for node in &nodes {
        job.offer(node);
    }
    let (first, run) = timeout(TIMEOUT, runs.recv()).await.expect("not in time").unwrap();

    let partitions = nodes[0].partitions();
    partitions.set_weight(first, Some(0)).await.unwrap();
    let (second, run) = next(&mut runs, &run).await;
    assert_ne!(second as u64 + 1, first, "drained");
    partitions.set_weight(first, None).await.unwrap();

    let report = nodes[second].shutdown().await;
    assert_eq!(report.warnings, [""; 0]);
    let (third, run) = next(&mut runs, &run).await;
    assert_ne!(third, second, "shut down");
    nodes[second] = hosts.start(second as u64 + 1).await;
    ready(&nodes).await;
    job.offer(&nodes[second]);

    let died = Instant::now();
    nodes[third].kill().await;
    let (fourth, _) = next(&mut runs, &run).await;
    assert_ne!(fourth, third, "killed");
    println!("the job runs again {:?} after the kill", died.elapsed());
    assert!(runs.try_recv().is_err(), "nothing else was started");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_ends_is_started_again_and_one_that_ignores_its_end_is_dropped() {
    let nodes = new_rig(1).start_all().await;
    let (begun, mut runs) = mpsc::unbounded_channel();
    let count = Arc::new(AtomicU64::new(0));
    let job = move |run: SingletonRun| {
        begun.send((1, run)).unwrap();
        let count = count.fetch_add(1, Ordering::SeqCst);
        async move {
            match count {
                0 => panic!("as the test wants"),
                1 => {}
                _ => std::future::pending().await,
            }
        }
    };
    let singleton = nodes[0].singleton("jobs/night.ly", job).unwrap();
    let (_, first) = timeout(TIMEOUT, runs.recv()).await.expect("not in time").unwrap();
    let (_, second) = next(&mut runs, &first).await;
    let (_, third) = next(&mut runs, &second).await;
    third.check().unwrap();
    let finish = async {
        timeout(TIMEOUT, third.cancelled()).await.expect("not in time");
        third.check().expect("it has time to finish");
    };
    tokio::join!(singleton.stop(), finish);
    assert!(third.check().is_err());
    assert!(runs.recv().await.is_none(), "the job is dropped");

    let error = nodes[0].singleton("a b", |_| async {}).unwrap_err();
    assert_eq!(error.code(), "invalid-lock-name");
}
