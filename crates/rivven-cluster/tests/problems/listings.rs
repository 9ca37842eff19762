//! A listing on a node, as the HTTP API makes it, finishes beside heavy writes.

use std::time::Duration;

use rivven_cluster::{Consistency, keys::KeyRange};

use crate::operator::healthy_cluster;

#[tokio::test(start_paused = true)]
async fn pages_outlast_the_history_until_their_reader_leaves() {
    let rig = healthy_cluster(1).await;
    let kv = rig.node(1).kv();
    let range = KeyRange::key("k");
    let revision = kv.put("k", "first").await.unwrap();
    let page = || kv.range(&range, Some(revision), 1, Consistency::Linearizable);
    for _ in 0..20 {
        kv.put("k", vec![7; 1 << 20]).await.unwrap();
        assert_eq!(page().await.unwrap().entries[0].1.value, "first");
    }
    tokio::time::sleep(Duration::from_secs(12)).await;
    assert_eq!(page().await.unwrap_err().code(), "compacted");
}
