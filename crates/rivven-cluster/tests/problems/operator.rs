//! [`Operator`]: the commands of an operator, and waits for the verdict of a cluster.

use std::time::Duration;

use cluster_rig::Rig;
use rivven_cluster::{
    ClusterHealth, HealthState, NodeId, TopicSpec,
    membership::{MemberChange, MemberOptions},
    monitoring::{HealthFinding, ProblemKind},
};
use tokio::time::{Instant, sleep};

/// Time after which a fault must be named.
pub(crate) const NAMED_WITHIN: Duration = Duration::from_secs(5);

/// Time limit for everything else.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Healthy simulated cluster whose Raft leader is node 1.
pub(crate) async fn healthy_cluster(founders: u64) -> Rig {
    let mut rig = Rig::simulated(founders);
    for node in rig.founders() {
        rig.boot(node).await;
    }
    rig.healthy().await;
    rig.node(1).transfer_leader(1).await.unwrap();
    // Gossip is judged from this age on.
    sleep(Duration::from_secs(10)).await;
    rig
}

pub(crate) trait Operator {
    async fn change_members(&self, change: MemberChange);

    /// Creates the topic `orders` with 6 partitions.
    async fn topic(&self, replicas: u16, minimum: u16);

    /// Asks `node` until its answer satisfies `holds`.
    async fn until(&self, node: NodeId, holds: impl Fn(&ClusterHealth) -> bool) -> ClusterHealth;

    /// Waits until `node` has a finding of `kind`, and no other one. Returns it.
    async fn finds(&self, node: NodeId, kind: ProblemKind) -> HealthFinding;

    /// Waits until all running nodes are ready, and none has a finding or a problem.
    async fn healthy(&self);
}

impl Operator for Rig {
    async fn change_members(&self, change: MemberChange) {
        let changed = self.node(1).change_membership(change, MemberOptions::default());
        changed.await.unwrap();
    }

    async fn topic(&self, replicas: u16, minimum: u16) {
        let spec = TopicSpec::new(6).replication_factor(replicas);
        let spec = spec.setting("min-in-sync-replicas", minimum.to_string());
        self.node(1)
            .partitions()
            .create_topic("orders", spec)
            .await
            .unwrap();
    }

    async fn until(&self, node: NodeId, holds: impl Fn(&ClusterHealth) -> bool) -> ClusterHealth {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let health = self.node(node).health().await;
            if holds(&health) {
                return health;
            }
            assert!(
                Instant::now() < deadline,
                "{}\n{:#?}",
                health.summary,
                health.findings
            );
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn finds(&self, node: NodeId, kind: ProblemKind) -> HealthFinding {
        let only =
            |health: &ClusterHealth| matches!(&health.findings[..], [found] if found.kind() == Some(kind));
        self.until(node, only).await.findings.remove(0)
    }

    async fn healthy(&self) {
        for (node, cluster) in self.nodes() {
            cluster.wait_ready(TIMEOUT).await.unwrap();
            let is_clean = |health: &ClusterHealth| health.nodes.iter().all(|row| row.problems.is_empty());
            let health = self
                .until(*node, |health| health.findings.is_empty() && is_clean(health))
                .await;
            assert_eq!(health.state, HealthState::Healthy);
        }
    }
}

/// Whether a problem of `kind` is among the findings or their effects.
pub(crate) fn mentions(health: &ClusterHealth, kind: ProblemKind) -> bool {
    let effects = health.findings.iter().flat_map(|found| &found.effects);
    health
        .findings
        .iter()
        .chain(effects)
        .any(|found| found.kind() == Some(kind))
}
