//! A node with many partitions, on a runtime with one thread.

use std::time::Duration;

use crate::common::Nodes;
use rivven_cluster::{Cluster, PlanOptions, TopicSpec};
use tokio::time::{Instant, sleep};

/// Asserts that other tasks of the runtime, such as the heartbeats of Raft, run during most of `work`.
async fn expect_no_stall(what: &str, work: impl Future) {
    let (began, mut stall) = (Instant::now(), Duration::ZERO);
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
    let (stall, took) = (stall.max(last.elapsed()), began.elapsed());
    // Shorter stalls may be those of a busy machine.
    let limit = (took * 3 / 4).max(Duration::from_millis(150));
    assert!(
        stall < limit,
        "{what} stalled the runtime for {stall:?} of {took:?}"
    );
}

async fn create_partitions(node: &Cluster) {
    for topic in 0..20 {
        let (name, spec) = (format!("t{topic}"), TopicSpec::new(16_000).replication_factor(1));
        node.partitions().create_topic(&name, spec).await.unwrap();
    }
}

#[tokio::test]
async fn scans_of_all_partitions_do_not_stall_the_runtime() {
    let hosts = Nodes::new(1);
    let node = hosts.start_all().await.remove(0);
    create_partitions(&node).await;
    expect_no_stall("a health check", node.health()).await;
    expect_no_stall("a plan", node.partitions().plan(&PlanOptions::default())).await;
}
