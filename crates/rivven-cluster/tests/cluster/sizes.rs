//! Placement by the sizes that a data plane of the user reports.

use std::time::Duration;

use rivven_cluster::{
    Cluster, DataPlane, Lead, Release, Replica, TopicId, TopicSpec,
    advice::ActionKind,
    sizes::{ReplicaLoad, StorageLimits},
    topics::PlanOptions,
};
use rivven_transport::TaskGroup;
use tokio::time::{sleep, timeout};

use crate::common::{TIMEOUT, all_alive, eventually, new_rig, ready};

/// Plane in which each replica of the first topic has 1 GiB. It panics when it is asked for any other.
struct Plane {
    capacity_gib: u64,
}

impl DataPlane for Plane {
    fn replica_load(&self, (topic, _): (TopicId, u32)) -> Option<ReplicaLoad> {
        if topic != TopicId(0) {
            std::panic::resume_unwind(Box::new("no such file"));
        }
        Some(ReplicaLoad::new(1 << 30, 0))
    }

    fn storage_limits(&self) -> StorageLimits {
        let mut limits = StorageLimits::default();
        limits.capacity_bytes = Some(self.capacity_gib << 30);
        limits
    }

    async fn lead(&self, lead: &Lead) {
        let lead = lead.clone();
        TaskGroup::current().spawn(async move {
            while let Some(late) = lead.late().await {
                let _ = lead.report(&[lead.in_sync(), late].concat()).await;
            }
        });
    }

    async fn release(&self, _: &Release) {}

    async fn close(&self, _: &Replica) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_is_named_gets_no_new_partitions_and_is_relieved() {
    let files = new_rig(2);
    let mut nodes = Vec::new();
    for (node, capacity_gib) in [(1, 5), (2, 100)] {
        nodes.push(
            Cluster::start_with(files.config(node), Plane { capacity_gib })
                .await
                .unwrap(),
        );
    }
    ready(&nodes).await;
    eventually(&nodes, "both are alive", || all_alive(&nodes)).await;
    let partitions = nodes[0].partitions();
    let spec = TopicSpec::new(10).replication_factor(1);
    partitions.create_topic("large", spec.clone()).await.unwrap();
    let offered = async {
        loop {
            // New topics are placed by answers of up to a second ago.
            sleep(Duration::from_secs(1)).await;
            let mut findings = nodes[1].health().await.findings.into_iter();
            if let Some(finding) = findings.find(|found| found.command == "rivven-node rebalance start") {
                return finding;
            }
        }
    };
    let finding = timeout(TIMEOUT, offered).await.unwrap();
    assert_eq!(
        (finding.code.as_str(), finding.nodes),
        ("store-nearly-full", vec![1])
    );
    assert_eq!(finding.actions[0].kind, ActionKind::Rebalance);

    partitions.create_topic("new", spec).await.unwrap();
    assert_eq!(partitions.assignments().replicas_of(1), 5);
    assert_eq!(
        partitions.plan_move("new", 0, 2, 1).await.unwrap_err().code(),
        "no-room"
    );
    let plan = partitions.plan(&PlanOptions::default()).await.unwrap();
    assert_eq!(plan.summary().sizes.as_ref().unwrap().copied_bytes, 1 << 30);
    partitions.start_rebalance(&plan).await.unwrap();
    eventually(&nodes, "node 1 is relieved", || {
        partitions.assignments().replicas_of(1) == 4
    })
    .await;
    for node in nodes {
        node.kill().await;
    }
}
