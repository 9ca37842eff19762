//! Loop that takes part in drains and shutdowns, as `docs/deploys.md` shows it.

use rivven_cluster::Cluster;

pub(crate) async fn bill<F: Future<Output = ()>>(cluster: &Cluster, bill_next_customer: impl Fn() -> F) {
    let lifecycle = cluster.lifecycle();
    // Pauses while the node is drained, and ends when it shuts down.
    while lifecycle.resumed().await {
        while let Some(_work) = lifecycle.begin("billing") {
            bill_next_customer().await;
        }
    }
}
