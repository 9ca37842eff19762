//! Nodes with many partitions, on a runtime with one thread.

use std::time::Duration;

use crate::common::{eventually, new_rig};
use rivven_cluster::{Cluster, TopicSpec, topics::PlanOptions, transport::TaskGroup};
use tokio::{
    runtime::Builder,
    time::{Instant, sleep},
};

/// Asserts that other tasks of the runtime, such as the heartbeats of Raft, run during most of `work`.
async fn expect_no_stall(what: &str, work: impl Future) {
    let began = Instant::now();
    let mut stall = Duration::ZERO;
    let mut last = began;
    let ticks = async {
        loop {
            sleep(Duration::from_millis(1)).await;
            (stall, last) = (stall.max(last.elapsed()), Instant::now());
        }
    };
    tokio::select! {
        biased;
        () = ticks => {}
        _ = work => {}
    }
    let stall = stall.max(last.elapsed());
    let took = began.elapsed();
    // Shorter stalls may be those of a busy machine.
    let limit = (took * 3 / 4).max(Duration::from_millis(150));
    assert!(
        stall < limit,
        "{what} stalled the runtime for {stall:?} of {took:?}"
    );
}

async fn create_partitions(node: &Cluster, topics: u32) {
    for topic in 0..topics {
        let name = format!("t{topic}");
        let spec = TopicSpec::new(16_000).replication_factor(1);
        node.partitions().create_topic(&name, spec).await.unwrap();
    }
}

#[tokio::test]
async fn scans_of_all_partitions_do_not_stall_the_runtime() {
    let hosts = new_rig(1);
    let node = hosts.start_all().await.remove(0);
    create_partitions(&node, 20).await;
    expect_no_stall("a health check", node.health()).await;
    expect_no_stall("a plan", node.partitions().plan(&PlanOptions::default())).await;
    let mut duties = node.partitions().local();
    let first_duties = async {
        for _ in 0..80_000 {
            duties.next().await.unwrap();
        }
    };
    expect_no_stall("a stream of duties", first_duties).await;
}

#[tokio::test]
async fn metrics_count_the_partitions_once_per_change() {
    let hosts = new_rig(1);
    let node = hosts.start_all().await.remove(0);
    create_partitions(&node, 5).await;
    let measure = |partitions| {
        let began = Instant::now();
        assert_eq!(node.measure().partitions.all, partitions);
        began.elapsed()
    };
    let first = measure(80_000);
    let again = (0..5).map(|_| measure(80_000)).min().unwrap();
    assert!(again < first / 10, "{first:?}, then {again:?}");

    node.partitions().delete_topic("t0").await.unwrap();
    measure(64_000);
}

#[test]
fn a_node_whose_scan_is_slow_still_answers_a_health_check() {
    const THREADS: usize = 8;
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(THREADS)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let hosts = new_rig(2);
        let nodes = hosts.start_all().await;
        create_partitions(&nodes[0], 1).await;
        let has_topic = |node: &Cluster| node.partitions().assignments().partition_count() > 0;
        eventually(&nodes, "both have the topic", || nodes.iter().all(has_topic)).await;
        // The scans wait for a thread until every call of the health check has timed out.
        for _ in 0..THREADS {
            let runtime = runtime.handle().clone();
            TaskGroup::current().blocking(move || runtime.block_on(sleep(Duration::from_secs(5))));
        }
        let health = nodes[0].health().await;
        assert!(health.nodes[1].version.is_some(), "{}", health.summary);
        assert_eq!(health.partitions.total, 16_000);
    });
}
